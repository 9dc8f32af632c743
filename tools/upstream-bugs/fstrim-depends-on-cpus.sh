#!/usr/bin/env bash
# fstrim 2.38.1 on ext4 (e2fsprogs 1.47.0, Linux 7.3): how far it shrinks a disk image depends on how many CPUs have written small files.
#
# ext4 sets 2 MiB aside for each such CPU. They count as free, but are not trimmed, even after a sync. The same two files of 4 KiB leave:
#
# Seen:  one CPU: 6 MiB, two CPUs: 8 MiB
#
# Needs root, Debian 12, two CPUs and loop devices.
set -euo pipefail
work=$(mktemp -d)
trap 'umount -q "$work/disk" || true; rm -rf "$work"' EXIT
cd "$work"
apt-get -qq -o APT::Sandbox::User=root download e2fsprogs=1.47.0-2+b2 util-linux=2.38.1-5+deb12u4
for package in *.deb; do dpkg -x "$package" root; done

# trimmed CPU…: writes a file on each CPU, and prints the MiB that the image takes after fstrim.
trimmed() {
  rm -f image
  truncate -s 16M image
  root/sbin/mke2fs -q -t ext4 -b 4096 -i 8192 image
  fallocate -l 16M image
  mount --mkdir -o loop,noinit_itable image disk
  for cpu; do taskset -c "$cpu" dd if=/dev/urandom of="$(mktemp -p disk)" bs=4k count=1 conv=fsync status=none; done
  sync -f disk
  root/sbin/fstrim disk
  umount disk
  echo $(($(stat -c %b image) / 2048))
}
seen="one CPU: $(trimmed 0 0) MiB, two CPUs: $(trimmed 0 1) MiB"
echo "$seen"
[ "$seen" = "one CPU: 6 MiB, two CPUs: 8 MiB" ] || { echo "this has changed" >&2; exit 1; }
