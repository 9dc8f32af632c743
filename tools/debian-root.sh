#!/usr/bin/env bash
# Usage: debian-root.sh PACKAGE…
# Unpacks packages of Debian 12 and their dependencies into a tar archive in .tools/debian-roots/, as a layer for images of tests. Installs
# nothing, and runs none of their scripts. Prints the path of the archive. Fails if they cannot be had.
set -euo pipefail
source "$(dirname "$0")/env.sh"
source "$root/tools/later_package.sh"
readonly SUITE=bookworm
mkdir -p "$root/.tools/debian-roots"
out=$(realpath "$root/.tools/debian-roots")
archive=$out/$(IFS=+ && echo "$*").tar
exec 9<"$out"
flock 9

if [ ! -f "$archive" ]; then
  tmp=$(mktemp -d -p "$out") # on the same file system, so that the last step is atomic
  trap 'rm -rf "$tmp"' EXIT
  apt_of "$SUITE" "$tmp" update >&2
  apt_of "$SUITE" "$tmp" install --download-only --no-install-recommends --yes "$@" >&2
  for deb in "$tmp"/cache/archives/*.deb; do dpkg -x "$deb" "$tmp/root"; done
  rm -rf "$tmp"/root/usr/share/{doc,locale,man}
  tar --create --file "$tmp/root.tar" --directory "$tmp/root" --numeric-owner --owner=0 --group=0 .
  mv "$tmp/root.tar" "$archive"
fi
echo "$archive"
