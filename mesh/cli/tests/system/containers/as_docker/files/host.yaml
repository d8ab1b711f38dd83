services:
  app: { image: $PROBE, command: [app, await nas.lan], environment: { PORT: 8090 }, network_mode: host }
