services:
  app: { image: $PROBE, command: [app, await app, resolve nas.lan, reach 192.0.2.3] }
networks:
  default: { internal: true }
