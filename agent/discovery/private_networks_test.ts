import assert from "node:assert/strict";
import { silentLog } from "../../runtime/lib/log.ts";
import type { Workload } from "../workloads/workload.ts";
import { PrivateNetworks, type PrivateNetworksOptions } from "./private_networks.ts";

Deno.test("the node forwards no query of a workload to another container", async () => {
  await using undo = new AsyncDisposableStack();
  const dir = undo.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  const [container, neighbor, outside] = ["192.168.127.2", "192.168.127.3", "192.0.2.53"];
  const workload = {
    spec: { networks: [], dns: [neighbor, outside] },
    record: { request: {} },
  } as unknown as Workload;
  const manager = { at: (address: string) => [container, neighbor].includes(address) ? workload : undefined };
  const options = { dataDir: dir, stateDir: dir, manager, log: silentLog } as PrivateNetworksOptions;
  const networks = undo.use(await PrivateNetworks.open(options));
  assert.deepEqual(await networks.resolve(container, "example.org"), { servers: [outside] });
});
