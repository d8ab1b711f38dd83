#!/bin/bash
# Runs everyday commands in the folder of compose.yaml, and prints what they do: everyday.sh COMPOSE...
# $IMAGE is the image of the containers, and $LAYOUT is the folder from which its versions are made.
# shellcheck disable=SC2016 # The shells in the containers expand these variables.
set -euo pipefail
program=("$@")
compose() { "${program[@]}" "$@"; }

# Prints a command, its exit code, and the containers that run afterwards.
step() {
  local code=0
  echo "\$ $*"
  compose "$@" >output || code=$?
  # Other commands report their work in words of their own.
  case $1 in config | ps) sort output ;; exec | run | logs) cat output ;; esac
  echo "exit $code, running: $(compose --profile tools ps --status running --services | sort | xargs)"
}

push() {
  umoci config --image "$LAYOUT:new" --tag next --config.env "VERSION=$1"
  skopeo copy -q --insecure-policy --dest-tls-verify=false "oci:$LAYOUT:next" "docker://$IMAGE"
}

show='echo "version $VERSION, $GREETING"; cat /uploads/* /etc/site.conf; wget -qO- db/rows'
echo 'first settings' >site.conf
push 1

step config --services
step config --volumes
step up -d --wait
step exec -T db sh -c 'echo one >/data/rows; echo "db has written" >/proc/1/fd/1'
step exec -T -w /uploads -e WORD=photo web sh -c 'echo $WORD >file; touch /tmp/mark; exit 3'
step logs --no-log-prefix --tail 1 db
step run --rm -T web sh -c "$show; echo more >>/uploads/file; touch /tmp/other; ls /tmp"
step run --rm -T --entrypoint cat -u 1000 web <<<'from the input'
step stop db
step ps --status exited --services
step run --rm -T db sh -c 'echo repaired >>/data/rows; exit 4'
step start db
step restart db
step exec -T web sh -c "$show; ls /tmp"

push 2
step up -d
step pull
step exec -T web sh -c "$show"
export GREETING=moin
step up -d
step exec -T web sh -c "$show"

push 3
step down
step run --rm -T --no-deps web cat /uploads/file
step run --rm -T web sh -c "$show"
step up -d
step exec -T web touch /tmp/kept
step stop
step start
step restart
step exec -T web sh -c "$show; ls /tmp"
step up -d --force-recreate
step exec -T web sh -c 'ls /tmp; touch /tmp/dropped'
step down
step up -d db
step --profile tools up -d
step exec -T web ls /tmp
step --profile tools down -v
step pull
step up -d --wait
step exec -T web sh -c 'echo "version $VERSION"; ls /uploads; wget -qO- db/rows || echo empty'
step down -v
