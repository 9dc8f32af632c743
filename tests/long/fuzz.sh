#!/usr/bin/env bash
# Fuzzes the parsers that face the network.
set -euo pipefail
source "$(dirname "$0")/../../tools/env.sh"
cd "$root"
exec deno task fuzz "$@"
