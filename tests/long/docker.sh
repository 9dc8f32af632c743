#!/usr/bin/env bash
# Runs the same Compose files on Docker and on Hypercore.
set -euo pipefail
source "$(dirname "$0")/../../tools/env.sh"
cd "$root"
exec deno task docker "$@"
