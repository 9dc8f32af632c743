import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import {
  type WorkloadState,
  WorkloadStateSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { type DependencySchema, ServiceReleaseSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { MIN_UPTIME_MS } from "../../spec/limits.ts";
import { OPTIONAL_HEALTH_MS, READY_MS } from "./limits.ts";
import { restartSteps, RestartWatch } from "./restart_plan.ts";

function instance(state: MessageInitShape<typeof WorkloadStateSchema> = {}): ListedInstance {
  const workload = create(WorkloadStateSchema, { status: "running", generation: 2n, ...state });
  return { workload, isLive: true, nodeName: "n1" } as ListedInstance;
}

/** Returns a service with one replica for each of these statuses. */
function service(
  name: string,
  statuses: WorkloadState["status"][],
  ...dependsOn: MessageInitShape<typeof DependencySchema>[]
) {
  const instances = statuses.map((status, at) => [`${name}.${at + 1}`, instance({ status })] as const);
  const replicaIds = instances.map(([id]) => id);
  return {
    instances,
    release: create(ServiceReleaseSchema, { service: { name, dependsOn, template: {} }, replicaIds }),
  };
}

function plan(
  all: ReturnType<typeof service>[],
  { services = [] as string[], set = [] as string[] } = {},
): string {
  return restartSteps(all.map(({ release }) => release), {
    services,
    instances: new Map(all.flatMap(({ instances }) => instances)),
    completedIds: [],
    otherMembers: ({ id }) => set.filter((other) => other !== id),
  }).map((step) => `${step.kind} ${step.kind === "rerun" ? step.ids : step.replica.id}`).join(", ");
}

Deno.test("a restart follows depends_on, and takes dependents along only with restart", () => {
  const all = [
    service("web", ["running", "running"], { service: "job" }, { service: "db", restart: true }),
    service("job", ["completed"], { service: "db" }),
    service("db", ["running"]),
  ];
  assert.equal(plan(all), "restart db.1, rerun job.1, restart web.1, restart web.2");
  assert.equal(plan(all, { services: ["db"] }), "restart db.1, restart web.1, restart web.2");
  assert.equal(plan(all, { services: ["web"] }), "restart web.1, restart web.2");
});

Deno.test("members that are down start together, and are ready before another one stops", () => {
  const all = [
    service("a", ["running"]),
    service("b", ["stopped"]),
    service("c", ["backing-off"], { service: "b" }),
  ];
  assert.equal(
    plan(all, { set: ["a.1", "b.1", "c.1"] }),
    "begin b.1, begin c.1, wait b.1, wait c.1, restart a.1",
  );
});

Deno.test("a service that is down delays only those that need it healthy", () => {
  const all = [
    service("a", ["stopped"]),
    service("b", ["running"]),
    service("c", ["running"], { service: "a", condition: "healthy" }),
  ];
  assert.equal(plan(all), "begin a.1, restart b.1, wait a.1, restart c.1");
});

Deno.test("a restarted replica without a health check takes over once one run has lasted", () => {
  const watch = new RestartWatch({ generation: 1n, takesOver: true, beganMs: 0 });
  assert.equal(watch.observe(instance(), 0), undefined);
  assert.equal(watch.observe(instance({ generation: 3n }), MIN_UPTIME_MS), undefined);
  assert.deepEqual(watch.observe(instance({ generation: 3n }), 2 * MIN_UPTIME_MS), {});
});

Deno.test("a restart ends at a replica that is unhealthy, crashes, is lost or takes too long", () => {
  const watch = new RestartWatch({ generation: 1n, beganMs: 0 });
  const problem = (seen: ListedInstance, nowMs = 0) => watch.observe(seen, nowMs)?.problem ?? "";
  assert.equal(
    watch.observe(instance({ generation: 1n, health: "healthy" }), 0),
    undefined,
    "the run before",
  );
  assert.equal(problem(instance({ status: "backing-off", restarts: 7 })), "");
  assert.match(problem(instance({ status: "backing-off", restarts: 9, exitCode: 3 })), /exit code 3/);
  assert.match(problem(instance({ health: "unhealthy" })), /unhealthy/);
  assert.match(problem({ ...instance(), isLive: false }), /"n1" is unreachable/);
  assert.match(problem(instance({ health: "starting" }), READY_MS), /not ready after 5 minutes/);
  const unchecked = instance({ health: "starting", sourceRequest: { replica: { healthIsOptional: true } } });
  assert.equal(watch.observe(unchecked, OPTIONAL_HEALTH_MS), undefined);
  assert.deepEqual(watch.observe(unchecked, READY_MS), {});
});
