#!/usr/bin/env bash
# Runs the tests of the proxy's HTTP/2 without Deno's feature no-legacy-abort, which a compiled executable ignores.
set -euo pipefail
source "$(dirname "$0")/../../tools/env.sh"
cd "$root"
config=$(mktemp --suffix .json ./legacy-abort.XXXXXX)
trap 'rm -f "$config"' EXIT
jq '.unstable -= ["no-legacy-abort"]' deno.json >"$config"
deno test -A --no-check --config "$config" --lock deno.lock agent/proxy/http2/{connection,faults}_system_test.ts
