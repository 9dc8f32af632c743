import assert from "node:assert/strict";
import { seededRandom } from "../../../gossip/random.ts";
import { Rank, type WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { DuplicateWatch, type Instance, InstanceIndex } from "./instances.ts";
import { DUPLICATE_HOLD_MS, END_AGAIN_MS } from "./limits.ts";
import { workload } from "./testing.ts";

const instance = (nodeId: string, generation: bigint, status: WorkloadState["status"] = "running") => {
  return { nodeId, state: workload("w", { generation, status }) };
};

/**
 * Asserts that instances are ranked in this order, regardless of the order of the input. `ranks` are those
 * of the nodes; MAJORITY by default.
 */
function assertRanked(ordered: readonly Instance[], ranks: { [nodeId: string]: Rank } = {}): void {
  const index = new InstanceIndex({
    isLive: () => true,
    isStopped: () => false,
    isCurrent: () => true,
    refresh() {},
    rank: (nodeId) => ranks[nodeId] ?? Rank.MAJORITY,
  });
  const random = seededRandom(1);
  for (let i = 0; i < 50; i++) {
    assert.deepEqual(index.ranked(ordered.toSorted(() => random.float() - 0.5)), ordered);
  }
}

Deno.test("rule 3c: instances rank by generation, then running ones, then the lowest node id", () => {
  assertRanked([
    instance("z", 3n, "backing-off"),
    instance("b", 2n),
    instance("c", 2n),
    instance("a", 2n, "starting"),
    instance("a", 1n),
  ]);
});

Deno.test("rule 3c: an instance that ran or was started with a majority beats all others", () => {
  const { MAJORITY, MINORITY, RESUMED } = Rank;
  const rank = (nodeId: string, generation: bigint, rank: Rank): Instance => {
    return { nodeId, state: workload("w", { generation, rank }) };
  };
  const ordered = [
    rank("cut-off", 3n, MAJORITY), // started after the node had regained the majority
    instance("whole", 1n),
    instance("cut-off", 5n),
    rank("cut-off", 9n, MINORITY),
    rank("rebooted", 10n, RESUMED),
  ];
  assertRanked(ordered, { "cut-off": MINORITY });
});

Deno.test("instances are live if their node is reachable and they are not being stopped", () => {
  const live = new Set(["a", "b", "c"]);
  let isStopped = false;
  const index = new InstanceIndex({
    isLive: (nodeId) => live.has(nodeId),
    isStopped: () => isStopped,
    isCurrent: () => true,
    refresh() {},
    rank: () => Rank.MAJORITY,
  });
  for (
    const { nodeId, state } of [
      instance("a", 1n),
      instance("b", 2n),
      instance("c", 3n, "stopping"),
      instance("d", 4n),
    ]
  ) {
    index.set("w", nodeId, state);
  }
  assert.deepEqual(index.live("w").map(({ nodeId }) => nodeId), ["b", "a"]);
  assert.equal(index.of("w").length, 4);
  live.delete("b");
  assert.deepEqual(index.live("w").map(({ nodeId }) => nodeId), ["a"]);
  isStopped = true;
  assert.deepEqual([[...index.ids()], index.live("w")], [["w"], []]);
  assert.deepEqual(index.of("w").map(({ nodeId }) => nodeId), ["c"], "it is being stopped");
  assert.deepEqual(index.forbidden("w").map(({ nodeId }) => nodeId), ["a"]);
  for (const nodeId of ["a", "b", "c", "d", "e"]) index.set("w", nodeId, undefined);
  assert.deepEqual([index.size, index.of("w"), index.live("w")], [0, [], []]);
});

function watched() {
  const index = new InstanceIndex({
    isLive: () => true,
    isStopped: () => false,
    isCurrent: () => true,
    refresh() {},
    rank: () => Rank.MAJORITY,
  });
  const watch = new DuplicateWatch({ selfId: "self", instances: index });
  const set = (
    nodeId: string,
    generation: bigint,
    nowMs: number,
    status: WorkloadState["status"] = "running",
  ) => {
    index.set("w", nodeId, workload("w", { generation, status }));
    watch.check("w", nowMs);
  };
  return { index, watch, set };
}

Deno.test("the loser ends when the winner has completed, not when it has failed", () => {
  const { watch, set } = watched();
  set("self", 1n, 0);
  set("other", 2n, 0, "failed");
  assert.equal(watch.nextMs(), Infinity);
  set("other", 2n, 0, "completed");
  assert.deepEqual(watch.due(DUPLICATE_HOLD_MS).map(({ winner }) => winner), ["other"]);
});

Deno.test("the losing instance ends only after the winner has been running for a while", () => {
  const { watch, set } = watched();
  set("self", 1n, 0);
  set("other", 2n, 0, "starting");
  assert.equal(watch.nextMs(), Infinity);
  set("other", 2n, 1_000);
  assert.deepEqual(watch.due(1_000 + DUPLICATE_HOLD_MS - 1), []);
  assert.deepEqual(watch.due(1_000 + DUPLICATE_HOLD_MS).map(({ winner }) => winner), ["other"]);
  assert.deepEqual(watch.due(1_001 + DUPLICATE_HOLD_MS), []);
  assert.deepEqual(watch.due(1_000 + DUPLICATE_HOLD_MS + END_AGAIN_MS).length, 1);
});

Deno.test("a change of the winner restarts the wait", () => {
  const { index, watch, set } = watched();
  set("self", 1n, 0);
  set("other", 2n, 0);
  set("other", 2n, 2_000, "backing-off");
  assert.deepEqual(watch.due(10_000), []);
  set("other", 2n, 10_000);
  set("third", 3n, 12_000);
  assert.deepEqual(watch.due(14_000), []);
  assert.deepEqual(watch.due(15_000).map(({ winner }) => winner), ["third"]);
  index.set("w", "third", undefined);
  index.set("w", "other", undefined);
  watch.check("w", 16_000);
  assert.equal(watch.size, 0);
});

Deno.test("rule 3c: of two equal instances exactly one node ends its own", () => {
  const ends = ["a", "b"].map((selfId) => {
    const index = new InstanceIndex({
      isLive: () => true,
      isStopped: () => false,
      isCurrent: () => true,
      refresh() {},
      rank: () => Rank.MAJORITY,
    });
    const watch = new DuplicateWatch({ selfId, instances: index });
    for (const nodeId of ["a", "b"]) index.set("w", nodeId, workload("w"));
    watch.check("w", 0);
    return watch.due(DUPLICATE_HOLD_MS).length;
  });
  assert.deepEqual(ends, [0, 1]);
});
