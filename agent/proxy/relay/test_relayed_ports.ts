import assert from "node:assert/strict";
import { openProxy } from "../mod.ts";
import { recordingLog } from "../testing/support.ts";

// Relays the TCP and UDP ports 7000, 7001, … to port 80 of the addresses given as arguments. Only the first
// address is on this node. Prints a line when the ports are open.
const proxy = await openProxy({ bindHosts: ["::"], workers: 1, log: recordingLog() });
const targets = Deno.args.map((address) => ({ id: address, address }));
const published = (["tcp", "udp"] as const).flatMap((protocol) =>
  targets.map((target, index) => ({ hostPort: 7000 + index, protocol, port: 80, targets: [target] }))
);
assert.deepEqual(await proxy.applyRelays({ workloads: [targets[0]], published }), []);
console.log("open");
