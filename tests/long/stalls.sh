#!/usr/bin/env bash
# tests/long/stalls.sh [FILE…]: runs unit tests in processes that are stopped most of the time, to find tests that fail on a busy machine.
# RUN_S and STOP_S are the run time and the stall in seconds. A file that is named several times runs several times, at most once per process.
set -euo pipefail
source "$(dirname "$0")/../../tools/env.sh"
cd "$root"
readonly PROCESSES=24
readonly HANG_S=420 # without output for this long, a process counts as hung

files=("$@")
[ $# -gt 0 ] || mapfile -t files < <(git ls-files "*_test.ts" ":!*_e2e_test.ts" ":!*_story_test.ts" ":!tests/interop" ":!tests/sim" ":!tests/fuzz" | shuf)
logs=$(mktemp -d)
runs=()
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$logs"' EXIT
for ((i = 0; i < ${#files[@]}; i++)); do
  printf 'import "%s";\n' "$(realpath "${files[i]}")" >>"$logs/$((i % PROCESSES))_test.ts"
done
HYPERCORE_BUILD=bundle tools/build.sh "$logs/hypercore"

# stalled FILE: runs a file of tests in its own process group, which it stops and continues. Prints the errors if the tests fail.
stalled() {
  NO_COLOR=1 HYPERCORE_BUNDLE=$logs/hypercore setsid deno test -A --no-check --quiet "$1" >"$1.log" 2>&1 &
  pid=$!
  trap 'kill -KILL -- "-$pid" 2>/dev/null || true' EXIT
  while sleep "${RUN_S:-0.1}" && kill -0 "$pid" 2>/dev/null; do
    kill -STOP -- "-$pid" 2>/dev/null || continue
    sleep "${STOP_S:-0.9}"
    if ((EPOCHSECONDS - $(stat -c %Y "$1.log") > HANG_S)); then
      printf '%s\nThis test hangs: it has printed nothing for %s s.\n' "$(tail -n 1 "$1.log")" "$HANG_S"
      return 1
    fi
    kill -CONT -- "-$pid" 2>/dev/null || break
  done
  wait "$pid" && return
  if grep -q '^ ERRORS $' "$1.log"; then sed -n '/^ ERRORS $/,$p' "$1.log"; else tail -n 5 "$1.log"; fi
  return 1
}

for group in "$logs"/*_test.ts; do
  (stalled "$group") &
  runs+=($!)
  sleep 0.04 # staggers the processes, so that they do not compete for the CPUs
done
failed=0
for run in "${runs[@]}"; do wait "$run" || failed=$((failed + 1)); done
echo "$failed of ${#runs[@]} processes failed"
[ "$failed" = 0 ]
