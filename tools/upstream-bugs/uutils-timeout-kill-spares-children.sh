#!/usr/bin/env bash
# uutils coreutils 0.12.0 (Debian sid): `timeout --signal=KILL` kills the command, but not its children. With TERM, they end too.
#
# GNU's sends either signal to the whole process group. So with uutils the stronger signal is the weaker fence: a hook that has timed out
# can still act through a program that it has started.
#
# Seen:  GNU KILL: ended, uutils TERM: ended, uutils KILL: survived
#
# Needs root and Debian 12.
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

child() { { "$@" 2 sh -c '(sleep 5; echo survived) & wait' || true; } | grep . || echo ended; } 2>/dev/null
seen="GNU KILL: $(child timeout --signal=KILL), uutils TERM: $(child "${uutils[@]}" timeout --signal=TERM)"
seen+=", uutils KILL: $(child "${uutils[@]}" timeout --signal=KILL)"
echo "$seen"
[ "$seen" = "GNU KILL: ended, uutils TERM: ended, uutils KILL: survived" ] || { echo "this has changed" >&2; exit 1; }
