#!/usr/bin/env bash
# util-linux 2.41: `mount --no-canonicalize --bind` refuses /proc/self/fd/N as its target, and blames the file system.
#
# Such a path is how a program mounts on a directory that it has opened and checked. mount(2) follows the link. Newer versions call
# move_mount(2) instead, without the flag that makes it do so. The same kind of path still works as the source.
#
# Seen:  as source:                 mounted
#        as target:                 wrong fs type
#        as target, with mount(2):  mounted
#
# Needs root and Debian 13.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
apt-get -qq -o APT::Sandbox::User=root download 'mount=2.41*' 'libmount1=2.41*'
for package in *.deb; do dpkg -x "$package" root; done
libraries=$(echo "$work"/root/usr/lib/*-linux-gnu)
mkdir source target

bind_mount() {
  if LD_LIBRARY_PATH=$libraries unshare --mount sh -c 'root/usr/bin/mount --no-canonicalize --bind "$@" 3<source 4<target' sh "$@" 2>errors
  then echo mounted
  else grep -o 'wrong fs type' errors || cat errors
  fi
}
as_source=$(bind_mount /proc/self/fd/3 "$work/target")
as_target=$(bind_mount "$work/source" /proc/self/fd/4)
old_call=$(LIBMOUNT_FORCE_MOUNT2=always bind_mount "$work/source" /proc/self/fd/4)
echo "as source:                 $as_source"
echo "as target:                 $as_target"
echo "as target, with mount(2):  $old_call"
[ "$as_source; $as_target; $old_call" = "mounted; wrong fs type; mounted" ] || { echo "this has changed" >&2; exit 1; }
