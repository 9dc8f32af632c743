#!/usr/bin/env bash
# Deno 2.9.11: monitorEventLoopDelay of node:perf_hooks does not notice a blocked event loop.
#
# The program blocks its thread for a second while the monitor runs. Node reports this second as the largest delay. Deno takes samples at the
# requested resolution, but none contains this second. Metrics and alerts that are built on this histogram therefore always look healthy.
#
# Seen:  Node 26.15.1: largest delay 1006 ms
#        Deno 2.9.11: largest delay 0 ms
#
# Needs npm, the node that runs it, and an idle machine: on an overloaded one, Deno has once reported the second.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
npm install --silent --no-fund --no-audit --prefix "$work" deno@2.9.11

cat >"$work/block.mjs" <<'PROGRAM'
import { monitorEventLoopDelay } from "node:perf_hooks";
import { setTimeout } from "node:timers/promises";

const delays = monitorEventLoopDelay({ resolution: 10 });
delays.enable();
await setTimeout(300);
for (const end = Date.now() + 1_000; Date.now() < end;);
await setTimeout(300);
delays.disable();
console.log(Math.round(delays.max / 1e6));
PROGRAM
cd "$work"
node=$(node block.mjs) deno=$(NO_COLOR=1 node_modules/.bin/deno run --no-config block.mjs)
echo "Node $(node -p process.versions.node): largest delay $node ms"
echo "Deno 2.9.11: largest delay $deno ms"
[ "$node" -ge 900 ] && [ "$deno" -lt 500 ] || { echo "this has changed" >&2; exit 1; }
