#!/usr/bin/env bash
# Runs random sequences of an owner's commands on real nodes, and compares the data with a model. See docs/development/testing.md.
set -euo pipefail
source "$(dirname "$0")/../../tools/env.sh"
cd "$root"
if [ -z "${HYPERCORE_PROGRAM-}${HYPERCORE_BUNDLE-}" ]; then
  # A bundle starts with half the CPU time of the sources.
  export HYPERCORE_BUNDLE=$root/build/model-bundle
  HYPERCORE_BUILD=bundle tools/build.sh "$HYPERCORE_BUNDLE"
fi
exec deno run -A --no-check tests/model/main.ts "$@"
