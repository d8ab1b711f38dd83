# Answers at https://blog.DOMAIN, behind ../proxy.
name: blog
services:
  web:
    image: nginx
    labels: { traefik.enable: true }
    networks: [proxy]
networks:
  proxy: { external: true }
