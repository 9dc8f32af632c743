import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { AppStateSchema } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { privateUrlFindings } from "./setting_findings.ts";

Deno.test("the note about private URLs names only the services that have one", () => {
  const services = [{ name: "admin", replicas: 1, hasPrivateUrl: true }, { name: "web", replicas: 1 }];
  const [{ text }] = privateUrlFindings([create(AppStateSchema, { name: "shop", services })]);
  assert.match(text, /^the URL of admin answers only clients on a node or in a private network\. /);
});
