services:
  app:
    image: $PROBE
    command: [app, input, resolve app, resolve nas.lan, resolve none.lan, await nas]
