import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { ApplicationSchema } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { fake } from "../../../../tests/support/fake.ts";
import { forecastDowntime, type MigratingProject } from "./downtime.ts";
import { dockerContainer } from "../../apps/docker_engine/testing.ts";

/** Returns a project with 1 GiB in each of its services, of which "logs" runs on every node, and 2 GiB in a directory. */
function shop(copiedEarly: MigratingProject["copiedEarly"], { isRunning = true } = {}): MigratingProject {
  const application = create(ApplicationSchema, {
    services: [{ name: "db", template: {} }, { name: "logs", isGlobal: true, template: {} }],
  });
  const container = dockerContainer("shop-db-1");
  container.State.Running = isRunning;
  return {
    application,
    project: fake<MigratingProject["project"]>({ containers: [container] }),
    copies: application.services.map((service) => ({ service, sizeBytes: 2 ** 30 })),
    directories: [{ sizeBytes: 2 ** 31 }],
    copiedEarly,
  };
}

Deno.test("the plan says once that the site will be down, and for how long", () => {
  const small = { copies: [], directories: [{ sizeBytes: 100 << 20 }] };
  const projects = [shop("all"), shop("all", { isRunning: false })].map((each) => ({ ...each, ...small }));
  const { paragraphs, json } = forecastDowntime(projects);
  assert.equal(paragraphs.length, 1);
  assert.match(paragraphs[0].text, /^The site will be down for about 5 seconds, plus [^\n]*\n$/);
  assert.deepEqual(json, { downtimeSeconds: 5 });
});

Deno.test("the forecast counts the data that is copied only after the stop", () => {
  const textOf = (project: MigratingProject) => forecastDowntime([project]).paragraphs[0].text;
  assert.match(textOf(shop("staying")), /about 56 seconds.*\n.* 1(\.0)? GiB are copied after the stop/);
  assert.match(textOf(shop("none")), /about 4 minutes.*\n.* 4(\.0)? GiB are copied after the stop/);
});

Deno.test("with much data, the plan says that changed files prolong the downtime", () => {
  const textOf = (project: MigratingProject) => forecastDowntime([project]).paragraphs[0].text;
  assert.match(textOf(shop("all")), /about 5 seconds.*\n.* is read again in full after the stop/);
  assert.doesNotMatch(textOf(shop("none")), /is read again/);
});

Deno.test("a project that Docker does not run has no downtime", () => {
  assert.deepEqual(forecastDowntime([shop("none", { isRunning: false })]), { paragraphs: [], json: {} });
});
