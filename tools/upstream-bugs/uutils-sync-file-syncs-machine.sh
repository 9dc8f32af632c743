#!/usr/bin/env bash
# uutils coreutils 0.12.0 (Debian sid): `sync FILE` syncs all file systems of the machine, and never calls fsync for the file.
#
# sync(2) reports no error, so a script that confirms a write with it does not learn of a failed disk, and it waits for every other disk.
# GNU's calls fsync(2). With --data, both call fdatasync(2). strace answers sync(2) here, so that the machine is not synced.
#
# Seen:  GNU: fsync, uutils: sync, uutils --data: fdatasync
#
# Needs root, Debian 12 and strace.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir -p lists/partial archives/partial none
touch status
mirror=$(apt-get indextargets --no-release-info --format '$(RELEASE) $(REPO_URI)' | sed -n 's/^bookworm //p' | tail -n 1)
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror sid main" >sources.list
apt=(apt-get -qq -o Dir::Etc::SourceList="$PWD/sources.list" -o Dir::Etc::SourceParts="$PWD/none" -o Dir::State::Lists="$PWD/lists"
  -o Dir::State::status="$PWD/status" -o Dir::Cache="$PWD" -o APT::Sandbox::User=root -o Acquire::Languages=none
  -o Acquire::Check-Valid-Until=false)
"${apt[@]}" update
"${apt[@]}" install --download-only --no-install-recommends 'rust-coreutils=0.12.0-*'
for deb in archives/*.deb; do dpkg -x "$deb" root; done
lib=$work/root/usr/lib/$(uname -m)-linux-gnu
uutils=("$lib"/ld-linux-*.so.? --library-path "$lib" "$work/root/usr/bin/coreutils")

echo data >file
calls() { strace -qq --trace=sync,fsync,fdatasync,syncfs --inject=sync:retval=0 "$@" file 2>&1 | sed 's/(.*//'; }
seen="GNU: $(calls sync), uutils: $(calls "${uutils[@]}" sync), uutils --data: $(calls "${uutils[@]}" sync --data)"
echo "$seen"
[ "$seen" = "GNU: fsync, uutils: sync, uutils --data: fdatasync" ] || { echo "this has changed" >&2; exit 1; }
