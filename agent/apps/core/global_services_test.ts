import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { WorkloadStateSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  AppRevisionSchema,
  AppRolloutSchema,
  ServiceSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { AppMemory } from "./app_memory.ts";
import { type LiveNode, nodesFor } from "./global_services.ts";
import { APART_MS, UNREACHABLE_MS } from "./limits.ts";
import { nextSteps } from "./next_steps.ts";
import { releasesOf } from "./releases.ts";

const AGENT = create(ServiceSchema, {
  name: "agent",
  isGlobal: true,
  template: { constraints: ["node.name!=n9"] },
});

function liveNodes(...ids: string[]): LiveNode[] {
  return ids.map((id) => ({ id, name: id, tags: {}, cordoned: false }));
}

/** Returns a function with the steps at a time for services whose two replicas, r1 and r2, run on n1 and n2. */
function stepsOf(services: MessageInitShape<typeof ServiceSchema>[], live: string[]) {
  let count = 0;
  const target = create(AppRevisionSchema, {
    services: releasesOf(services.map((each) => create(ServiceSchema, each)), {
      bases: [],
      isUsable: () => true,
      newId: () => `r${++count}`,
      liveNodes: liveNodes("n1", "n2"),
    }),
  });
  const memory = new AppMemory(), isLive = (id: string) => live.includes(id);
  const instances = new Map([["r1", "n1"], ["r2", "n2"]].map(([id, nodeId]) => {
    const workload = create(WorkloadStateSchema, { id, status: "running" });
    return [id, { nodeId, nodeName: nodeId, isSelf: false, isLive: isLive(nodeId), workload }];
  }));
  return (nowMs: number) =>
    nextSteps({
      nowMs,
      application: "watch",
      revision: "1-a",
      target,
      serving: target,
      rollout: create(AppRolloutSchema, { phase: "done" }),
      instances,
      memory,
      isLive,
      liveNodes: () => liveNodes(...live),
      isStopped: () => false,
      isKnown: () => true,
      isCordoned: () => false,
      primariesOf: () => [],
      absentPrimary: () => undefined,
      absentNodes: () => [],
      declaredBy: () => [],
      shortage: () => undefined,
    });
}

Deno.test("the nodes of a global service keep their slots while others come and go", () => {
  const before = nodesFor(AGENT, { live: liveNodes("n2", "n1", "n9"), before: [], keeps: () => false });
  const after = nodesFor(AGENT, { live: liveNodes("n0", "n2"), before, keeps: () => false });
  assert.deepEqual(after.map(({ id, slot }) => [id, slot]), [["n2", 2], ["n0", 3]]);
});

Deno.test("a global service follows a join at once, and an outage after a minute", () => {
  assert.deepEqual(stepsOf([AGENT], ["n1", "n2", "n9"])(1), []);
  assert.deepEqual(stepsOf([AGENT], ["n1", "n2", "n3"])(1), [{ kind: "follow", ids: [] }]);
  assert.deepEqual([1, UNREACHABLE_MS, UNREACHABLE_MS + 1].map(stepsOf([AGENT], ["n1"])), [
    [],
    [],
    [{
      kind: "follow",
      ids: ["r2"],
    }],
  ]);
});

Deno.test("a network's owner is replaced if it stays apart from a replica that joins it", () => {
  const steps = stepsOf(
    [{ name: "vpn", template: {} }, { name: "app", template: { networkMode: "service:vpn" } }],
    ["n1", "n2"],
  );
  assert.deepEqual([1, APART_MS, APART_MS + 1].map(steps), [[], [], [{ kind: "replace", ids: ["r1"] }]]);
});
