import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { WorkloadStateSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ClusterMoves, type ClusterMovesParts } from "./cluster_moves.ts";

/** Returns the illness of a moved workload whose node publishes these states, one per poll. */
function illness(
  ...states: (MessageInitShape<typeof WorkloadStateSchema> | "gone" | "unreachable")[]
): Promise<string | undefined> {
  const find = () => {
    const state = states.length > 1 ? states.shift() : states[0];
    if (state === "gone") return { kind: "none" };
    const isLive = state !== "unreachable";
    const workload = create(WorkloadStateSchema, isLive ? state : {});
    return { kind: "found", copies: [{ nodeId: "b", isLive, workload }] };
  };
  const moves = new ClusterMoves({ core: { find, isStopped: () => false } } as unknown as ClusterMovesParts);
  return moves.illness("web", { nodeId: "b", minUptimeMs: 0, signal: new AbortController().signal });
}

Deno.test("a moved workload is healthy only after its health check has passed", async () => {
  const starting = { status: "starting" };
  const checked = { status: "running", health: "starting" };
  assert.equal(await illness(starting, checked, { status: "running", health: "healthy" }), undefined);
  assert.equal(await illness(checked, { status: "completed", reason: "exit code 0" }), undefined);
  const unhealthy = { status: "running", health: "unhealthy", healthReason: "exit code 1" };
  assert.equal(await illness(starting, unhealthy), "exit code 1");
  assert.equal(
    await illness(checked, { status: "backing-off", reason: "ended: exit code 2" }),
    "ended: exit code 2",
  );
});

Deno.test("the wait for a moved workload ends if its copy or its node is lost", async () => {
  const checked = { status: "running", health: "starting" };
  assert.equal(await illness("gone", checked, "gone"), "it was stopped");
  assert.equal(await illness(checked, "unreachable"), "the node is unreachable");
});
