#!/usr/bin/env bash
# Tests the one-trip path of mirrors with QEMU 11.
set -euo pipefail
source "$(dirname "$0")/../../tools/env.sh"
cd "$root"
paths=(
  runtime/mirror/path/
  runtime/mirror/snapshot/
  runtime/mirror/resync/
  runtime/mirror/flusher_e2e_test.ts
  tests/faults/mirrors/power_cut_e2e_test.ts
)
HYPERCORE_QEMU_SUITE=forky exec deno test -A --no-check "${paths[@]}"
