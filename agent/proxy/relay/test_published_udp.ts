import assert from "node:assert/strict";
import { openProxy } from "../mod.ts";
import { recordingLog } from "../testing/support.ts";

// Publishes an echo server on UDP port 7000 of all addresses. Prints a line when the port is open.
const echo = Deno.listenDatagram({ transport: "udp", hostname: "127.0.0.1", port: 7001 });
const proxy = await openProxy({ bindHosts: ["::"], workers: 1, log: recordingLog() });
const targets = [{ id: "echo", address: "127.0.0.1" }] as const;
const published = [{ hostPort: 7000, protocol: "udp", port: 7001, targets }] as const;
assert.deepEqual(await proxy.applyRelays({ workloads: [], published }), []);
console.log("open");
for await (const [datagram, from] of echo) await echo.send(datagram, from);
