#!/usr/bin/env bash
# Looks for leaks in hours of faults under load.
set -euo pipefail
source "$(dirname "$0")/../../tools/env.sh"
cd "$root"
exec deno run -A --no-check tests/faults/soak/main.ts "$@"
