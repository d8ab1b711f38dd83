services:
  app:
    image: $PROBE
    command: [app, try "touch /data/new", try "touch /run/fixed/new"]
    user: app
    volumes: ["data:/data", "fixed:/run/fixed:ro", /run/unnamed, "./folder:/run/folder"]
    secrets: [settings]
    configs: [{ source: text, target: /etc/text }]
volumes: { data: , fixed: }
secrets: { settings: { file: ./secret } }
configs: { text: { file: ./secret } }
