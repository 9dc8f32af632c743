#!/usr/bin/env bash
# qemu-storage-daemon 11.1.2: a direct write to a FUSE export reaches the disk in parts of 64 KiB, one after the other.
#
# Version 10.0.13 gets the same write in large parts, all at once. So the newer export is many times slower on a disk with latency,
# such as one behind NBD. Here the disk is null-co with 200 ms for each request, and the write has 4 MiB.
#
# Seen:  10.0.13: parts of 1024 KiB, parallel
#        11.1.2: parts of 64 KiB, serial
#
# Needs root on Debian 12, and FUSE. Seen with Linux 7.3.
set -euo pipefail
work=$(mktemp -d)
trap 'cd /; [ -z "${daemon:-}" ] || kill "$daemon"; wait; rm -rf "$work"' EXIT
mirror=$(apt-get indextargets --no-release-info --format '$(RELEASE) $(REPO_URI)' | sed -n 's/^bookworm //p' | tail -n 1)

# try SUITE VERSION
try() {
  mkdir -p "$work/$1"/{lists/partial,archives/partial,none}
  cd "$work/$1"
  touch status device
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $1 main" >sources.list
  apt=(apt-get -qq -o Dir::Etc::SourceList="$PWD/sources.list" -o Dir::Etc::SourceParts="$PWD/none" -o Dir::State::Lists="$PWD/lists"
    -o Dir::State::status="$PWD/status" -o Dir::Cache="$PWD" -o APT::Sandbox::User=root -o Acquire::Languages=none
    -o Acquire::Check-Valid-Until=false)
  "${apt[@]}" update
  "${apt[@]}" install --download-only --no-install-recommends "qemu-utils=1:$2+*"
  for deb in archives/*.deb; do dpkg -x "$deb" root; done
  lib=root/usr/lib/$(uname -m)-linux-gnu
  loader=$(echo "$lib"/ld-linux-*.so.?)
  "$loader" --library-path "$lib" root/usr/bin/qemu-storage-daemon --pidfile "$PWD/pid" \
    --trace enable=blk_co_pwritev,file=trace --blockdev driver=null-co,node-name=disk,latency-ns=200000000 \
    --export type=fuse,id=f,node-name=disk,mountpoint=device,writable=on &
  daemon=$!
  until [ -e pid ]; do kill -0 "$daemon"; sleep 0.1; done
  began=$(date +%s%3N)
  dd if=/dev/zero of=device bs=4M count=1 oflag=direct conv=notrunc status=none
  ms=$(($(date +%s%3N) - began))
  kill "$daemon"
  wait
  daemon=
  parts=$(grep -c blk_co_pwritev trace)
  ((ms >= 200 * parts)) && order=serial || order=parallel
  echo "$2: parts of $((4096 / parts)) KiB, $order" | tee -a "$work/seen"
}
try trixie 10.0.13
try forky 11.1.2
[ "$(cat "$work/seen")" = $'10.0.13: parts of 1024 KiB, parallel\n11.1.2: parts of 64 KiB, serial' ]
