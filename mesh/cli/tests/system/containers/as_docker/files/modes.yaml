services:
  vpn: { image: $PROBE, command: [vpn, await 127.0.0.1:81], hostname: tunnel }
  behind:
    image: $PROBE
    command: [behind, await 127.0.0.1, resolve vpn]
    environment: { PORT: 81 }
    network_mode: service:vpn
  alone: { image: $PROBE, command: [alone, reach 192.0.2.3], network_mode: none }
