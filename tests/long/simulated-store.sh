#!/usr/bin/env bash
# Takes the simulated store of records to its limits.
set -euo pipefail
source "$(dirname "$0")/../../tools/env.sh"
cd "$root"
exec deno task sim:store "$@"
