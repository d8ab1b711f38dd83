services:
  app: { image: $PROBE, command: [app, input, try "echo >/dev/stderr"], stdin_open: true, user: app }
