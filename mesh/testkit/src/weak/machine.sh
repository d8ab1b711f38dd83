#!/bin/sh
# Holds the namespaces of a weak board until standard input ends. Then removes what the kernel would not remove by itself.
cgroup=$1
name=${cgroup##*/}

set -e
mount -n -t tmpfs -o mode=755 run /run
cat /proc/sys/kernel/random/uuid >/run/boot_id
mount -n --bind /run/boot_id /proc/sys/kernel/random/boot_id
set +e
echo
exec >/dev/null 2>&1

# The first line names the loop device. Its limit of dirty pages would outlast the mount.
read -r device
read -r _

if [ -n "$device" ]; then
  echo 0 >"/sys/block/$device/bdi/strict_limit"
  echo 100 >"/sys/block/$device/bdi/max_ratio"
fi
for _ in $(seq 600); do
  echo 1 >"$cgroup/cgroup.kill"
  # The freezer of cgroup v1 holds SIGKILL back.
  find "/sys/fs/cgroup/freezer/$name" -name freezer.state | while read -r state; do echo THAWED >"$state"; done
  grep -q 'populated 1' "$cgroup/cgroup.events" || break
  sleep 0.1
done
find "$cgroup" /sys/fs/cgroup/*/"$name" -depth -type d -delete
