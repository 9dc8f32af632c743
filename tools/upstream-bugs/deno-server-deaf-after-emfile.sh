#!/usr/bin/env bash
# Deno 2.9.11: a server of node:net that once had no free file descriptor for a connection never accepts another one.
#
# The program opens all descriptors but one, which a client then uses, so that the server cannot accept the connection. After all
# descriptors are free again, new connections are established by the kernel, but the server does not accept them and emits no error.
#
# Seen:  before: accepted
#        after: nothing for 5 s
#
# Needs npm.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
npm install --silent --no-fund --no-audit --prefix "$work" deno@2.9.11

cat >"$work/server.mjs" <<'PROGRAM'
import { once } from "node:events";
import net from "node:net";
import { setTimeout } from "node:timers/promises";

const server = net.createServer((socket) => socket.end("accepted")).listen(0, "127.0.0.1");
await once(server, "listening");
const connect = () => Deno.connect({ hostname: "127.0.0.1", port: server.address().port });
const answer = async () => new Response((await connect()).readable).text();
console.log("before:", await answer());

const files = [];
try {
  for (;;) files.push(Deno.openSync("/dev/null"));
} catch { /* too many open files */ }
files.pop().close();
await connect();
await setTimeout(100);
for (const file of files) file.close();

console.log("after:", await Promise.race([answer(), setTimeout(5_000, "nothing for 5 s")]));
Deno.exit();
PROGRAM
cd "$work"
output=$(ulimit -n 64 && node_modules/.bin/deno run --no-config --allow-all server.mjs)
echo "$output"
grep -q "after: nothing" <<<"$output" || { echo "this has changed" >&2; exit 1; }
