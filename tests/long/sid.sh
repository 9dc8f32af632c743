#!/usr/bin/env bash
# Tests later versions of containerd, runc and crun.
set -euo pipefail
source "$(dirname "$0")/../../tools/env.sh"
cd "$root"
mapfile -t files < <(git grep -lE '(containerd|runtime)Versions' '*_test.ts')
HYPERCORE_SUITES='trixie sid' exec deno test -A --no-check "${files[@]}"
