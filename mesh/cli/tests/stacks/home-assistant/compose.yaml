# The volumes and rights of Home Assistant. The program is a small web server that records into SQLite.
services:
  homeassistant:
    container_name: homeassistant
    image: 127.0.0.1:5000/tools
    command: httpd -f -p 8123 -u 1000 -h /config
    volumes:
      - ./config:/config
      - ./media:/config/media:ro
      - backups:/config/backups
      - /etc/localtime:/etc/localtime:ro
    restart: unless-stopped
    privileged: true
    network_mode: host

volumes:
  backups:
