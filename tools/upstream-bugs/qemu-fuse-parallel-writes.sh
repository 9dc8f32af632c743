#!/usr/bin/env bash
# qemu-storage-daemon 7.2.22: parallel writes to a FUSE export succeed, but store wrong data.
#
# The export receives the next request into the buffer of a write that is still under way. Direct I/O sends the parts of a large write in
# parallel, while buffered writes go one at a time.
#
# Seen:  buffered: equal, direct: different
#
# Needs root, Debian 12, FUSE, loop devices, and the libraries of qemu-system-common.
set -euo pipefail
work=$(mktemp -d)
trap 'cd /; [ -z "${loop:-}" ] || losetup -d "$loop"; [ ! -e "$work/pid" ] || kill "$(cat "$work/pid")"; wait; rm -rf "$work"' EXIT
cd "$work"
apt-get -qq -o APT::Sandbox::User=root download qemu-system-common=1:7.2+dfsg-7+deb12u18+b3
dpkg -x ./*.deb root

head -c 64M /dev/urandom >data
truncate -s 64M image
touch device
root/usr/bin/qemu-storage-daemon --pidfile "$work/pid" --blockdev driver=file,node-name=disk,filename=image \
  --export type=fuse,id=f,node-name=disk,mountpoint=device,writable=on &
until [ -e pid ]; do kill -0 $!; sleep 0.1; done
loop=$(losetup --find --show --direct-io=on device)
# copy on|off
copy() {
  losetup --direct-io="$1" "$loop" && dd if=data of="$loop" bs=8M oflag=direct conv=fsync status=none || return
  cmp -s data image && echo equal || echo different
}
seen="buffered: $(copy off), direct: $(copy on)"
echo "$seen"
[ "$seen" = "buffered: equal, direct: different" ] || { echo "this has changed" >&2; exit 1; }
