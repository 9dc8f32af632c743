import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import {
  VmSpawnRequestSchema,
  WorkloadStateSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { ClusterMoves, type ClusterMovesOptions, type Member, type Moved } from "./cluster_moves.ts";

type State = MessageInitShape<typeof WorkloadStateSchema> | "gone" | "unreachable";

const WATCH = { nodeId: "b", minUptimeMs: 0, signal: new AbortController().signal };

async function healthFailure(...states: State[]): Promise<string | undefined> {
  using time = new FakeTime();
  return await time.run(movesWith(states).healthFailure("web", WATCH));
}

/** Returns the moves of a cluster in which the node of a moved workload publishes these states, one per poll. */
function movesWith(states: State[], others: ListedInstance[] = []): ClusterMoves {
  let state: State | undefined;
  // Each poll begins by checking whether the node is reachable.
  const unreachable = () => {
    state = states.length > 1 ? states.shift() : states[0];
    return state === "unreachable" ? ["b"] : [];
  };
  const find = () => {
    if (state === "gone") return { kind: "none" } as const;
    const isLive = state !== "unreachable";
    const workload = create(WorkloadStateSchema, state === "unreachable" ? {} : state);
    return { kind: "found", instances: [{ nodeId: "b", isLive, workload }, ...others] } as const;
  };
  return new ClusterMoves(
    fake<ClusterMovesOptions>({
      core: { find, isStopped: () => false, unreachable },
      view: { nodeName: (id: string) => id },
    }),
  );
}

Deno.test("a moved workload is healthy only after its health check has passed", async () => {
  const starting = { status: "starting" as const };
  const checked = { status: "running" as const, health: "starting" as const };
  assert.equal(await healthFailure(starting, checked, { status: "running", health: "healthy" }), undefined);
  assert.equal(await healthFailure(checked, { status: "completed", reason: "exit code 0" }), undefined);
  const unhealthy = { status: "running" as const, health: "unhealthy" as const, healthReason: "exit code 1" };
  assert.equal(await healthFailure(starting, unhealthy), "exit code 1");
  assert.equal(
    await healthFailure(checked, {
      status: "backing-off",
      reason: "ended: exit code 2",
      reasonCode: "exited",
    }),
    "ended: exit code 2",
  );
});

Deno.test("the wait for a moved workload ends if its instance or its node is lost", async () => {
  const checked = { status: "running" as const, health: "starting" as const };
  assert.equal(await healthFailure("gone", checked, "gone"), "it was stopped");
  assert.equal(await healthFailure(checked, "unreachable"), "the node is unreachable");
});

Deno.test("the watch of a moved workload outlasts a short absence of its node", async () => {
  using time = new FakeTime();
  const web = { id: "web", name: "shop/web.1", restarts: 0 } as Member;
  const moves = () => movesWith(["unreachable", "unreachable", { status: "running", health: "healthy" }]);
  assert.equal(await time.run(moves().healthFailure("web", WATCH)), undefined);
  assert.equal(await time.run(moves().groupHealthFailure([web], WATCH)), undefined);
  assert.equal(await time.run(moves().crash(web, { ...WATCH, minUptimeMs: 1_000 })), undefined);
});

Deno.test("a move with data fails if its target stays away or the workload fails over", async () => {
  using time = new FakeTime();
  const web = { id: "web", name: "shop/web.1", restarts: 0 } as Member;
  const workload = create(WorkloadStateSchema, { status: "running", generation: 1n });
  const replacement = { nodeId: "c", isLive: true, workload } as ListedInstance;
  const staysAway = () => movesWith(["unreachable"]);
  const failsOver = () => movesWith(["unreachable", { status: "running" }], [replacement]);
  const error = /Cannot finish the move to node "b": it became unreachable/;
  for (const moves of [staysAway, failsOver]) {
    await assert.rejects(time.run(moves().groupHealthFailure([web], WATCH)), error);
    await assert.rejects(time.run(moves().crash(web, { ...WATCH, minUptimeMs: 1_000 })), error);
  }
});

Deno.test("a workload of a moved group may be restarted twice before it is healthy", async () => {
  using time = new FakeTime();
  const web = { id: "web", name: "shop/web.1" } as Member;
  const after = (restarts: number) =>
    movesWith([
      { status: "backing-off", restarts: 5 },
      { status: "running", restarts: 5 + restarts, exitCode: 1 },
    ])
      .groupHealthFailure([web], WATCH);
  assert.equal(await time.run(after(2)), undefined);
  assert.equal(await time.run(after(3)), "shop/web.1: it stopped with exit code 1");
});

Deno.test("a group that moves back takes along a member that has started meanwhile", async () => {
  using time = new FakeTime();
  const started = ["db"], attempts: string[][] = [];
  const request = create(VmSpawnRequestSchema);
  const instanceOf = (id: string) => ({
    nodeId: "b",
    isLive: true,
    workload: create(WorkloadStateSchema, { id, status: "running", sourceRequest: request }),
  });
  const [core, view] = [{ list: () => started.map(instanceOf) }, { find: instanceOf }];
  const putBack = (_request: unknown, { companions = [] }: { companions?: readonly { id: string }[] }) => {
    attempts.push(companions.map(({ id }) => id));
    if (attempts.length > 1) return Promise.reject(new Error("seen enough"));
    started.push("backup");
    return Promise.reject(new RuntimeError("precondition", "backup shares its volumes and is running"));
  };
  const moves = new ClusterMoves(fake<ClusterMovesOptions>({ core, view, placer: { putBack } }));
  const [workload, ...companions] = ["db", "app", "backup"].map((id) =>
    ({ id, nodeId: "a", request }) as Moved
  );
  const moved = moves.putBack(request, { workload, companions, signal: WATCH.signal });
  await assert.rejects(time.run(moved), /seen enough/);
  assert.deepEqual(attempts, [[], ["backup"]]);
});
