#!/usr/bin/env bash
# Usage: postgres.sh SUITE VERSION
# Unpacks the PostgreSQL of a Debian suite, its libraries and setpriv into a tar archive in .tools/postgres/, as a layer for images of tests
# that need two major versions. Installs nothing. Prints the path of the archive. Fails if they cannot be had.
set -euo pipefail
source "$(dirname "$0")/env.sh"
source "$root/tools/later_package.sh"
suite=$1
version=$2
mkdir -p "$root/.tools/postgres"
out=$(realpath "$root/.tools/postgres")
exec 9<"$out"
flock 9

if [ ! -f "$out/$version.tar" ]; then
  tmp=$(mktemp -d -p "$out") # on the same file system, so that the last step is atomic
  trap 'rm -rf "$tmp"' EXIT
  apt_of "$suite" "$tmp" update >&2
  apt_of "$suite" "$tmp" install --download-only --no-install-recommends --yes "postgresql-$version" util-linux >&2
  umask 022
  mkdir -p "$tmp"/root/usr/{lib,lib64}
  cd "$tmp/root"
  ln -s usr/lib usr/lib64 .
  for deb in "$tmp"/cache/archives/*.deb; do
    dpkg-deb --fsys-tarfile "$deb" | tar --extract --keep-directory-symlink
  done
  # The compiler for queries is optional, and would be most of the layer.
  rm -rf usr/lib/postgresql/*/lib/{bitcode,llvmjit*} usr/lib/llvm* usr/lib/*/{libLLVM*,libz3*,libperl*,perl*,gconv}
  tar --create --file "$tmp/layer.tar" --numeric-owner --owner=0 --group=0 \
    lib lib64 usr/{lib,lib64,bin/setpriv,share/postgresql,share/zoneinfo/Etc}
  mv "$tmp/layer.tar" "$out/$version.tar"
fi
echo "$out/$version.tar"
