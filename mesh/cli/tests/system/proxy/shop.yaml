name: shop
networks:
  proxy: { external: true }
  data: { external: true }
services:
  web:
    extends: { file: base.yaml, service: application }
    networks: [proxy, data]
    labels:
      traefik.enable: true
      traefik.http.routers.shop.rule: Host(`shop`)
  # It has the same router as `web`, but is not in the network of the database.
  outsider:
    extends: { file: base.yaml, service: application }
    networks: [proxy]
    labels:
      traefik.enable: true
      traefik.http.routers.outsider.rule: Host(`outsider`)
