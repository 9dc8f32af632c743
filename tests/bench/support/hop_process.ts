import { type HopSettings, openProxy, type Upstream } from "../../../agent/proxy/mod.ts";

/** Options of one node's process. */
export interface HopProcessOptions {
  /** Host port of the workload `app`, the same on all nodes. */
  port: number;
  /** Upstream of the workload on this node. */
  upstream: Upstream;
  workers: number;
  identity: HopSettings;
  tls?: { certFile: string; keyFile: string };
}

// Runs the proxy of one of two nodes: the owner of the workload, or the one that forwards requests to it.
// Argument: the options as JSON.
const { port, upstream, workers, identity, tls } = JSON.parse(Deno.args[0]) as HopProcessOptions;
const log = { debug() {}, info() {}, warn: console.error, error: console.error };
const proxy = await openProxy({ bindHosts: identity.bindHosts, workers, log, tls, onStale: console.error });
await proxy.setHop(identity);
const failures = await proxy.apply([{ id: "app", aliases: [], hostPort: port, upstream }]);
if (failures.length > 0) throw new Error(`Cannot open port "${port}": ${failures[0].reason}`);
const stopped = Promise.withResolvers<void>();
Deno.addSignalListener("SIGTERM", () => stopped.resolve());
await stopped.promise;
await proxy[Symbol.asyncDispose]();
Deno.exit(0);
