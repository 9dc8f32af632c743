import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ServiceGroups } from "../../spec/service_groups.ts";
import type { GivenUp, Workload } from "../../workloads/workload.ts";
import { UnservedWorkloads } from "./unserved_workloads.ts";

/** Reports whether a node with a bad disk gives up a running workload without volumes. */
async function isGivenUp({ isReadOnly, status }: { isReadOnly: boolean; status?: string }): Promise<boolean> {
  let givenUp: GivenUp | undefined;
  const workload = {
    id: "web",
    phase: "running",
    health: status && { status },
    spec: { mounts: [], health: {}, security: { isReadOnly } },
    record: { request: create(VmSpawnRequestSchema) },
    setGivenUp: (value?: GivenUp) => givenUp = value,
  } as unknown as Workload;
  await new UnservedWorkloads({
    manager: { list: () => [workload], isMirrored: () => false },
    processes: { hasEnded: () => Promise.resolve(false), kill: () => assert.fail("it is killed") },
    apps: {} as ServiceGroups,
  }).review({ conditions: ["disk"], failedVolumes: [], outdatedVolumes: [] });
  return givenUp !== undefined;
}

Deno.test("a workload stays on a bad disk only if it writes no files, and shows that it serves", async () => {
  assert(!await isGivenUp({ isReadOnly: true, status: "healthy" }));
  assert(await isGivenUp({ isReadOnly: true, status: "unhealthy" }));
  assert(await isGivenUp({ isReadOnly: true }));
  assert(await isGivenUp({ isReadOnly: false, status: "healthy" }));
});
