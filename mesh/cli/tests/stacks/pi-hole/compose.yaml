# The volumes, ports and rights of Pi-hole. The program is dnsmasq, on which Pi-hole is built.
services:
  pihole:
    container_name: pihole
    image: 127.0.0.1:5000/tools
    command: dnsmasq --no-daemon --user=root --no-resolv --conf-dir=/etc/dnsmasq.d --addn-hosts=/etc/pihole/gravity.list
    ports:
      - "53:53/tcp"
      - "53:53/udp"
    volumes:
      - './etc-pihole:/etc/pihole'
      - './etc-pihole/dnsmasq.d:/etc/dnsmasq.d'
    cap_add:
      - NET_ADMIN
    restart: unless-stopped
