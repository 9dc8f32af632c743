#!/usr/bin/env bash
# make test-long NAME=newest-deno: runs the tests of the gate on the newest Deno, which no checksum pins. Checks and bundle use the pinned one.
set -euo pipefail
source "$(dirname "$0")/../../tools/env.sh"
cd "$root"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
chmod 755 "$work" # some tests run it as another user
npm pack --silent --ignore-scripts --pack-destination "$work" "@deno/linux-$arch-glibc@latest"
tar -C "$work" -xzf "$work"/deno-*.tgz --strip-components 1 package/deno
chmod 755 "$work/deno"
for tier in unit system; do "$work/deno" run -A --no-check tests/runner/main.ts "$tier"; done
