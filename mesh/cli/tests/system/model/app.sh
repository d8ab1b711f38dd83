#!/bin/sh
# The program of the containers. It starts busybox httpd, which calls it again for each request.
set -e

start() {
  # A bad version damages the data, and then fails. With `listening`, it answers whoever reaches it meanwhile.
  if [ -n "$BAD" ]; then
    for file in /v/*/markers*; do echo migrated >"$file" && sync "$file"; done
    [ "$BAD" != listening ] || httpd -h /www
    sleep 4
    exit 1
  fi
  exec httpd -f -h /www
}

# The first line break ends what a torn write has left.
write() {
  for volume in /v/*; do
    printf '\nmarker %s %s\n' "$1" "${volume#/v/}" >>"$volume/markers"
    sync "$volume/markers" "$volume"
    echo "marker $1 ${volume#/v/}"
  done
}

[ -n "$QUERY_STRING" ] || start
printf 'Content-Type: text/plain\r\n\r\n'
case $QUERY_STRING in
  read) for file in /v/*/markers*; do cat "$file"; echo; done ;;
  write=*) write "${QUERY_STRING#*=}" ;;
  *) exec wget -qO- "http://${QUERY_STRING%=*}/cgi-bin/app?write=${QUERY_STRING#*=}" ;;
esac
echo end
