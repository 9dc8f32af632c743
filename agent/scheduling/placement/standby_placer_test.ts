import assert from "node:assert/strict";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { memoryIdentity } from "../../trust/beacon/testing.ts";
import { request } from "../../workloads/testing.ts";
import type { PlaceOptions } from "./placer.ts";
import { StandbyPlacer, type StandbyPlacerOptions } from "./standby_placer.ts";

const id = "00000000000a";

/** Creates a standby on n2, which answers with `answer`, and places the workload twice. Returns the preferred node of each placement. */
async function preferred(answer: () => Promise<{ created: boolean }>): Promise<(string | undefined)[]> {
  const nodes: (string | undefined)[] = [];
  const placer = new StandbyPlacer({
    nodeId: "n1",
    identity: memoryIdentity(),
    records: { get: () => undefined },
    network: { peer: () => ({ standBy: answer }) },
    placer: { place: (_request: unknown, { standbyOn }: PlaceOptions) => nodes.push(standbyOn) },
    log: silentLog,
  } as unknown as StandbyPlacerOptions);
  await placer.standBy(request(), { id, to: "n2" });
  for (let i = 0; i < 2; i++) await placer.place(request(), { id });
  return nodes;
}

Deno.test("the first placement of a workload prefers the node with its standby", async () => {
  assert.deepEqual(await preferred(() => Promise.resolve({ created: true })), ["n2", undefined]);
});

Deno.test("a workload is placed as usual if its node has created no standby", async () => {
  assert.deepEqual(await preferred(() => Promise.resolve({ created: false })), [undefined, undefined]);
  const timeout = new RuntimeError("timeout", 'Cannot stand by on node "n2": it did not answer in time');
  assert.deepEqual(await preferred(() => Promise.reject(timeout)), [undefined, undefined]);
});
