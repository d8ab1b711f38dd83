#!/bin/sh
# Runs a Docker engine with the socket FOLDER/docker.sock until the input ends: dockerd.sh FOLDER CGROUP
# It needs network, mount and PID namespaces of its own. See docker.rs.
set -eu
folder=$1 group=$2
mount -t tmpfs -o mode=755 tmpfs /run
mkdir -p "$folder"
ip link set lo up
# Left to itself, the engine would write to /etc/docker, and its containerd to /opt.
echo '{"deprecated-key-path": "/run/key.json"}' >/run/docker.json
cat >/run/containerd.toml <<END
version = 2
root = "/run/containerd-data"
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]
END
containerd --config /run/containerd.toml &
until [ -S /run/containerd/containerd.sock ]; do
  kill -0 $!
  sleep 0.05
done
{
  dockerd --host "unix://$folder/docker.sock" --data-root /run/docker-data --config-file /run/docker.json \
    --containerd /run/containerd/containerd.sock --exec-opt native.cgroupdriver=cgroupfs --cgroup-parent "/$group" || true
  kill $$
} &
trap 'exit 1' TERM
exec 3<&0
cat <&3 >/dev/null &
wait $!
