name: postgres
networks:
  data: { name: data }
volumes:
  data:
services:
  postgres:
    extends: { file: base.yaml, service: base }
    command: /start
    networks: [data]
    volumes: ["data:/data", "${HERE}/start-postgres:/start:ro"]
