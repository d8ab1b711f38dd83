name: blog
networks:
  proxy: { external: true }
  data: { external: true }
services:
  web:
    extends: { file: base.yaml, service: application }
    networks: [proxy, data]
    labels:
      traefik.enable: true
      traefik.http.routers.blog.rule: Host(`blog`)
