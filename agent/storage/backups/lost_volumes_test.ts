import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import {
  VmSpawnRequestSchema,
  WorkloadStateSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import { firstValue } from "../volumes/core/epochs.ts";
import type { Restore } from "../volumes/restores.ts";
import { LostVolumes, type LostVolumesOptions } from "./lost_volumes.ts";

Deno.test("a late member of a group does not take its volumes from the node that has continued it", async () => {
  const volume = { id: "1", name: "pg", createdAtMs: 1, holder: "n2", holderName: "n2", copyId: "c" };
  const register = { ...firstValue(volume, []), leaseMs: 25_000 };
  const state = create(WorkloadStateSchema, {
    status: "running",
    sourceRequest: { mounts: [{ type: "volume", source: "pg" }], backup: { restoreAfterSeconds: 600 } },
  });
  const listed = [{ nodeId: "n1", workload: state }, { nodeId: "n2", workload: state }];
  let failovers = 0;
  const lostVolumes = new LostVolumes(fake<LostVolumesOptions>({
    nodeId: "n3",
    restorer: { newestRestorePoint: () => Promise.resolve(1), open: () => Promise.resolve({}) },
    restores: { failOver: () => Promise.resolve(failovers++) },
    registers: {
      records: { registers: () => [register] },
      read: () => Promise.resolve({ value: register, isCurrent: true }),
    },
    core: { nodes: () => [{ id: "n1", life: "failed" }, { id: "n2", life: "left" }], list: () => listed },
    view: { nodeName: (id: string) => id },
  }));
  const restoreFrom = (lostNodeId: string) => lostVolumes.restore(state.sourceRequest!, { lostNodeId });

  await assert.rejects(restoreFrom("n1"), /"pg": the services that share it have moved to node "n2"/);
  assert.equal(failovers, 0);
  await restoreFrom("n2");
  // Now n2 has failed before any workload started there.
  listed.pop();
  await restoreFrom("n1");
  assert.equal(failovers, 2);
});

Deno.test("a replica that has not started yet gets the volumes that its image has declared", async () => {
  const volume = { id: "1", name: "slot", createdAtMs: 1, holder: "n1", holderName: "n1", copyId: "c" };
  const register = { ...firstValue(volume, []), leaseMs: 25_000 };
  const restored: Restore[] = [];
  const lostVolumes = new LostVolumes(fake<LostVolumesOptions>({
    nodeId: "n2",
    restorer: { newestRestorePoint: () => Promise.resolve(1), open: () => Promise.resolve({}) },
    restores: { failOver: (all: Restore[]) => Promise.resolve(restored.push(...all)) },
    registers: {
      records: { registers: () => [register], holders: () => [], declaredBy: () => ["slot"] },
      read: () => Promise.resolve({ value: register, isCurrent: true }),
    },
    apps: { groupOf: () => ({ volumes: [], slotIds: [] }) },
    core: { nodes: () => [], list: () => [] },
  }));
  await lostVolumes.restore(create(VmSpawnRequestSchema, { replica: {} }), { lostNodeId: "n1" });
  assert.deepEqual(restored, [{ register }]);
});
