#!/usr/bin/env bash
# Crosses each kind of mount with each habit of its owner. An argument selects the cells whose names match.
set -euo pipefail
source "$(dirname "$0")/../../tools/env.sh"
cd "$root"
exec unshare --mount deno test -A --no-check tests/cluster/habits/habits_test.ts -- "${1:-.}"
