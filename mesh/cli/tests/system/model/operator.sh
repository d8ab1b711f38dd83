# shellcheck shell=bash
# The functions for sequences.txt. They run on a board, in the operator's folder.
set -euo pipefail
shopt -s inherit_errexit nullglob
export HEDGEROW_NO_MDNS=true NO_PROXY='*' no_proxy='*'
declare -A PORTS=([relay]=8000 [notes]=8001 [diary]=8002)

# --- Commands and routes

hedgerow() {
  case $1 in backup | restore) local -x HEDGEROW_PASSPHRASE_FILE=$PWD/passphrase ;; esac
  [ "$1" != compose ] || local -x COMPOSE_FILE=$SERVICE/compose.yaml
  when_ready "$PROGRAM" -o json "$@"
}

# api METHOD PATH [BODY]. The body is an expression of jq, in which $file is the compose file of the service.
api() {
  local body
  body=$(jq -cn --rawfile file "$SERVICE/compose.yaml" "${3:-empty}")
  when_ready request -X "$1" -H "Authorization: Bearer $(<"$HERE.token")" ${body:+--json "$body"} "http://127.0.0.1:${API_PORT:-4712}$2"
}

socket() { request -X "$1" --unix-socket "$HEDGEROW_HOME/api.sock" "http://localhost$2" "${@:3}"; }

request() {
  local answer
  answer=$(curl -sS --fail-with-body "$@") || { echo "$answer" >&2; return 1; }
  echo "$answer"
}

# Steps do not wait for a standby or a lease. So a command is repeated while it answers that it comes too early.
when_ready() {
  local errors early='"code":"(not-ready|no-master|not-master|not-running|unreachable|being-removed)"'
  until { errors=$("$@" 2>&1 >&3 3>&-); } 3>&1; do
    echo "$errors" >&2
    [[ $errors =~ $early ]] && ((SECONDS < 120)) || return 1
    sleep 1
  done
}

# fails CODES COMMAND: the command must fail with one of these codes, which are separated by `|`.
fails() { { ! errors=$("${@:2}" 2>&1) && has_code "$1"; } || { echo "expected $1: $errors" >&2; return 1; }; }
may_fail() { errors=$("${@:2}" 2>&1) || has_code "$1" || { echo "$errors" >&2; return 1; }; }
has_code() { [[ $errors =~ \"code\":\"($1)\" ]]; }

# --- Questions

wait_for() {
  until "$@" >/dev/null; do
    ((SECONDS < 200)) || { echo "timeout: $*" >&2; return 1; }
    sleep 0.5
  done
}

status() { socket GET /v1/status | jq -er "$1"; }
row() { status ".workloads[] | select(.instance == env.SERVICE) | $1"; }
is_down() { status ".nodes | any(.name == \"$1\" and .state == \"down\")"; }
# An order to a master that has just died has an unknown result.
has_master_but() { status ".master and .master.name != \"$1\""; }
all_protected() { status '.workloads | all(.ready and (.instance == "relay" or .fsync == "protected"))'; }
all_ready() { status '.workloads | all(.ready)'; }
boards_but() { tr ' ' '\n' <<<"$BOARDS" | grep -vx "$1"; }
another_board() { boards_but "$1" | tail -n 1; }
backups_of() { hedgerow backup list usb | jq "[.backups[].services[] | select(.service == \"$1\")] | length"; }

# --- What the oracle reads

stopped_data() {
  rm -rf stopped
  mkdir stopped
  hedgerow cp "$1:/v/data" - | tar -xC stopped
  VOLUMES=stopped QUERY_STRING=read sh "$SCRIPTS/app.sh"
}

# Finds markers in any bytes, so also in a database, its WAL or an archive.
only_markers() { LC_ALL=C grep -axE 'marker [0-9]+ [a-z.]+' || true; }
markers_below() { find "$1" -type f \( -name 'markers*' -o -name 'app.db*' -o -name '*.tar' \) -exec cat {} + | only_markers; }

set_aside_data() {
  local path
  for path in $(hedgerow prune --dry-run "$1" | jq -r '.items[].path'); do
    markers_below "$path" || true
  done
}

stored_data() {
  local it
  for it in $(hedgerow states "$1" | jq -r '[.states[], .before_updates[]? | .state] | unique[]'); do
    "$PROGRAM" export "$1" --at "$it" - | only_markers || true
  done
  for it in $(hedgerow backup list usb | jq -r '.backups[].backup'); do
    rm -rf plain
    hedgerow restore "$1" --from usb --at "$it" --to plain && markers_below plain
  done || true
}

describe() {
  set +e
  "$PROGRAM" status -v
  "$PROGRAM" prune --dry-run
  "$PROGRAM" states "$SERVICE"
  "$PROGRAM" logs -t -n 20 "$SERVICE"
  for board in $BOARDS; do echo "$board: $(space "$board" '%a of %b blocks are free')"; done
}

# --- What the service does with its data

# Repeats a request to app.sh until its whole answer has arrived.
ask() {
  local answer
  until answer=$(curl -sS "http://127.0.0.1:${PORTS[$SERVICE]}/cgi-bin/app?$1") && [[ $answer == *end ]]; do
    ((SECONDS < 200)) || { echo "no answer to $1: $answer" >&2; return 1; }
    sleep 1
  done
  echo "$answer"
}

# photos HOW WHICH changes `all` photos, the `third` of this sequence, or one photo.
photos() {
  case $2 in
    all) ask "photos=$1,$(seq -s , 12)" ;;
    third) ask "photos=$1,$(seq -s , $((THIRD + 1)) 3 12)" ;;
    *) ask "photos=$1,$2" ;;
  esac
}

# Three photos make the room. Other writes to the card may cost some more.
make_room() {
  ask "make-room=$(seq -s , 12)" | tee removed
  (($(grep -c gone removed) <= 8)) || { echo 'removing a photo frees no space' >&2; return 1; }
}

use_free_space() {
  ask use-free-space >answer
  ! grep -B 9 failed answer >&2
}

new_database() { QUERY_STRING=create=$1 sh "$SCRIPTS/app.sh"; }

# --- Cards

space() { stat -f -c "$2" "$1.card/card/files/"; }

# fill PERCENT BOARD... grows or shrinks a file on each card, until the card is that full.
fill() {
  local board filler blocks
  for board in "${@:2}"; do
    filler=$board.card/card/files/filler
    touch "$filler"
    blocks=$(($(stat -c %s "$filler") / 4096 + $(space "$board" "%a - %b * (100 - $1) / 100")))
    ((blocks > 0)) || blocks=1
    truncate -s "<$((blocks * 4096))" "$filler"
    fallocate -l $((blocks * 4096)) "$filler"
    sync "$filler"
    echo "      $board is $(($(space "$board" '100 - 100 * %a / %b'))) % full"
  done
}

# These two need a board without power.
save_image() { cp --sparse=always "$1.card/image" old.image; }
write_image() { cp --sparse=always old.image "$1.card/image"; }

# The path of a photo on this board, below its data folder.
live_photo() { echo "services/$SERVICE/volumes/data/photos/$1"; }
copied_photo() { echo "copies/$SERVICE.0/.in-place/folder/data/photos/$1"; }

# Whether the standby's folder has the present content of this photo. It runs on the standby.
has_copy() { ask read | grep -x "photo $1 $(md5sum <"$HEDGEROW_HOME/$(copied_photo "$1")" | cut -d ' ' -f 1)"; }

# Flips a bit in the second block of a file of this board. That happens in the card, so the file system notices nothing.
flip_bit() {
  local card=${HEDGEROW_HOME%/files/board} block byte
  sync -f "$card"
  block=$(debugfs -R "bmap files/board/$1 1" "$(findmnt -no SOURCE "$card")")
  ((block > 0))
  byte=$(od -An -tu1 -j $((block * 4096)) -N 1 "$HERE.card/image")
  printf '%b' "\\x$(printf %x $((byte ^ 1)))" | dd of="$HERE.card/image" bs=4096 seek="$block" conv=notrunc status=none

  # The page cache still has the right bit. A second mount of the card reaches the file below the mount of a service.
  dd if="$HEDGEROW_HOME/$1" iflag=nocache count=0 status=none
  mkdir -p beneath
  # shellcheck disable=SC2016 # The inner shell expands its arguments.
  unshare --mount sh -ec 'mount --bind "$0" beneath; dd if="beneath/files/board/$1" iflag=nocache count=0 status=none' "$card" "$1"
}

names_damage() { status ".problems | tostring | contains(\"photos/$1\")"; }

# --- Files and images

# Writes a changed compose file. MOUNTS adds volumes, KEY adds a key, and IMAGE replaces the image.
compose() {
  local volumes="data:/v/data, ${MOUNTS:-}"
  [ "$SERVICE" != relay ] || volumes=
  mkdir -p "$SERVICE/outer/inner"
  cat >"$SERVICE/compose.yaml" <<END
name: $SERVICE
services:
  $SERVICE:
    image: ${IMAGE:-$REGISTRY/$SERVICE:1}
    environment: { EDITED: "$EPOCHREALTIME" }
    ports: ["${PORTS[$SERVICE]}:80"]
    networks: [shared]
    volumes: [$volumes]
    ${KEY:-}
volumes: { data: , extra: }
networks: { shared: { name: shared } }
END
}

# push [OPTIONS OF UMOCI] moves the tag of the service to a new image.
push() {
  umoci config --image image:base --tag next --config.env "BUILT=$EPOCHREALTIME" "$@"
  skopeo copy -q --insecure-policy --dest-tls-verify=false --digestfile digest oci:image:next "docker://$REGISTRY/$SERVICE:${TAG:-1}"
}

# A signed release names its image by digest.
release() {
  push "$@"
  IMAGE=$REGISTRY/$SERVICE@$(<digest) compose
  [ -d updates ] || { hedgerow update init && hedgerow update push; }
  hedgerow update add "$SERVICE" --soak 0s
  compose
}

archive() {
  rm -f "$SERVICE/app.tar"
  skopeo copy -q --insecure-policy oci:image:base "oci-archive:$SERVICE/app.tar"
  IMAGE=./app.tar compose
}

# Writes the marker of this step into a file, and prints its name.
marker_file() { printf '\nmarker %s %s\n' "$NUMBER" "${1:-data}" >"markers.$NUMBER" && echo "markers.$NUMBER"; }

# --- Boards

write_settings() {
  mkdir -p "$HEDGEROW_HOME"
  {
    printf 'api = "127.0.0.1:4712"\nupnp = false\nregistries.insecure_registries = ["%s"]\n' "$REGISTRY"
    for board in $(boards_but "$HERE"); do echo "power.of.$board.cycle = 'true'"; done
  } >"$HEDGEROW_HOME/hedgerow.toml"
  sync -f "$HEDGEROW_HOME"
}

share_keys() {
  ln -sfn "${HEDGEROW_HOME%/card/files/board}" "$HERE.card"
  [ -e root.key ] || cp "$HEDGEROW_HOME"/{root.key,operator.key,operator.credential} .
  cp root.key operator.key operator.credential "$HEDGEROW_HOME"
  hedgerow token new --role operate | jq -r .token >"$HERE.token"
  sync -f "$HEDGEROW_HOME"
}

run_services() {
  echo 'the first passphrase' >passphrase
  install -D "$(command -v busybox)" root/bin/busybox
  install -D "$SCRIPTS/app.sh" root/www/cgi-bin/app
  for it in sh cat dd false grep httpd md5sum mkdir mv rm sed sleep stat sync wget; do ln -s busybox "root/bin/$it"; done
  [ "$CARDS" = Roomy ] || add_sqlite
  tar -cf layer -C root .
  umoci init --layout image
  umoci new --image image:base
  umoci raw add-layer --image image:base layer
  umoci config --image image:base --config.cmd /www/cgi-bin/app --config.stopsignal SIGKILL
  wait_for request "http://$REGISTRY/v2/"
  for SERVICE in relay notes diary; do
    push
    compose
    hedgerow run "$SERVICE"
  done
}

add_sqlite() {
  local sqlite
  sqlite=$(command -v sqlite3)
  install "$sqlite" root/bin/
  for it in $(ldd "$sqlite" | grep -o '/[^ ]*'); do install -D "$it" "root$it"; done
}

# The process that listens on this port of this board.
listener() { ss -Hltnp "sport = :$1" | grep -oPm 1 'pid=\K\d+'; }
is_closed() { ! listener "$1"; }

# The test kit starts the agent again.
end_agent() {
  local agent
  agent=$(listener 4712)
  kill "-$1" "$agent"
  wait_for test ! -e "/proc/$agent"
}

# Gives a board that has left the data folder $HEDGEROW_HOME.new.
replace_home() {
  HEDGEROW_HOME=$HEDGEROW_HOME.new write_settings
  wait_for is_closed 4712
  mv "$HEDGEROW_HOME" "$HEDGEROW_HOME.$NUMBER"
  mv -T "$HEDGEROW_HOME.new" "$HEDGEROW_HOME"
  wait_for status .master
  share_keys
}

# background PORT hedgerow ARGUMENTS starts a command that listens on this port. Its output is in the file PORT.out.
background() {
  "$PROGRAM" -o json "${@:3}" </dev/null >"$1.out" 2>"$1.err" &
  wait_for listener "$1"
}
