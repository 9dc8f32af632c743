import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { type Service, ServiceReleaseSchema, ServiceSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { copiesOfVolumes, withCopies } from "./copies.ts";

const volume = (wanted: number, requested = wanted) => ({ wanted, requested });

Deno.test("volumes tell the --copies of an application only if all were asked for it", () => {
  assert.equal(copiesOfVolumes([volume(2), volume(1, 2)]), 2);
  for (
    const volumes of [
      [],
      [volume(1)],
      [volume(2, 0)],
      [volume(1, 2)],
      [volume(2), volume(1, 0)],
      [volume(2), volume(3)],
    ]
  ) {
    assert.equal(copiesOfVolumes(volumes), 0, JSON.stringify(volumes));
  }
});

Deno.test("a service gets another number of copies only if that can change a volume", () => {
  /** Returns the number in the next template of a service that had `before`. */
  const next = (
    { before = 0, copies = 0, declared = 0, imageRef = "db:1", volumes }: {
      before?: number;
      copies?: number;
      declared?: number;
      imageRef?: string;
      volumes?: ReturnType<typeof volume>[];
    },
  ) => {
    const earlier = [
      create(ServiceReleaseSchema, { service: { template: { imageRef: "db:1", volumeCopies: before } } }),
    ];
    const service = create(ServiceSchema, { declaredCopies: declared, template: { imageRef } });
    return withCopies([service], { copies, earlier, volumesOf: () => volumes })[0].template.volumeCopies;
  };
  assert.equal(next({ copies: 2, volumes: [volume(1)] }), 2);
  assert.equal(next({ copies: 2, volumes: [] }), 0);
  assert.equal(next({ copies: 2 }), 2, "the image of a service that has not started may declare volumes");
  assert.equal(next({ copies: 2, volumes: [], imageRef: "db:2" }), 2);
  assert.equal(next({ copies: 2, declared: 3, volumes: [volume(1)] }), 3);
  assert.equal(next({ before: 2, volumes: [volume(2)] }), 2);
  assert.equal(next({ before: 2, copies: 1, volumes: [volume(2)] }), 1);
  assert.equal(next({ copies: 1, volumes: [volume(1)] }), 0);
});

Deno.test("--min-copies applies to services that declare none, and can be withdrawn", () => {
  const apply = (service: Service, minCopies: number, copies = 2) =>
    withCopies([service], { copies, minCopies, earlier: [], volumesOf: () => undefined })[0];
  const declaring = (volumeMinCopies: number) =>
    create(ServiceSchema, { declaredCopies: 0, template: { volumeMinCopies } });
  const flagged = apply(declaring(0), 1);
  const all = [flagged, apply(flagged, 0), apply(declaring(2), 1), apply(declaring(0), 2, 1)];
  assert.deepEqual(all.map(({ template }) => template.volumeMinCopies), [1, 0, 2, 0]);
});
