import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { slotVolumeName } from "../../../runtime/volumes/generated_names.ts";
import { nameWithTime } from "../../../runtime/volumes/names.ts";
import { fake } from "../../../tests/support/fake.ts";
import { isOfGroup } from "../../spec/service_groups.ts";
import { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import { VolumeNodes, type VolumeNodesOptions } from "./volume_nodes.ts";

const SLOT = "shop.db/1";
const DATA = slotVolumeName(SLOT, "/data");
const ASIDE = nameWithTime(DATA, 0);

Deno.test("a copy of an image's volume that was set aside does not tie its replica to a node", () => {
  const all = [{ name: DATA, nodeId: "n2" }, { name: ASIDE, nodeId: "n1" }];
  const volumes = new VolumeNodes(fake<VolumeNodesOptions>({
    volumeRecords: {
      declaredBy: VolumeRecords.prototype.declaredBy,
      holders: (name?: string) => all.filter((each) => each.name === (name ?? each.name)),
    },
    view: { nodeName: (id: string) => id },
  }));
  const request = create(VmSpawnRequestSchema, { replica: { slotId: SLOT } });
  const [n1, n2] = ["n1", "n2"].map((id) => ({ id, name: id }));
  assert.deepEqual(volumes.withData(request, [n1, n2]), [n2]);
});

Deno.test("a copy that was set aside is not of its group, whose failover would need a mirror of it", () => {
  const group = { services: [], volumes: ["pg"], slotIds: [SLOT] };
  const names = [DATA, ASIDE, "pg", nameWithTime("pg", 0)];
  assert.deepEqual(names.filter((name) => isOfGroup(name, group)), [DATA, "pg"]);
});

Deno.test("a service chooses between two volumes of one name by a constraint, as advised", () => {
  const nodes = ["n1", "n2"].map((id) => ({ id, name: id, nodeId: id }));
  const volumes = new VolumeNodes(fake<VolumeNodesOptions>({
    volumeRecords: { declaredBy: () => [], holders: () => nodes },
    view: { nodeName: (id: string) => id },
  }));
  const request = create(VmSpawnRequestSchema, { replica: {}, mounts: [{ type: "volume", source: "pg" }] });
  assert.throws(() => volumes.withData(request, nodes), /without the placement constraint/);
  assert.deepEqual(volumes.withData({ ...request, constraints: ["node.name=n2"] }, nodes), [nodes[1]]);
});

Deno.test("a move prefers a copy in sync, then the oldest one that is behind, to a new one", () => {
  const copies = ["holder", "returned", "synced", "begun"].map((nodeId) => ({
    id: nodeId,
    nodeId,
    isInSync: ["holder", "synced"].includes(nodeId),
  }));
  const volumes = new VolumeNodes(
    fake<VolumeNodesOptions>({
      volumeRecords: { registers: () => [{ copyId: "holder", mirroring: { copies } }] },
    }),
  );
  const request = create(VmSpawnRequestSchema, { mounts: [{ type: "volume", source: "pg" }] });
  const tiers = volumes.withCopies(request, ["empty", "begun", "returned", "synced"].map((id) => ({ id })));
  assert.deepEqual(tiers, [[{ id: "synced" }], [{ id: "returned" }], [{ id: "begun" }]]);
});
