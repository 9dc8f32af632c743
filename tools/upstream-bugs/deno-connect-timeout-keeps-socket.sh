#!/usr/bin/env bash
# Deno 2.9.11: if the signal of `Deno.connect` aborts just as the connection is established, the call rejects but its socket stays open.
#
# The caller has nothing that it could close. A failure detector with short timeouts thus loses descriptors whenever its machine is busy.
#
# Seen:  20 of 20 attempts timed out
#        19 connections are open
#
# Needs npm.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
npm install --silent --no-fund --no-audit --prefix "$work" deno@2.9.11

cat >"$work/client.mjs" <<'PROGRAM'
import { setTimeout } from "node:timers/promises";

const hostname = "127.0.0.1", { port } = Deno.listen({ hostname, port: 0 }).addr;
let late = 0;
for (let attempt = 0; attempt < 20; attempt++) {
  await setTimeout(5);
  const connecting = Deno.connect({ hostname, port, signal: AbortSignal.timeout(1) });
  for (const end = performance.now() + 5; performance.now() < end;); // other work
  await connecting.then((connection) => connection.close(), () => late++);
}
await setTimeout(500);
gc();
const sockets = Deno.readTextFileSync("/proc/net/tcp").toLowerCase().split("\n");
const open = sockets.filter((line) => line.includes(`:${port.toString(16)} 01 `)); // 01 is ESTABLISHED
console.log(`${late} of 20 attempts timed out\n${open.length} connections are open`);
PROGRAM
cd "$work"
output=$(node_modules/.bin/deno run --no-config --allow-all --v8-flags=--expose-gc client.mjs)
echo "$output"
# It is a race, so a few attempts may end otherwise.
grep -Eq '^(1[0-9]|20) connections' <<<"$output" || { echo "this has changed" >&2; exit 1; }
