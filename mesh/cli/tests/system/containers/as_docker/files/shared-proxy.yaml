services:
  proxy: { image: $PROBE, command: [proxy, await shop, resolve store, resolve hidden, try "ping -c1 -W20 shop"], networks: [shared] }
networks: { shared: { external: true } }
