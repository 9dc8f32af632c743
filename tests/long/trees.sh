#!/usr/bin/env bash
# Copies changing files, with 200 seeds.
set -euo pipefail
source "$(dirname "$0")/../../tools/env.sh"
cd "$root"
HYPERCORE_SEEDS=1-200 exec deno test -A --no-check tests/long/node/volume_files_test.ts
