import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { AppRevisionSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { slotId, slotVolumeName } from "../../../runtime/volumes/generated_names.ts";
import { nameWithTime } from "../../../runtime/volumes/names.ts";
import { fake } from "../../../tests/support/fake.ts";
import { AppVolumes, type AppVolumesOptions } from "./app_volumes.ts";

Deno.test("copies that were set aside are neither removed nor backed up with their application", () => {
  const declared = slotVolumeName(slotId({ application: "shop", service: "db", slot: 1 }), "/data");
  const own = ["shop.db..cache", "shop_pg", declared];
  const mounts = own.slice(0, 2).map((source) => ({ type: "volume" as const, source }));
  const revision = create(AppRevisionSchema, {
    services: [{ service: { name: "db", template: { mounts } }, replicaIds: ["a"] }],
  });
  const primaries = own.flatMap((name) => [name, nameWithTime(name, 0)]).map((name) => ({ id: name, name }));
  const volumes = new AppVolumes(fake<AppVolumesOptions>({
    store: {
      record: () => ({ revision: "r" }),
      rollout() {},
      revisions: { get: () => revision, list: () => [{ value: revision }] },
      releases: () => revision.services,
      owner() {},
    },
    volumeRecords: {
      holders: () => primaries,
      homes: { all: () => [], ofVolumes() {} },
    },
    view: { withVolume() {} },
  }));

  const all = volumes.of("shop")();
  assert.equal(all.length, primaries.length);
  assert.deepEqual(all.filter(({ keptFor }) => keptFor === undefined).map(({ name }) => name), own);
  assert.deepEqual(volumes.used("shop").map(({ name }) => name), own.toSorted());
});
