import assert from "node:assert/strict";
import { RuntimeError } from "../../runtime/errors.ts";
import { silentLog } from "../../runtime/log.ts";
import { memoryIdentity } from "../beacon/testing.ts";
import { request } from "../workloads/testing.ts";
import type { PlaceOptions } from "./placer.ts";
import { StandbyPlacer, type StandbyPlacerParts } from "./standby_placer.ts";

const id = "00000000000a";

/** Creates a standby on n2, which answers with `answer`, and places the workload. Returns the target of each placement. */
async function targets(
  answer: () => Promise<{ created: boolean }>,
  { refusal, to }: { refusal?: RuntimeError; to?: string } = {},
): Promise<(string | undefined)[]> {
  const tried: (string | undefined)[] = [];
  const placer = new StandbyPlacer({
    nodeId: "n1",
    identity: memoryIdentity(),
    records: { get: () => undefined },
    network: { peer: () => ({ standBy: answer }) },
    placer: {
      place(_request: unknown, { to }: PlaceOptions) {
        tried.push(to);
        return to !== undefined && refusal !== undefined ? Promise.reject(refusal) : Promise.resolve({});
      },
    },
    log: silentLog,
  } as unknown as StandbyPlacerParts);
  await placer.standBy(request(), { id, to: "n2" });
  await placer.place(request(), { id, to });
  return tried;
}

const created = () => Promise.resolve({ created: true });

Deno.test("a workload starts where its standby is, unless that node refuses it", async () => {
  assert.deepEqual(await targets(created), ["n2"]);
  assert.deepEqual(await targets(created, { to: "n3" }), ["n3"]);
  const refusal = new RuntimeError("exhausted", "Cannot place it: no room");
  assert.deepEqual(await targets(created, { refusal }), ["n2", undefined]);
  await assert.rejects(targets(created, { refusal: new RuntimeError("invalid", "Cannot run it") }), /run it/);
});

Deno.test("a workload is placed as usual if its node has created no standby", async () => {
  assert.deepEqual(await targets(() => Promise.resolve({ created: false })), [undefined]);
  const ofOlderAgent = new RuntimeError("failed", 'Cannot stand by on node "n2": it is not implemented');
  assert.deepEqual(await targets(() => Promise.reject(ofOlderAgent)), [undefined]);
});
