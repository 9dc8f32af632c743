#!/usr/bin/env bash
# Runs the fault test in a cluster of two builds.
set -euo pipefail
source "$(dirname "$0")/../../tools/env.sh"
cd "$root"
exec deno task faults --mixed "$@"
