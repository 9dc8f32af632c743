#!/usr/bin/env bash
# resize2fs 1.47.0 (Debian 12) succeeds in growing an unmounted ext4 that Debian 13 has made, and the result cannot be mounted.
#
# Debian 13's mke2fs.conf adds the feature orphan_file. A large growth moves the blocks of that file, whose checksums are wrong afterwards.
#
# Seen:  1.47.0: not mountable; 1.47.0 without orphan_file: mountable; 1.47.2: mountable
#
# Needs root on Debian 12, and loop devices.
set -euo pipefail
work=$(mktemp -d)
trap 'umount -q "$work/disk" || true; rm -rf "$work"' EXIT
cd "$work"
mkdir -p lists/partial archives/partial none disk
touch status
mirror=$(apt-get indextargets --no-release-info --format '$(RELEASE) $(REPO_URI)' | sed -n 's/^bookworm //p' | tail -n 1)
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" >sources.list
apt=(apt-get -qq -o Dir::Etc::SourceList="$PWD/sources.list" -o Dir::Etc::SourceParts="$PWD/none" -o Dir::State::Lists="$PWD/lists"
  -o Dir::State::status="$PWD/status" -o Dir::Cache="$PWD" -o APT::Sandbox::User=root -o Acquire::Languages=none)
"${apt[@]}" update
"${apt[@]}" install --download-only --no-install-recommends 'e2fsprogs=1.47.2-*'
for deb in archives/*.deb; do dpkg -x "$deb" new; done
apt-get -qq -o APT::Sandbox::User=root download e2fsprogs=1.47.0-2+b2
dpkg -x e2fsprogs_*.deb old

lib=new/usr/lib/$(uname -m)-linux-gnu
loader=$(echo "$lib"/ld-linux-*.so.?)
debian12() { "old/sbin/$1" "${@:2}"; }
debian13() { MKE2FS_CONFIG=new/etc/mke2fs.conf "$loader" --library-path "$lib" "new/usr/sbin/$1" "${@:2}"; }

# grown DEBIAN OPTION…: Debian 13 formats 16 MiB with these options, and DEBIAN grows them.
grown() {
  rm -f image
  debian13 mke2fs -q -t ext4 "${@:2}" image 16M >/dev/null
  truncate -s 400G image
  "$1" resize2fs image >/dev/null 2>&1 || { echo refused; return; }
  if mount -o loop,noinit_itable image disk 2>/dev/null; then umount disk && echo mountable; else echo not mountable; fi
}
seen="1.47.0: $(grown debian12); 1.47.0 without orphan_file: $(grown debian12 -O ^orphan_file); 1.47.2: $(grown debian13)"
echo "$seen"
[ "$seen" = "1.47.0: not mountable; 1.47.0 without orphan_file: mountable; 1.47.2: mountable" ] || { echo "this has changed" >&2; exit 1; }
