services:
  proxy:
    image: $PROBE
    command: [proxy, await app, resolve db, reach 10.71.0.9]
    networks: [front]
    depends_on: [app]
  app: { image: $PROBE, command: [app, await db, await proxy], networks: [front, rear], depends_on: [db] }
  db: { image: $PROBE, command: [db], networks: { rear: { ipv4_address: 10.71.0.9 } } }
networks:
  front:
  rear: { ipam: { config: [{ subnet: 10.71.0.0/24 }] } }
