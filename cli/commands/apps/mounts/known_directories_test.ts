import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { ApplicationSchema, GetFoldersResponseSchema } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { fake } from "../../../../tests/support/fake.ts";
import type { ComposeApplication } from "../../../compose/types.ts";
import { dropUnsupportedFields } from "./known_directories.ts";

const missing = ["the variable TAG of the shell"];
const whole = () =>
  create(ApplicationSchema, {
    services: [{ name: "web", startFirst: true, template: { discardsOutput: true } }],
    project: { missing, isMissingInside: { [missing[0]]: false } },
  });

function sentTo(featureLevel: number) {
  const application = whole();
  dropUnsupportedFields(
    fake<ComposeApplication>({ application }),
    create(GetFoldersResponseSchema, { featureLevel }),
  );
  return application;
}

Deno.test("only an agent of 0.5.0 gets a project without the fields that it would reject from a scoped token", () => {
  const plain = create(ApplicationSchema, {
    services: [{ name: "web", template: {} }],
    project: { missing },
  });
  assert.deepEqual(sentTo(1), plain);
  assert.deepEqual(sentTo(2), whole());
});
