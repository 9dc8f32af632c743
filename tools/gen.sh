#!/usr/bin/env bash
# Generates proto/gen from the .proto files. --check only compares, and fails if the committed files differ.
set -euo pipefail
cd "$(dirname "$0")/.."
export PATH="$PWD/.tools/node_modules/.bin:$PATH:$PWD/.tools/bin"

# generate DIR: writes DIR/gen.
generate() (
  cd proto
  buf generate -o "$1"
  deno run --no-config --allow-read --allow-write ../tools/proto/narrow.ts "$1"/gen/{hypercore/v1,cluster/services/api}/*_pb.ts
  buf build --path hypercore --path cluster --exclude-imports -o '-#format=json' |
    deno run --no-config ../tools/proto/comments.ts >"$1/gen/comments.ts"
)

if [ "${1:-}" = --check ]; then
  tmp=$(mktemp -d); trap 'rm -rf "$tmp"' EXIT
  generate "$tmp"
  diff -r proto/gen "$tmp/gen" >/dev/null || { echo "proto/gen is not what the .proto files give: run 'deno task gen'" >&2; exit 1; }
else
  generate .
fi
