import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import type { FailedStart } from "../../storage/volumes/core/register.ts";
import { StartFailures } from "../../workloads/start_failures.ts";
import type { Workload } from "../../workloads/workload.ts";
import { FailedStarts, type FailedStartsOptions } from "./failed_starts.ts";

const NODES = ["n1", "n2", "n3"];

/** Lets n1 fail to start a replica of revision 1 while revision 2 serves. Returns the targets of its moves in five minutes, which all refuse. */
async function targetsOf(phase: Workload["phase"], failedStart?: FailedStart): Promise<string[]> {
  using time = new FakeTime();
  const request = create(VmSpawnRequestSchema, { replica: { application: "shop", revision: "1" } });
  const copies = NODES.map((nodeId) => ({ nodeId, isInSync: true }));
  const volume = { id: "v", name: "data", holder: "n1", mirroring: { copies, failedStart } };
  const startFailures = new StartFailures(), targets: string[] = [];
  startFailures.add("db", { request, error: new Error("no cgroup") });
  await using failedStarts = new FailedStarts(fake<FailedStartsOptions>({
    nodeId: "n1",
    core: {
      nodes: () =>
        NODES.map((id) => ({
          id,
          name: id,
          life: "live",
          kind: "hypercore",
          member: { status: "alive", tags: {} },
        })),
      list: () => [],
      isStopped: () => false,
    },
    apps: { shouldServe: () => true, rollout: () => ({ value: { serving: "2" } }) },
    manager: { startFailures, usersOf: () => [{ id: "db", phase }] },
    groups: { ofWorkload: () => [volume] },
    registers: { records: { get: () => volume, registers: () => [] }, change: () => Promise.resolve({}) },
    eligibility: { ofGroup: () => Promise.resolve({}) },
    mover: {
      move(_, { to }) {
        targets.push(to!);
        throw new Error("the port is taken");
      },
    },
    pendingMoves: { set() {} },
    note() {},
    log: { warn() {} },
  }));
  failedStarts.start();
  await time.tick(300_000);
  return targets;
}

Deno.test("a mirror that refuses a move lets the next one try, and is asked ever more rarely", async () => {
  const targets = await targetsOf("backing-off");
  assert.deepEqual(targets.slice(0, 2), ["n2", "n3"]);
  assert(targets.length <= 10, targets.join());
});

Deno.test("volumes do not return to a node that has failed with another service of their group", async () => {
  assert.deepEqual(await targetsOf("backing-off", { revision: "2", nodeIds: ["n2", "n3"] }), []);
});

Deno.test("a workload that serves is not passed on for an earlier refusal", async () => {
  for (const phase of ["running", "sleeping"] as const) assert.deepEqual(await targetsOf(phase), []);
});
