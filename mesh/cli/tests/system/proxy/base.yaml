# The image has only busybox. The programs are those of this computer: Traefik alone has more than 200 MB.
services:
  base:
    image: ${IMAGE}
    environment: { PATH: "${POSTGRES}:/bin:/usr/bin" }
    stop_grace_period: 1s
    volumes: ["/usr:/usr:ro", "/lib:/lib:ro", "${LOADER}:${LOADER}:ro"]
  application:
    extends: base
    command: httpd -f -p 8000 -h /www
    expose: [8000]
    volumes: ["${HERE}/read:/www/cgi-bin/read:ro"]
