#!/usr/bin/env bash
# Deno 2.9.11: a socket of `tls.connect` whose connection was refused is never garbage-collected, although it has emitted "close".
#
# A daemon that retries a peer which is down therefore grows with each attempt. Sockets of `net.connect` are collected.
#
# Seen:  net: 0 of 20 are kept
#        tls: 20 of 20 are kept
#
# Needs npm.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
npm install --silent --no-fund --no-audit --prefix "$work" deno@2.9.11

cat >"$work/client.mjs" <<'PROGRAM'
import net from "node:net";
import { setTimeout } from "node:timers/promises";
import tls from "node:tls";

const listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
listener.close();

function attempt(module) {
  const socket = module.connect(listener.addr.port, "127.0.0.1").on("error", () => {});
  return new Promise((resolve) => socket.on("close", () => resolve(new WeakRef(socket))));
}

for (const [name, module] of Object.entries({ net, tls })) {
  const sockets = await Promise.all(Array.from({ length: 20 }, () => attempt(module)));
  for (let round = 0; round < 5; round++) await setTimeout(100).then(() => gc());
  console.log(`${name}: ${sockets.filter((socket) => socket.deref()).length} of 20 are kept`);
}
PROGRAM
cd "$work"
output=$(node_modules/.bin/deno run --no-config --allow-all --v8-flags=--expose-gc client.mjs)
echo "$output"
[ "$output" = $'net: 0 of 20 are kept\ntls: 20 of 20 are kept' ] || { echo "this has changed" >&2; exit 1; }
