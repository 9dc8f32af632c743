import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppFoldersSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { builtImage } from "../../storage/images/built_images.ts";
import { checkProjectImages } from "./project_images.ts";

Deno.test("the role operate gives a service only those builds of a project that are its own", () => {
  const folders = new Map([
    ["shop", create(AppFoldersSchema, { home: { node: "n1", folder: "/srv/shop" } })],
    ["blog", create(AppFoldersSchema)],
  ]);
  const check = (imageRef: string, { before = "worker:1" } = {}): void =>
    checkProjectImages(create(VmSpawnRequestSchema, { imageRef }), {
      store: { directories: { all: () => folders } },
      client: { name: "ci", role: "operate" },
      service: {
        application: "shop",
        name: "worker",
        before: create(VmSpawnRequestSchema, { imageRef: before }),
      },
    });
  const web = builtImage("shop", "web");
  check(builtImage("shop", "worker"));
  check(builtImage("blog", "web"));
  check(`${web}@sha256:${"0".repeat(64)}`, { before: web });
  assert.throws(() => check(web), { code: "denied" });
});
