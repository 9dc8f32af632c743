#!/usr/bin/env bash
# qemu-storage-daemon 7.2.22: punching a hole in a FUSE export succeeds, but the range keeps its data.
#
# fallocate(2) promises zeros, and loop devices rely on that. QEMU makes it a discard, which a node ignores by default.
#
# Seen:  after the hole: xxxx
#
# Needs root, Debian 12, FUSE, and the libraries of qemu-system-common.
set -euo pipefail
work=$(mktemp -d)
trap 'cd /; for name in front; do [ ! -e "$work/$name.pid" ] || kill "$(cat "$work/$name.pid")"; sleep 1; done; rm -rf "$work"' EXIT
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
daemon front --blockdev driver=file,node-name=disk,filename=image --export type=fuse,id=f,node-name=disk,mountpoint=device,writable=on
fallocate --punch-hole --length 64K device
seen="after the hole: $(head -c 4 device | tr '\0' 0)"
echo "$seen"
[ "$seen" = "after the hole: xxxx" ] || { echo "this has changed" >&2; exit 1; }
