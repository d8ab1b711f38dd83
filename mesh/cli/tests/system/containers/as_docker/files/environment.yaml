services:
  app:
    image: $PROBE
    working_dir: /srv/new
    stop_signal: SIGUSR1
    environment: { CHANGED: file, EMPTY: "", HOME: /data, HOSTNAME: other, WORDS: "a 'b' $$c" }
