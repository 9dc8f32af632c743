#!/usr/bin/env bash
# make release: writes the files of a release to build/release, or to the given directory. They depend only on the commit.
# HYPERCORE_ARCHS selects among amd64 and arm64.
set -euo pipefail
source "$(dirname "$0")/env.sh"
out=$(realpath -m "${1:-$root/build/release}")
cd "$root"
command -v dpkg-deb >/dev/null || die "cannot build packages: install dpkg"
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct) || die "cannot date the release: it needs a checkout of Git"
export SOURCE_DATE_EPOCH LC_ALL=C
umask 022

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM HUP
files=$work/files
mkdir "$files"

deno run --allow-all --frozen --quiet tools/release/components.ts >"$files/components.txt"
for each in ${HYPERCORE_ARCHS:-amd64 arm64}; do
  executable=$files/hypercore-linux-$each
  HYPERCORE_BUILD=pack HYPERCORE_PLATFORM=linux-$each tools/build.sh "$executable" >/dev/null
  [ "$each" != "${arch/x64/amd64}" ] || HYPERCORE_CACHE_DIR=$work/cache tools/self-test.sh "$executable"
  deno run --allow-all --frozen --quiet tools/release/package.ts "$each" "$files"
done
tools/client.sh "$files" >/dev/null
(cd "$files" && sha256sum -- *) >"$work/SHA256SUMS"
mkdir -p "$out"
mv -f "$files"/* "$work/SHA256SUMS" "$out"
echo "released to $out:"
cat "$out/SHA256SUMS"
