#!/usr/bin/env bash
# Prints a directory with QEMU 10 and virtiofsd of Debian 13, for tests that suspend virtual machines. Downloads them once, unless the
# machine has them. Needs root. Fails if they cannot be had.
set -euo pipefail
source "$(dirname "$0")/env.sh"
QEMU=qemu-system-$(uname -m)
# Below /usr, because a VMM's container has nothing else of the node.
readonly QEMU DIR=/usr/local/lib/hypercore-tests/qemu
if [ -x /usr/libexec/virtiofsd ] && [[ $("/usr/bin/$QEMU" --version 2>/dev/null) == *" version 1"[0-9].* ]]; then
  echo /usr/libexec
  exit
fi
umask 022
mkdir -p "$DIR"
exec 9<"$DIR"
flock 9

runs() { "$DIR/bin/virtiofsd" --version && "$DIR/bin/$QEMU" --version; } >/dev/null 2>&1

fetch() {
  local deb program package=qemu-system-x86
  [ "$QEMU" = qemu-system-x86_64 ] || package=qemu-system-arm
  source "$root/tools/later_package.sh"
  tmp=$(mktemp -d)
  trap 'rm -rf "$tmp"' EXIT
  cd "$tmp"
  apt_of trixie "$tmp" update
  apt_of trixie "$tmp" install --download-only --no-install-recommends --yes "$package" virtiofsd
  for deb in cache/archives/*.deb; do dpkg -x "$deb" root; done
  rm -rf "${DIR:?}"/*
  mkdir "$DIR"/{bin,lib,share}
  find root -regex '.*-linux-gnu/[^/]*\.so[^/]*' -exec cp -a -t "$DIR/lib" {} +
  mv root/usr/share/qemu "$DIR/share/"
  for program in root/usr/libexec/virtiofsd "root/usr/bin/$QEMU"; do
    patchelf --set-interpreter "$DIR/lib/$(basename "$(patchelf --print-interpreter "$program")")" "$program"
    patchelf --force-rpath --set-rpath "$DIR/lib" "$program"
    mv "$program" "$DIR/bin/"
  done
}

runs || fetch >&2
runs || die "QEMU of Debian 13 does not run here: $("$DIR/bin/$QEMU" --version 2>&1)"
echo "$DIR/bin"
