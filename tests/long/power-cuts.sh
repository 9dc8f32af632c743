#!/usr/bin/env bash
# Cuts the power of machines with their disks.
set -euo pipefail
source "$(dirname "$0")/../../tools/env.sh"
cd "$root"
exec deno run -A --no-check tests/faults/power_cuts.ts "$@"
