#!/usr/bin/env bash
# util-linux 2.42.2 on ext4: `fallocate --dig-holes` frees the space of a preallocated file only if the file was read shortly before.
#
# The program skips what lseek(2) reports as holes. ext4 reports allocated blocks that were never written as holes, unless their pages are in
# the page cache. So the same command on the same file frees nothing or everything, depending on whether a program such as `cat` has read it.
#
# Seen:  not read: 20480 KiB remain
#        read:     0 KiB remain
#
# Needs micromamba, and a temporary folder on ext4.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
micromamba create -yqp "$work/conda" -c conda-forge --override-channels util-linux=2.42.2 >/dev/null

dig() {
  conda/bin/fallocate --dig-holes file
  du -k file | cut -f 1
}
conda/bin/fallocate --length 20M file
unread=$(dig)
cat file >/dev/null
read=$(dig)
echo "not read: $unread KiB remain"
echo "read:     $read KiB remain"
[ "$unread" -ge 20480 ] && [ "$read" -le 4 ] || { echo "this has changed" >&2; exit 1; }
