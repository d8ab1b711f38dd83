services:
  app:
    image: $PROBE
    command: [app, orphan]
    init: true
    read_only: true
    user: app
    stop_signal: SIGQUIT
