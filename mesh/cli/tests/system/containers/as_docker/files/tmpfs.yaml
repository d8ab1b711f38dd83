services:
  app:
    image: $PROBE
    command: [app, try "touch /new", try "touch /etc/hostname", try "touch /etc/hosts"]
    read_only: true
    shm_size: 16m
    tmpfs: [/tmp, /data, "/run/own:uid=1000,gid=20,mode=750,size=1m", "/run/programs:exec,suid"]
    volumes: [{ type: tmpfs, target: /run/long, tmpfs: { size: 2m, mode: 0o700 } }]
