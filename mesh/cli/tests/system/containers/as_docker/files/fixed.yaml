services:
  one:
    image: $PROBE
    command: [one, await 10.72.0.6, resolve two]
    networks: { default: { ipv4_address: 10.72.0.5 } }
  two: { image: $PROBE, command: [two], networks: { default: { ipv4_address: 10.72.0.6 } } }
networks:
  default: { ipam: { config: [{ subnet: 10.72.0.0/24, gateway: 10.72.0.254 }] } }
