#!/usr/bin/env bash
# ext4 of Linux 7.3: the fsync of one file makes the new length of another file durable, without the data that was appended to it.
#
# `data=ordered` writes data before the metadata only for new blocks. An append within a file's last block needs none, so after a power cut
# the file ends in zeros. A log has a synced word and an appended one, and a copy of the mounted image stands for the power cut:
#
# Seen:  defaults: first.\0\0\0\0\0\0\0
#        dioread_lock: first.\0\0\0\0\0\0\0
#        nodelalloc: first.\0\0\0\0\0\0\0
#        data=journal: first.second.
#
# Needs root, Debian 12 and loop devices.
set -euo pipefail
work=$(mktemp -d)
trap 'umount -q "$work/disk" || true; rm -rf "$work"' EXIT
cd "$work"
apt-get -qq -o APT::Sandbox::User=root download e2fsprogs=1.47.0-2+b2
dpkg -x e2fsprogs_*.deb root

# log_after_cut OPTIONS
log_after_cut() {
  rm -f image
  root/sbin/mke2fs -q -t ext4 -b 4096 image 16M >/dev/null
  mount --mkdir -o "loop,noinit_itable,$1" image disk
  printf first. >disk/log
  sync -f disk
  printf second. >>disk/log
  echo row | dd of=disk/other conv=fsync status=none
  cp image cut
  umount disk
  root/sbin/e2fsck -p -E journal_only cut >/dev/null
  echo "$1: $(root/sbin/debugfs -R "cat log" cut 2>/dev/null | sed 's/\x00/\\0/g')"
}
seen=$(for options in defaults dioread_lock nodelalloc data=journal; do log_after_cut $options; done)
echo "$seen"
expected=$(printf '%s: first.\\0\\0\\0\\0\\0\\0\\0\n' defaults dioread_lock nodelalloc && echo "data=journal: first.second.")
[ "$seen" = "$expected" ] || { echo "this has changed" >&2; exit 1; }
