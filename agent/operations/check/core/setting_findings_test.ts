import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { AppStateSchema } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { fake } from "../../../../tests/support/fake.ts";
import { TAG } from "../../../cluster/core/tags.ts";
import { privateUrlFindings } from "./setting_findings.ts";
import type { NodeInfo } from "./snapshot.ts";

Deno.test("the note about private URLs names the nodes that still serve them to everybody", () => {
  const services = [{ name: "admin", replicas: 1, hasPrivateUrl: true }, { name: "web", replicas: 1 }];
  const nodes = new Map(["1", "2"].map((level) => {
    const tags = { [TAG.protocol]: "1", [TAG.featureLevel]: level };
    return [level, fake<NodeInfo>({ name: `n${level}`, life: "live", tags })];
  }));
  const [{ text }] = privateUrlFindings([create(AppStateSchema, { name: "shop", services })], { nodes });
  assert.match(text, /^the URL of admin answers only .*, except through n1 until/);
});
