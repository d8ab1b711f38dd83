services:
  tty:
    image: $PROBE
    command: [tty, 'echo "size: $$(stty size 2>&1)"']
    tty: true
    healthcheck: { test: "true", interval: 1s }
  both: { image: $PROBE, command: [both], tty: true, stdin_open: true, init: true, user: app }
