#!/usr/bin/env bash
# Runs the randomized tests with a new seed.
set -euo pipefail
source "$(dirname "$0")/../../tools/env.sh"
cd "$root"
seed=$(date +%s)
echo "SEED=$seed"
mapfile -t files < <(git grep -l support/seed.ts '*_test.ts')
SEED=$seed exec deno test -A --no-check "${files[@]}"
