#!/usr/bin/env bash
# Checks that 1,000 workloads leave nothing behind.
set -euo pipefail
source "$(dirname "$0")/../../tools/env.sh"
cd "$root"
exec deno run -A --no-check tests/faults/cycles.ts "$@"
