import assert from "node:assert/strict";
import { DeployRequestSchema } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { requestFromJson } from "./request_json.ts";

function withTemplate(template: unknown): unknown {
  return { application: { name: "shop", services: [{ name: "db" }, { name: "web", template }] } };
}

Deno.test("a request may spell its keys as in JSON or as in the .proto file", () => {
  const { application } = requestFromJson(
    DeployRequestSchema,
    withTemplate({ image_ref: "a", milliCpus: 5 }),
  );
  const { imageRef, milliCpus } = application!.services[1].template;
  assert.deepEqual([imageRef, milliCpus], ["a", 5]);
});

Deno.test("an error in a request has the path and the expected form, and not the value", () => {
  const at = "application.services[1].template";
  const table: [json: unknown, start: string][] = [
    [[], "it must be an object; its keys are: application, "],
    [{ app: {} }, 'it has the unknown key "app"; its keys are: application, '],
    [{ dryRun: "sesame" }, '"dryRun" must be true or false'],
    [{ application: { services: {} } }, '"application.services" must be an array'],
    [{ application: { services: [null] } }, '"application.services[0]" must be an object'],
    [withTemplate("sesame"), `"${at}" must be an object; its keys are: cores, `],
    [withTemplate({ cpus: 1 }), `"${at}" has the unknown key "cpus"; its keys are: cores, `],
    [withTemplate({ milli_cpus: -5 }), `"${at}.milli_cpus" must be an integer from 0 `],
    [withTemplate({ domains: ["a", 1] }), `"${at}.domains[1]" must be a string`],
    [withTemplate({ ports: ["80:80"] }), `"${at}.ports" must be an object`],
    [withTemplate({ ports: { http: 80 } }), `the key "http" of "${at}.ports" must be an integer`],
    [withTemplate({ ports: { 80: "sesame" } }), `"${at}.ports.80" must be an integer`],
  ];
  for (const [json, start] of table) {
    assert.throws(() => requestFromJson(DeployRequestSchema, json), ({ message }: Error) => {
      assert.equal(message.slice(0, start.length), start);
      return !message.includes("sesame");
    });
  }
});

Deno.test("a key in both spellings is rejected", () => {
  assert.throws(() => requestFromJson(DeployRequestSchema, { dryRun: true, dry_run: true }), /dry_run/);
});
