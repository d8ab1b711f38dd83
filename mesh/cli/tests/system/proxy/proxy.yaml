name: proxy
networks:
  proxy: { name: proxy }
services:
  traefik:
    extends: { file: base.yaml, service: base }
    command:
      - /traefik
      - --providers.docker.exposedByDefault=false
      - --providers.docker.network=proxy
      - --entryPoints.web.address=:80
      - --global.checkNewVersion=false
    ports: ["80:80"]
    networks: [proxy]
    volumes:
      - ${TRAEFIK}:/traefik:ro
      - /var/run/docker.sock:/var/run/docker.sock:ro
