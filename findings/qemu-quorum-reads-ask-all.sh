#!/usr/bin/env bash
# qemu-storage-daemon 7.2.22: with read-pattern=fifo a quorum should read from its first child only. Behind an NBD export, each read
# also costs a round trip to the second: the server looks for holes first, and the quorum asks all children for them.
#
# Seen:  20 reads, 20 requests for the block status of the second child
#
# Needs root, Debian 12, FUSE, and the libraries of qemu-system-common.
set -euo pipefail
work=$(mktemp -d)
trap 'cd /; for name in front back second; do [ ! -e "$work/$name.pid" ] || kill "$(cat "$work/$name.pid")"; sleep 1; done; rm -rf "$work"' EXIT
cd "$work"
apt-get -qq -o APT::Sandbox::User=root download qemu-system-common=1:7.2+dfsg-7+deb12u18+b3
dpkg -x ./*.deb root
# daemon NAME OPTION…
daemon() {
  root/usr/bin/qemu-storage-daemon --pidfile "$work/$1.pid" "${@:2}" &
  until [ -e "$1.pid" ]; do kill -0 $!; sleep 0.1; done
}

head -c 1M /dev/zero | tr '\0' x >image
touch device
cp image copy
daemon second --trace enable=nbd_co_receive_request_decode_type,file=requests --blockdev driver=file,node-name=disk,filename=copy \
  --nbd-server addr.type=unix,addr.path=second --export type=nbd,id=e,node-name=disk,writable=on
daemon back --blockdev driver=file,node-name=a,filename=image --blockdev driver=nbd,node-name=b,export=disk,server.type=unix,server.path=second \
  --blockdev driver=quorum,node-name=both,vote-threshold=2,read-pattern=fifo,children.0=a,children.1=b \
  --nbd-server addr.type=unix,addr.path=back --export type=nbd,id=e,node-name=both,writable=on
daemon front --blockdev driver=nbd,node-name=n,export=both,server.type=unix,server.path=back --export type=fuse,id=f,node-name=n,mountpoint=device
dd if=device of=/dev/null iflag=direct bs=4K count=20 status=none
seen="20 reads, $(grep -c 'block status' requests) requests for the block status of the second child"
echo "$seen"
[ "$seen" = "20 reads, 20 requests for the block status of the second child" ] || { echo "this has changed" >&2; exit 1; }
