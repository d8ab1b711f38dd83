#!/bin/sh
# The program of the containers. It starts busybox httpd, which calls it again for each request.
# With VOLUMES, it reads a copy of the volumes instead.
set -e
volumes=${VOLUMES:-/v}
photos=$volumes/data/photos

start() {
  [ -z "$BAD" ] || fail
  if [ -e /bin/sqlite3 ] && [ -d /v/data ]; then create_database /v/data/app.db; fi
  # As in an application, a connection stays open. So the last commits are only in the WAL.
  for database in /v/*/app.db; do
    [ ! -e "$database" ] || { echo 'select count(*) from rows;' && sleep 100000; } | sqlite3 "$database" &
  done
  exec httpd -f -h /www
}

# A bad version damages the data, and then fails. With `listening`, it answers whoever reaches it meanwhile.
# With `greedy`, it also fills the disk.
fail() {
  set +e
  for file in /v/*/markers*; do echo migrated >"$file" && sync "$file"; done
  [ ! -e /v/data/app.db ] || sql /v/data/app.db 'delete from rows; pragma wal_checkpoint(truncate)'
  [ ! -e "$photos" ] || change_photos overwrite 1 2 3 4
  [ "$BAD" != greedy ] || cat /dev/urandom >/v/data/scratch
  [ "$BAD" != listening ] || httpd -h /www
  sleep 4
  exit 1
}

# sql FILE STATEMENTS. Corruption is an answer for the oracle. After any other error, the client gets no answer.
sql() {
  if result=$(sqlite3 -bail -cmd '.timeout 5000' "$1" "$2" 2>&1); then
    echo "$result"
  else
    echo "$result" | grep -E 'malformed|not a database|no such table' | sed 's/^/damage /' | grep .
  fi
}

create_database() {
  sql "$1" 'pragma journal_mode = wal; create table if not exists rows (marker, padding unique)'
}

# The first line break ends what a torn write has left. Those around a row let `grep` find it in a database file.
write() {
  for volume in /v/*; do
    printf '\nmarker %s %s\n' "$1" "${volume#/v/}" >>"$volume/markers"
    sync "$volume/markers" "$volume"
    echo "marker $1 ${volume#/v/}"

    [ -e "$volume/app.db" ] || continue
    row="char(10) || 'marker $1 ${volume#/v/}.db' || char(10)"
    sql "$volume/app.db" "insert into rows values ($row, randomblob(200)); select $row"
  done
}

read_all() {
  for photo in "$photos"/*; do
    [ ! -e "$photo" ] || describe_photo "${photo##*/}"
  done
  for database in "$volumes"/*/app.db; do
    [ -e "$database" ] || continue
    sql "$database" "select marker from rows; select 'damage ' || integrity_check from pragma_integrity_check where integrity_check != 'ok'"
  done
  for file in "$volumes"/*/markers*; do cat "$file"; echo; done
}

describe_photo() {
  hash=gone
  [ ! -e "$photos/$1" ] || hash=$(md5sum <"$photos/$1") || hash=unreadable
  echo "photo $1 ${hash%% *}"
}

# change_photos HOW NAME... prints the new hashes when the change is durable.
change_photos() {
  how=$1
  shift
  mkdir -p "$photos"
  for name in "$@"; do
    case $how in
      overwrite) write_random "$photos/$name" bs=64k count=16 conv=notrunc,fsync ;;
      truncate) write_random "$photos/$name" bs=64k count=16 conv=fsync ;;
      replace) write_random /v/data/upload bs=64k count=16 conv=fsync; mv /v/data/upload "$photos/$name" ;;
      patch) write_random "$photos/$name" bs=16 count=1 conv=notrunc,fsync ;;
      append) write_random "$photos/$name" bs=16 count=1 conv=notrunc,fsync oflag=append ;;
    esac
  done
  sync "$photos" /v/data
  for name in "$@"; do describe_photo "$name"; done
}

write_random() {
  target=$1
  shift
  dd if=/dev/urandom of="$target" iflag=fullblock status=none "$@"
}

free_kib() { echo $(($(stat -f -c '%a * %S' /v/data) / 1024)); }

# Removes photos until three more MiB are free, as the recorder of a camera does.
make_room() {
  wanted=$(($(free_kib) + 3072))
  for name in "$@"; do
    [ "$(free_kib)" -ge "$wanted" ] || rm -f "$photos/$name"
  done
  sync "$photos"
  for name in "$@"; do [ -e "$photos/$name" ] || describe_photo "$name"; done
}

# Writes as much as the free space promises, apart from a margin. It asks again before each piece, because the log and
# the copies of other services take space meanwhile.
use_free_space() {
  : >/v/data/scratch
  piece=0
  while [ "$(free_kib)" -gt $((12288 + 2048)) ]; do
    write_random /v/data/scratch bs=2M seek=$piece count=1 conv=notrunc 2>&1 || { echo failed && break; }
    piece=$((piece + 1))
  done
  sync /v/data/scratch
  rm /v/data/scratch
  sync /v/data
}

case $QUERY_STRING in
  '') start ;;
  create=*) create_database "${QUERY_STRING#*=}" && exit ;;
esac
printf 'Content-Type: text/plain\r\n\r\n'
IFS=,
# shellcheck disable=SC2086 # Commas separate the arguments.
set -- ${QUERY_STRING#*=}
unset IFS
case $QUERY_STRING in
  read) read_all ;;
  write=*) write "$1" ;;
  photos=*) change_photos "$@" ;;
  make-room=*) make_room "$@" ;;
  use-free-space) use_free_space ;;
  *) exec wget -qO- "http://${QUERY_STRING%=*}/cgi-bin/app?write=$1" ;;
esac
echo end
