import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { GOSSIP_MARGIN_MS } from "./core/eviction.ts";
import { Evictions, type EvictionsOptions, MAX_ASKED_NODES } from "./eviction.ts";

const { signal } = new AbortController();

Deno.test("only nodes beyond the limit get a fixed time to learn a route", async () => {
  using time = new FakeTime();
  const outcome = async (length: number, answer: () => Promise<object>) => {
    let calls = 0;
    const nodes = Array.from(
      { length },
      (_, i) => ({ id: `n${i}`, name: "", life: "live", kind: "hypercore" } as const),
    );
    const evictions = new Evictions(fake<EvictionsOptions>({
      nodeId: "self",
      core: { nodes: () => nodes },
      network: { peer: () => ({ syncRoutes: () => (calls++, answer()) }) },
      log: silentLog,
    }));
    const startMs = performance.now();
    await time.run(evictions.awaitRoutes("n0", signal));
    return [calls, Math.round(performance.now() - startMs) >= GOSSIP_MARGIN_MS];
  };
  assert.deepEqual(await outcome(3, () => Promise.resolve({})), [3, false]);
  assert.deepEqual(await outcome(MAX_ASKED_NODES + 1, () => Promise.resolve({})), [MAX_ASKED_NODES, true]);
});

Deno.test("an instance ends in favor of one on another node only if that node answers", async () => {
  using time = new FakeTime();
  let answers = false, stops = 0;
  const record = { request: create(VmSpawnRequestSchema), generation: 1, createdAtMs: 0, startedAtMs: 0 };
  const workload = { id: "web", phase: "running", record } as const;
  const instances = [{
    nodeId: "n2",
    isLive: true,
    workload: { status: "running" as const, health: "" as const },
  }];
  const evictions = new Evictions(fake<EvictionsOptions>({
    core: {
      nodes: () => [],
      isStopped: () => false,
      unreachable: () => [],
      find: () => ({ kind: "found", instances }),
    },
    manager: { find: () => workload, stop: () => Promise.resolve(void stops++) },
    network: {
      peer: () => ({
        checkInstance: () =>
          answers ? Promise.resolve({ presence: "serving" }) : Promise.reject(new Error("no answer")),
      }),
    },
    signal,
    log: silentLog,
  }));
  const evict = () => time.run(evictions.evict({ id: "web", generation: 2n, remainingNodeId: "n2" }));
  await assert.rejects(evict(), /does not respond/);
  assert.deepEqual([stops, evictions.presenceOf("web")], [0, "serving"]);
  answers = true;
  assert.deepEqual([await evict(), stops], [true, 1]);
});
