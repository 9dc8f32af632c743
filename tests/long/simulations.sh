#!/usr/bin/env bash
# Runs the simulations of cores with more seeds and nodes.
set -euo pipefail
source "$(dirname "$0")/../../tools/env.sh"
cd "$root"
exec deno run --v8-flags=--max-old-space-size=12000 tests/sim/long.ts "$@"
