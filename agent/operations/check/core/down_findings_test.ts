import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { WorkloadStateSchema } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppStateSchema, ServiceReleaseSchema } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { impairmentOf, type NodeFacts } from "../../../cluster/core/liveness/impairment.ts";
import { observe, problemsOf, unavailableIds } from "../../../apps/core/problems.ts";
import { downFindings } from "./down_findings.ts";

type State = MessageInitShape<typeof WorkloadStateSchema>;

const RUNNING = { status: "running" as const },
  WITH_VOLUME = { mounts: [{ type: "volume" as const, source: "pg" }] };

/** Returns the findings for a workload in this state: as the only replica of a service, and as a workload of `spawn`. */
function textsOf(state: State, node: Partial<NodeFacts> = {}): string[] {
  const workload = create(WorkloadStateSchema, { id: "w1", sourceRequest: {}, ...state } as State);
  const impairment = impairmentOf(workload, { name: "n1", conditions: [], isOutdated: false, ...node });
  const instances = [{ nodeId: "1", nodeName: "n1", isSelf: true, isLive: true, workload, impairment }];
  const release = create(ServiceReleaseSchema, { service: { name: "web" }, replicaIds: ["w1"] });
  const observed = observe(instances, undefined);
  const application = create(AppStateSchema, {
    services: [{ name: "web", ready: 1 - unavailableIds(release, observed).length }],
  });
  const problems = problemsOf([release], observed);
  return downFindings([{ ...application, problems }], instances).map(({ status, text }) =>
    `${status} ${text}`
  );
}

Deno.test("check fails with the cause while a service on a live node does not serve", () => {
  const rows: [string, State, Partial<NodeFacts>?][] = [
    ["stopped with exit code 3", {
      status: "backing-off",
      exitCode: 3,
      reason: "ended: exit code 3",
      reasonCode: "exited",
    }],
    ["no such image", { status: "backing-off", exitCode: 3, reason: "no such image" }],
    ["out of memory", { status: "failed", exitReason: "out of memory" }],
    ["no memory is left", {
      status: "sleeping",
      reason: "it cannot wake: no memory is left",
      reasonCode: "cannot-wake",
    }],
    ["status 500", { ...RUNNING, health: "unhealthy", healthReason: "status 500" }],
    ["takes no writes", { ...RUNNING, stall: { reason: "it takes no writes" } }],
    ["cannot write to its disk", { ...RUNNING, sourceRequest: WITH_VOLUME }, { conditions: ["disk"] }],
    ["has not reported its current state yet", RUNNING, { isOutdated: true }],
  ];
  for (const [cause, state, node] of rows) {
    const texts = textsOf(state, node);
    assert.deepEqual(
      texts.map((text) => text.startsWith("critical") && text.endsWith(cause)),
      [true, true],
      texts.join(),
    );
  }
});

Deno.test("what is stopped, sleeps, has completed or needs no disk is no failure", () => {
  for (const status of ["running", "stopped", "sleeping", "completed"] as const) {
    assert.deepEqual(textsOf({ status }), []);
  }
  assert.deepEqual(textsOf(RUNNING, { conditions: ["disk"] }), []);
});
