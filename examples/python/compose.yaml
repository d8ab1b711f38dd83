# A sensor and a consumer in Python. No reading that the sensor has sent is lost, even in a power cut.
#
#   hedgerow run examples/python
#   hedgerow topic subscribe barn:temp     # barn:temp 21.37
name: readings

services:
  sensor:
    image: python:3-slim
    command: [python3, /app/sensor.py]
    init: true
    volumes: [./app:/app:ro]
    x-hedgerow:
      messaging:
        send: [readings]

  consumer:
    image: python:3-slim
    command: [python3, /app/consumer.py]
    init: true
    volumes: [./app:/app:ro, data:/data]
    x-hedgerow:
      messaging:
        receive: [readings]
        publish: ["barn:*"]

volumes:
  data:

x-hedgerow:
  # A commit of the consumer returns only when the standby has it, too. Until then, the queue keeps the readings.
  replicate: { fsync: strict }
