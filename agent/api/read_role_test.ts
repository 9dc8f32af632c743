import assert from "node:assert/strict";
import { create, toJsonString } from "@bufbuild/protobuf";
import { NodesStateResponseSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ListAppsResponseSchema } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { execStartError } from "../../runtime/io/exec_error.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { visibleTo } from "./read_role.ts";

const client = { name: "screen", role: "read" } as const;

Deno.test("the role read sees why a health check failed, but not its output", () => {
  const schema = NodesStateResponseSchema;
  const workloads = ["exit code 1: marker", "GET /up?key=marker: status 500"]
    .map((healthReason) => ({ healthReason }));
  const state = create(schema, { states: [{ workloads }] });
  const shown = visibleTo(state, { schema, client }).states[0].workloads;
  assert.deepEqual(shown.map((each) => each.healthReason), ["exit code 1", "GET /up: status 500"]);
  const ofOperator = visibleTo(state, { schema, client: { ...client, role: "operate" } });
  assert.match(toJsonString(schema, ofOperator), /exit code 1: marker/);
});

Deno.test("a health check's output is also removed from the messages that quote it", () => {
  const schema = ListAppsResponseSchema;
  const apps = create(schema, { applications: [{ troubles: ["db: it is unhealthy: exit code 1: marker"] }] });
  const [{ troubles }] = visibleTo(apps, { schema, client }).applications;
  assert.deepEqual(troubles, ["db: it is unhealthy: exit code 1"]);
});

Deno.test("the role read sees why a command could not start, but not the command", () => {
  const command = 'app --options {"password": "marker"}';
  const ofRuntime = `exec: ${JSON.stringify(command)}: executable file not found in $PATH`;
  const { message } = execStartError(new RuntimeError("failed", ofRuntime), command, "0a1b") as Error;
  const troubles = [
    message,
    message.slice(0, message.indexOf("}")),
    ofRuntime,
    'its call "up" exited with code 1: marker',
  ];
  const schema = ListAppsResponseSchema;
  const shown = visibleTo(create(schema, { applications: [{ troubles }] }), { schema, client });
  assert.deepEqual(shown.applications[0].troubles, [
    'Cannot exec "***" in "0a1b": executable file not found',
    'Cannot exec "***',
    'exec: "***',
    'its call "up" exited with code 1',
  ]);
});
