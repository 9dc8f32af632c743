import assert from "node:assert/strict";
import type { Stall } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { fake } from "../../../../tests/support/fake.ts";
import type { MirrorContext } from "../context.ts";
import { STALLED_MS, StallWatch } from "./stall_watch.ts";
import type { VolumeMount } from "../volume_mount.ts";

/** Returns the stall that a new agent gives to a workload at its first look, before it has opened the mount. */
async function firstStall(unansweredMs: number): Promise<Stall | undefined> {
  let stall: Stall | undefined;
  const workload = { phase: "running" as const, stall, setStall: (given?: Stall) => void (stall = given) };
  using watch = new StallWatch(
    fake<MirrorContext>({ manager: { usersOf: () => [workload] } }),
    fake<VolumeMount>({
      name: "data",
      isOpen: false,
      value: { copyId: "a", mirroring: { copies: [{ id: "a" }] } },
      copy: { primary: { unansweredMs: () => Promise.resolve(unansweredMs) } },
    }),
  );
  await watch.look();
  return stall;
}

Deno.test("a new agent reports at once a stall that began before its start", async () => {
  assert.equal((await firstStall(2 * STALLED_MS))?.waitedMs, 2 * STALLED_MS);
  assert.equal(await firstStall(1_000), undefined);
  assert.equal(await firstStall(Infinity), undefined);
});
