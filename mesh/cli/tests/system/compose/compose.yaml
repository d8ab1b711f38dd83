name: shop
services:
  db:
    image: ${IMAGE}
    command: httpd -f -p 80 -h /data
    volumes: ["data:/data"]
    stop_signal: SIGKILL
    healthcheck: { test: [CMD, ls, /data], interval: 1s }
  web:
    image: ${IMAGE}
    command: httpd -f -p 80 -h /www
    environment: { GREETING: "${GREETING:-hello}" }
    volumes: ["uploads:/uploads", "./site.conf:/etc/site.conf:ro"]
    stop_signal: SIGKILL
    depends_on: { db: { condition: service_healthy } }
  debug:
    image: ${IMAGE}
    command: sleep 1000
    stop_signal: SIGKILL
    profiles: [tools]
volumes: { data: , uploads: }
