#!/usr/bin/env bash
# Writes hypercore-client-VERSION.tgz, the npm package of the client, to build/ or to the given directory, and prints its path.
set -euo pipefail
source "$(dirname "$0")/env.sh"
out=$(realpath -m "${1:-$root/build}")
cd "$root"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
package=$work/package

HYPERCORE_BUILD=bundle tools/build.sh "$package"
rm "$package"/{agent,proxy,proxy_worker,sandbox_helper}.js
sed -i 's/"bundled"/"npm"/' "$package/build.json"
version=$(sed 's/.*"version": "\([^"]*\)".*/\1/' "$package/build.json")
# The package's name has a capital, which npm allows no new package. So nobody can publish one that "npm update" would fetch.
sed "s/@VERSION@/$version/; s/@DENO@/$deno_version/" tools/client/manifest.json >"$package/package.json"
install -m 755 tools/client/hypercore.mjs "$package"
cp LICENSE tools/deno-flags "$package"
deno run --allow-all --frozen --quiet tools/release/components.ts >"$package/components.txt"
mkdir -p "$out"
LC_ALL=C tar --format=ustar --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX --mtime=@0 --sort=name -C "$work" -c package |
  gzip -9 -n >"$out/hypercore-client-$version.tgz"
echo "$out/hypercore-client-$version.tgz"
