services:
  app:
    image: $PROBE
    command: [app, 'echo "whole name: $$(hostname -f)"', resolve mail]
    hostname: mail
    domainname: example.org
    extra_hosts: ["printer:192.0.2.77", "host.docker.internal:host-gateway"]
