#!/usr/bin/env bash
# Unpacks Docker Engine, its client and Compose of Debian trixie into .tools/docker/, for comparisons. Installs and starts nothing. Prints
# the directory of the programs. Fails if they cannot be had.
set -euo pipefail
source "$(dirname "$0")/env.sh"
source "$root/tools/later_package.sh"
readonly SUITE=trixie
mkdir -p "$root/.tools/docker"
out=$(realpath "$root/.tools/docker")
exec 9<"$out"
flock 9

if [ ! -d "$out/$SUITE" ]; then
  tmp=$(mktemp -d -p "$out") # on the same file system, so that the last step is atomic
  trap 'rm -rf "$tmp"' EXIT
  cd "$tmp"
  apt_of "$SUITE" "$tmp" update >&2
  apt_of "$SUITE" "$tmp" download docker.io docker-cli docker-compose tini >&2
  for deb in *.deb; do dpkg -x "$deb" root; done
  mkdir bin
  cp -L root/usr/sbin/{dockerd,docker-proxy} root/usr/bin/{docker,docker-compose,docker-init} bin/
  mv -T bin "$out/$SUITE"
fi
"$out/$SUITE/dockerd" --version >/dev/null || die "Docker of Debian $SUITE does not run here"
echo "$out/$SUITE"
