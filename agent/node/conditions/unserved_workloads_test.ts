import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ServiceGroups } from "../../spec/service_groups.ts";
import type { Workload, WorkloadEviction } from "../../workloads/workload.ts";
import { UnservedWorkloads } from "./unserved_workloads.ts";

/** Reports whether a node with a bad disk gives up a running workload without volumes. */
async function isEvicted({ isReadOnly, status }: { isReadOnly: boolean; status?: string }): Promise<boolean> {
  let givenUp: WorkloadEviction | undefined;
  const workload = {
    id: "web",
    phase: "running",
    health: status && { status },
    spec: { mounts: [], health: {}, security: { isReadOnly } },
    record: { request: create(VmSpawnRequestSchema) },
    setEvicted: (value?: WorkloadEviction) => givenUp = value,
  } as unknown as Workload;
  await new UnservedWorkloads({
    manager: { list: () => [workload], isMirrored: () => false },
    processes: { hasEnded: () => Promise.resolve(false), kill: () => assert.fail("it is killed") },
    apps: {} as ServiceGroups,
  }).review({ conditions: ["disk"], failedVolumes: [], outdatedVolumes: [] });
  return givenUp !== undefined;
}

Deno.test("a workload stays on a bad disk only if it writes no files, and shows that it serves", async () => {
  assert(!await isEvicted({ isReadOnly: true, status: "healthy" }));
  assert(await isEvicted({ isReadOnly: true, status: "unhealthy" }));
  assert(await isEvicted({ isReadOnly: true }));
  assert(await isEvicted({ isReadOnly: false, status: "healthy" }));
});
