#!/usr/bin/env bash
# Writes the compose projects of applications.rs into the current folder. The images hold the programs of this computer.
# Usage: applications.sh FOLDER_OF_THE_POSTGRESQL_PROGRAMS
set -euo pipefail
tests=$(dirname "$0")/../../tests
PATH=$1:$PATH

# project NAME PORT PROGRAMS SCRIPT [PATH…]: the container runs SCRIPT. Each PATH goes into the image.
project() {
  local name=$1 port=$2 programs=$3 script=$4 path
  shift 4
  # shellcheck disable=SC2086
  "$tests/system/containers/image.sh" "$name" "" $programs
  rm -r "$name/bundle"
  echo "$script" >"$name/start"
  umoci insert --image "$name/image:new" "$name/start" /start
  for path; do umoci insert --image "$name/image:new" "$path" "$path"; done

  cat >"$name/compose.yaml" <<END
services:
  main: { image: ./image/, command: sh -e /start, init: true, restart: unless-stopped, ports: ["$port:$port"], volumes: [data:/data] }
volumes: { data: }
x-hedgerow: { drill: "off" }
END
}

postgres='
  busybox --install -s /bin
  echo postgres:x:70:70::/:/bin/sh >>/etc/passwd
  echo host all all all trust >/hba
  chown 70 /data
  ln -sf /usr/lib/postgresql/*/lib/*.so /lib
  exec /bin/setpriv --reuid 70 --regid 70 --clear-groups sh -ec "
    [ -e /data/db ] || initdb -D /data/db
    exec postgres -D /data/db -h 0.0.0.0 -k /dev/shm -c hba_file=/hba"'
project postgres 5432 "postgres initdb setpriv" "$postgres" "${1%bin}"lib/{plpgsql,dict_snowball}.so /usr/share/{postgresql,zoneinfo}

project sqlite 7001 sqlite3 'exec nc -ll -p 7001 -e /bin/sqlite3 -bail -cmd ".timeout 9000" /data/db'
# Some builds of etcd ask the DNS for localhost, the default address for peers. This LAN has no DNS server.
project etcd 2379 etcd 'exec etcd --data-dir /data/etcd --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://127.0.0.1:2379 \
  --listen-peer-urls http://127.0.0.1:2380 --initial-advertise-peer-urls http://127.0.0.1:2380 --initial-cluster default=http://127.0.0.1:2380'
project prometheus 9090 prometheus 'touch /settings; exec prometheus --config.file /settings --storage.tsdb.path /data'
project caddy 8080 caddy 'exec caddy file-server --listen :8080 --root /www'
project registry 5000 docker-registry '
  echo "{ version: 0.1, storage: { filesystem: { rootdirectory: /data } }, http: { addr: \":5000\" } }" >/settings
  exec docker-registry serve /settings'
