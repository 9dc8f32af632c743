import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { ServiceSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { releasesOf } from "./releases.ts";

Deno.test("a service keeps its replicas and image version until its image changes", () => {
  const service = (imageRef: string, imageDigest = "") =>
    create(ServiceSchema, { name: "web", template: { imageRef, imageDigest } });
  let ids = 0;
  const options = { isUsable: () => true, newId: () => `id${++ids}` };
  const services = releasesOf([service("shop:1", "sha256:1")], { ...options, bases: [] });
  for (
    const [next, id, digest] of [
      [service("shop:1"), "id1", "sha256:1"],
      [service("shop:2"), "id2", ""],
      [service("shop:1", "sha256:2"), "id3", "sha256:2"],
    ] as const
  ) {
    const [release] = releasesOf([next], { ...options, bases: [{ services }] });
    assert.deepEqual([release.replicaIds, release.service.template.imageDigest], [[id], digest]);
  }
});

Deno.test("a restart of a service also restarts those that depend on it with restart", () => {
  const template = { imageRef: "shop:1" };
  const dependsOn = [{ service: "db", condition: "healthy" as const, restart: true }];
  const services = [{ name: "db", template }, { name: "web", template, dependsOn }].map((service) =>
    create(ServiceSchema, service)
  );
  let ids = 0;
  const options = { isUsable: () => true, newId: () => `id${++ids}` };
  const before = releasesOf(services, { ...options, bases: [] });
  const isRenewed = (name: string) => name === "db";
  const after = releasesOf(services, { ...options, bases: [{ services: before }], isRenewed });
  assert.deepEqual(after.flatMap(({ replicaIds }) => replicaIds), ["id3", "id4"]);
});
