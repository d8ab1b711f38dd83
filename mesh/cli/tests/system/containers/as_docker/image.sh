#!/bin/sh
# Makes the probe image in a Docker engine, and saves it as FOLDER/probe.tar: image.sh FOLDER
set -eu
root=$1/root
mkdir -p "$root" && cp "$(dirname "$0")/probe" "$root" && cd "$root"
mkdir -p bin etc data www/cgi-bin
mkdir -m 1777 tmp
cp "$(command -v busybox)" bin/
for tool in $(busybox --list); do [ -e "bin/$tool" ] || ln -s busybox "bin/$tool"; done
printf '%s\n' root:x:0:0:root:/root:/bin/sh app:x:1000:1001::/home/app:/bin/sh >etc/passwd
printf '%s\n' root:x:0: wheel:x:10:root dialout:x:20:app audio:x:29: app:x:1001: >etc/group
echo builder >etc/hostname
echo 'from the image' >data/first
chown -R 1000:1001 data
cat >www/cgi-bin/client <<'END'
#!/bin/sh
printf '\n%s\n' "$REMOTE_ADDR"
END
chmod +x www/cgi-bin/client
tar -c . | docker import -c 'ENTRYPOINT ["/probe"]' -c 'CMD ["image"]' -c 'ENV KEPT=image CHANGED=image' - probe
docker save -o ../probe.tar probe
