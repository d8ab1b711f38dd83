services:
  named: { image: $PROBE, command: [named], user: app, group_add: [audio, "77"] }
  pair: { image: $PROBE, command: [pair], user: "app:audio" }
  unknown: { image: $PROBE, command: [unknown, try "ping -c1 127.0.0.1"], user: "4321" }
