import { testProver } from "../../../agent/proxy/hop/test_prover.ts";
import { type HopSettings, openProxy, type RelayTable } from "../../../agent/proxy/mod.ts";

/** Options of one node's process. */
export interface RelayProcessOptions {
  identity: HopSettings & { node: string };
  table: RelayTable;
  workers: number;
}

// Runs the proxy of one of two nodes, which relay TCP connections. Argument: the options as JSON.
const { identity, table, workers } = JSON.parse(Deno.args[0]) as RelayProcessOptions;
const log = { debug() {}, info() {}, warn: console.error, error: console.error };
const proxy = await openProxy({ bindHosts: identity.bindHosts, workers, log });
await proxy.setHop({ ...identity, prover: testProver(identity.node) });
const failures = await proxy.applyRelays(table);
if (failures.length > 0) throw new Error(`Cannot open the ports: ${failures[0].reason}`);
const stopped = Promise.withResolvers<void>();
Deno.addSignalListener("SIGTERM", () => stopped.resolve());
await stopped.promise;
await proxy[Symbol.asyncDispose]();
Deno.exit(0);
