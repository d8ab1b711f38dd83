# Sensors publish to Mosquitto, and Node-RED writes their readings into InfluxDB.
version: "3.8"

services:
  mosquitto:
    image: 127.0.0.1:5000/mosquitto
    restart: unless-stopped
    ports:
      - "1883:1883"
    volumes:
      - ./mosquitto/config:/mosquitto/config
      - ./mosquitto/data:/mosquitto/data
    networks: [iot]

  influxdb:
    image: 127.0.0.1:5000/influxdb
    restart: unless-stopped
    ports:
      - "8086:8086"
    volumes:
      - influxdb:/var/lib/influxdb
    networks: [iot]

  node-red:
    image: 127.0.0.1:5000/node-red
    restart: unless-stopped
    environment:
      - TZ=Europe/Vienna
    ports:
      - "1880:1880"
    volumes:
      - ./node-red:/data
    depends_on:
      - mosquitto
      - influxdb
    networks: [iot]

volumes:
  influxdb:

networks:
  iot:
