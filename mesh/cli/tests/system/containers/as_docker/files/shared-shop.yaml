services:
  shop: { image: $PROBE, command: [shop, await proxy], networks: { shared: { aliases: [store] } } }
  hidden: { image: $PROBE, command: [hidden] }
networks: { shared: { external: true } }
