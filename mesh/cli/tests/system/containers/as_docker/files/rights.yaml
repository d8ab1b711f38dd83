services:
  usual: { image: $PROBE, command: [usual, try "unshare -U true", try "mknod /null c 1 3", try "hostname other"] }
  few:
    image: $PROBE
    command: [few, try "chown 1 /tmp", try "ip link set lo mtu 1500"]
    cap_drop: [ALL]
    cap_add: [NET_ADMIN, SETGID]
    devices: ["/dev/zero:/dev/radio:r"]
    security_opt: ["no-new-privileges:true", "seccomp:unconfined"]
