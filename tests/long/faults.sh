#!/usr/bin/env bash
# Takes real agents through faults of machines, agents, disks and links.
set -euo pipefail
source "$(dirname "$0")/../../tools/env.sh"
cd "$root"
exec deno task faults "$@"
