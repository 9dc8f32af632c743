#!/usr/bin/env bash
# ext4 of Linux 7.3 with default options: a file that a rename has replaced can consist of zeros after a power cut, despite `auto_da_alloc`.
#
# That option exists so that such a file has its old or its new content. The rename does start to write the data. But with the default
# `dioread_nolock` the blocks count as unwritten until a later transaction, and the transaction with the rename does not wait for that one.
# A copy of the mounted image stands for the power cut. Each line is the worst of five attempts.
#
# Seen:  defaults: zeros
#        dioread_lock: new content
#
# Needs root, Debian 12 and loop devices.
set -euo pipefail
work=$(mktemp -d)
trap 'umount -q "$work/disk" || true; rm -rf "$work"' EXIT
cd "$work"
apt-get -qq -o APT::Sandbox::User=root download e2fsprogs=1.47.0-2+b2
dpkg -x e2fsprogs_*.deb root
head -c 16M /dev/urandom >new
head -c 16M /dev/zero >zeros

# replace OPTIONS: replaces a file and syncs only its directory. Leaves what a power cut would leave of the file in `found`.
replace() {
  rm -f image
  root/sbin/mke2fs -q -t ext4 -b 4096 image 64M >/dev/null
  mount --mkdir -o "loop,noinit_itable,$1" image disk
  echo old >disk/file
  sync -f disk
  cat new >disk/draft
  perl -MIO::Handle -e 'open(my $dir, "<", "disk") or die; rename("disk/draft", "disk/file") or die; $dir->sync or die'
  cp image cut
  umount disk
  root/sbin/e2fsck -p -E journal_only cut >/dev/null
  root/sbin/debugfs -R "dump file found" cut 2>/dev/null
}

# worst OPTIONS
worst() {
  for _ in 1 2 3 4 5; do
    replace "$1"
    if cmp -s found zeros; then echo "$1: zeros" && return; fi
    cmp -s found new || state="damaged"
  done
  echo "$1: ${state:-new content}"
}
seen=$(worst defaults)$'\n'$(worst dioread_lock)
echo "$seen"
[ "$seen" = $'defaults: zeros\ndioread_lock: new content' ] || { echo "this has changed" >&2; exit 1; }
