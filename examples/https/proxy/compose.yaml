# HTTPS for each application with the label `traefik.enable`, at PROJECT.DOMAIN. See docs/guides/https.md.
name: proxy
services:
  traefik:
    image: traefik:v3
    restart: always
    command:
      - --providers.docker.exposedByDefault=false
      - --providers.docker.network=proxy
      - --providers.docker.defaultRule=Host(`{{ index .Labels "com.docker.compose.project" }}.${DOMAIN:?such as example.org}`)
      - --entryPoints.web.address=:80
      - --entryPoints.web.http.redirections.entryPoint.to=secure
      - --entryPoints.secure.address=:443
      - --entryPoints.secure.asDefault=true
      - --entryPoints.secure.http.tls.certResolver=acme
      - --certificatesResolvers.acme.acme.caServer=${ACME_SERVER:-https://acme-v02.api.letsencrypt.org/directory}
      - --certificatesResolvers.acme.acme.tlsChallenge=true
      - --certificatesResolvers.acme.acme.storage=/certificates/acme.json
      - --global.checkNewVersion=false
    ports: ["80:80", "443:443"]
    networks: [proxy]
    volumes:
      - certificates:/certificates   # the standby has a copy
      - /var/run/docker.sock:/var/run/docker.sock:ro
volumes:
  certificates:
networks:
  proxy: { name: proxy }
x-hedgerow:
  address: ${ADDRESS:?a free address of the LAN, such as 192.168.1.80/24}
