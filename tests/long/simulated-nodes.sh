#!/usr/bin/env bash
# Runs real nodes on a virtual clock, with new seeds.
set -euo pipefail
source "$(dirname "$0")/../../tools/env.sh"
cd "$root"
exec deno task sim:explore "$@"
