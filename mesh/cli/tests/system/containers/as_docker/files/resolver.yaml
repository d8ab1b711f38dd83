services:
  app:
    image: $PROBE
    command: [app, resolve nas.lan]
    dns: 192.0.2.3
    dns_search: [one.lan, two.lan]
    dns_opt: ["ndots:2", "timeout:3"]
