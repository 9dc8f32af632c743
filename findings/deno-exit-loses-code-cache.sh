#!/usr/bin/env bash
# Deno 2.9.6: a program that calls Deno.exit before it has waited for I/O never gets a code cache.
#
# Deno compiles the module and serializes the code, but stores it only once the event loop turns. A command that prints something and
# exits with a code therefore pays for compiling and serializing at every start. The same program
# is cached if it first waits for any asynchronous operation. V8's flag --profile-deserialization shows what each run does.
#
# Seen:  exits at once: 3 of 3 runs serialize the code
#        waits first: 1 of 3 runs serialize the code
#
# Needs npm.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
npm install --silent --no-fund --no-audit --prefix "$work" deno@2.9.6
cd "$work"
export DENO_DIR=$work/cache DENO_NO_UPDATE_CHECK=1

echo 'Deno.exit(0);' >at_once.js
echo 'await Deno.stat("/"); Deno.exit(0);' >waits.js

# Prints in how many of three runs V8 serializes code.
serializing_runs() {
  local count=0 printed
  for _ in 1 2 3; do
    printed=$(node_modules/.bin/deno run --allow-read --no-config --v8-flags=--profile-deserialization "$1")
    case $printed in *"[Serializing to"*) count=$((count + 1)) ;; esac
  done
  echo "$count"
}

at_once=$(serializing_runs at_once.js) waits=$(serializing_runs waits.js)
echo "exits at once: $at_once of 3 runs serialize the code"
echo "waits first: $waits of 3 runs serialize the code"
[ "$at_once" = 3 ] && [ "$waits" = 1 ] || { echo "this has changed" >&2; exit 1; }
