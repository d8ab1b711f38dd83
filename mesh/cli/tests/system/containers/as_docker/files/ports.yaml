# The test asks at these ports, from the board and from the LAN.
services:
  app: { image: $PROBE, ports: ["8080:80", "127.0.0.1:8081:80", "8082:80/udp"] }
