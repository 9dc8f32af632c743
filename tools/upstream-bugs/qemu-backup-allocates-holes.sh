#!/usr/bin/env bash
# qemu-storage-daemon 7.2.22: a request to write zeros that may unmap leaves a sparse file empty. While a backup job runs on the file below a raw node, the
# same request allocates the whole range, although both nodes have discard=unmap.
#
# Seen:  0 MiB allocated without a job, 16 MiB with one
#
# Needs root, Debian 12, ext4, and the libraries of qemu-system-common and qemu-utils.
set -euo pipefail
work=$(mktemp -d)
trap 'cd /; [ ! -e "$work/pid" ] || kill "$(cat "$work/pid")"; rm -rf "$work"' EXIT
cd "$work"
apt-get -qq -o APT::Sandbox::User=root download {qemu-system-common,qemu-utils}=1:7.2+dfsg-7+deb12u18+b3
for package in ./*.deb; do dpkg -x "$package" root; done
truncate -s 16M image
mkfifo qmp.in
touch qmp.out
root/usr/bin/qemu-storage-daemon --pidfile "$work/pid" --chardev pipe,id=qmp,path=qmp --monitor qmp \
  --blockdev driver=file,node-name=disk,filename=image,discard=unmap --blockdev driver=null-co,node-name=target,size=16777216 \
  --blockdev driver=raw,node-name=top,file=disk,discard=unmap \
  --nbd-server addr.type=unix,addr.path=nbd --export type=nbd,id=e,node-name=top,writable=on 2>log &
until [ -e pid ]; do kill -0 $!; sleep 0.1; done
allocated_by_zeros() {
  root/usr/bin/qemu-io -f raw -c 'write -q -z -u 0 16M' 'nbd+unix:///top?socket=nbd'
  echo $(($(stat -c %b image) / 2048))
}

before=$(allocated_by_zeros)
echo '{"execute": "qmp_capabilities"}
  {"execute": "blockdev-backup", "id": "started", "arguments": {"job-id": "j", "device": "disk", "target": "target", "sync": "none"}}' >qmp.in
until grep -q started qmp.out; do kill -0 $!; sleep 0.1; done
seen="$before MiB allocated without a job, $(allocated_by_zeros) MiB with one"
echo "$seen"
[ "$seen" = "0 MiB allocated without a job, 16 MiB with one" ] || { echo "this has changed" >&2; exit 1; }
