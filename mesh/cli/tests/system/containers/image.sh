#!/bin/sh
# Makes an image of programs that this computer has, and gives it to a registry unless NAME is empty: image.sh FOLDER NAME PROGRAM...
set -eu
folder=$1 name=$2
shift 2
mkdir -p "$folder" && cd "$folder"
umoci init --layout image
umoci new --image image:new
umoci unpack --image image:new bundle
root=bundle/rootfs
mkdir -p $root/bin $root/etc $root/tmp $root/www
cp "$(command -v busybox)" $root/bin/
for tool in cat grep httpd id ls mv nc sh sleep touch wget; do ln -s busybox $root/bin/$tool; done
echo 'root:x:0:0:root:/root:/bin/sh' > $root/etc/passwd
echo 'from the image' > $root/www/index.html
for program in "$@"; do
  path=$(command -v "$program")
  cp "$path" $root/bin/
  # The libraries that it needs, and its loader.
  ldd "$path" | grep -o '/[^ ]*' | while read -r library; do
    mkdir -p "$root$(dirname "$library")"
    cp -L "$library" "$root$library"
  done
done
umoci repack --image image:new bundle
umoci config --image image:new --config.cmd sh
[ -z "$name" ] || skopeo copy --dest-tls-verify=false oci:image:new "docker://$name"
