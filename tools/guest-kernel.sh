#!/usr/bin/env bash
# Unpacks Debian's cloud kernel into .tools/guest-kernel, for tests that boot virtual machines, and prints the kernel's path. The package
# is not installed, because the machine would then boot it.
set -euo pipefail
source "$(dirname "$0")/env.sh"
source "$root/tools/later_package.sh"
out=$root/.tools/guest-kernel
mkdir -p "$root/.tools"
exec 9>"$out.lock"
flock 9
if [ ! -d "$out" ]; then
  tmp=$(mktemp -d -p "$root/.tools")
  trap 'rm -rf "$tmp"' EXIT
  cd "$tmp"
  if [ "$(os_release ID)" = debian ]; then suite=$(os_release VERSION_CODENAME); else suite=trixie; fi
  apt_of "$suite" "$tmp" update
  apt_of "$suite" "$tmp" download "linux-image-cloud-$(dpkg --print-architecture)"
  apt_of "$suite" "$tmp" download "$(dpkg-deb -f ./*.deb Depends | grep -o 'linux-image-[^ ,]*')"
  dpkg-deb -x linux-image-[0-9]*.deb unpacked
  mv unpacked "$out"
fi >&2
echo "$out"/boot/vmlinuz-*
