/// <reference lib="deno.ns" />
import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VolumeOutcomeSchema } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { removalText } from "./removal_text.ts";

Deno.test("the message after a removal names the deleted and the kept volumes", () => {
  const volumes = [{ name: "shop_pg", deleted: true }, { name: "files", reason: "it is external" }]
    .map((volume) => create(VolumeOutcomeSchema, { ...volume, node: "n1" }));
  assert.equal(removalText("shop", []), "shop was removed");
  assert.match(
    removalText("shop", volumes),
    /Deleted volumes: shop_pg on n1\. Kept volumes: files on n1 \(it is external\)\. .*volume remove/,
  );
});
