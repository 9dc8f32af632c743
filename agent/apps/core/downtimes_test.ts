import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import {
  type WorkloadState,
  WorkloadStateSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ServiceReleaseSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { BRIEF_UPDATE_MS, Downtimes } from "./downtimes.ts";
import { observe } from "./problems.ts";

const services = [create(ServiceReleaseSchema, { service: { name: "db" }, replicaIds: ["old"] })];

/** Returns a function that shows one agent the only replica of a service, and returns the problems. */
function watch(suspendedIds: string[] = [], stoppedForUpdate: string[] = []) {
  const downtimes = new Downtimes();
  return (nowMs: number, state: { id: string; status: WorkloadState["status"] }) => {
    const workload = create(WorkloadStateSchema, { ...state, sourceRequest: { replica: { service: "db" } } });
    const instance = { nodeId: "1", nodeName: "n1", isSelf: true, isLive: true, workload };
    const observed = { ...observe([instance], undefined), suspendedIds };
    return downtimes.observe("shop", { services, observed, stoppedForUpdate, nowMs }).map(({ text }) => text);
  };
}

Deno.test("an update is an outage only while it leaves a service down for long", () => {
  const see = watch(), starting = { id: "new", status: "starting" as const };
  see(0, { id: "old", status: "running" });
  assert.deepEqual(see(60_000, { id: "old", status: "stopping" }), []);
  assert.deepEqual(see(60_000 + BRIEF_UPDATE_MS - 1, starting), []);
  assert.deepEqual(see(60_000 + BRIEF_UPDATE_MS, starting), [
    `"db" is down during a rollout: it is starting`,
  ]);
  assert.deepEqual(see(90_000, { id: "new", status: "running" }), []);
});

Deno.test("a new agent reports an interruption at once, unless the service was stopped", () => {
  assert.equal(watch()(0, { id: "new", status: "starting" }).length, 1);
  assert.deepEqual(watch(["old"])(0, { id: "old", status: "stopped" }), []);
});

Deno.test("a service that was stopped for the copies of an update counts as down", () => {
  assert.deepEqual(watch(["old"], ["db"])(0, { id: "old", status: "stopped" }), [
    `"db" is down during a rollout: it is stopped`,
  ]);
});
