import assert from "node:assert/strict";
import { create, fromBinary, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import { REVISION } from "../../agent/scheduling/apps/app_store.ts";
import {
  AppRevisionSchema,
  AppService,
  type Plan,
  PlanSchema,
  type RolloutEvent,
  type ServiceSchema,
} from "../../proto/gen/hypercore/v1/app_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, startNodes } from "./nodes.ts";

type ServiceInit = MessageInitShape<typeof ServiceSchema>;

function service(name: string, template = {}, settings = {}): ServiceInit {
  const health = { test: ["CMD", "true"] };
  return { name, template: { imageRef: `${name}:1`, memory: 64, health, ...template }, ...settings };
}

/** Returns the plan of a change once its rollout has succeeded. */
async function planOf(events: AsyncIterable<RolloutEvent>): Promise<Plan> {
  let plan = create(PlanSchema);
  for await (const { event } of events) {
    if (event.case === "plan") plan = event.value;
    if (event.case === "outcome") assert.equal(event.value.problem, "");
  }
  return plan;
}

Deno.test("a service without a restart policy runs once, from its next deploy on", async () => {
  await using cluster = await startNodes(["n1"]);
  const [node] = cluster.nodes;
  const { engine, running: { records } } = node;
  engine.onExec = withoutShell();
  const apps = clientOf(node, AppService);
  const deploy = (...services: ServiceInit[]) =>
    planOf(apps.deploy({ application: { name: "shop", services } }));
  const stateOf = (name: string) =>
    node.running.cluster.core.replicas("shop").map(({ workload }) => workload)
      .find(({ sourceRequest }) => sourceRequest!.replica!.service === name)!;

  // Stores the revision as release 0.5.0 did, before its replica starts.
  await deploy(service("old", {}, { isDisabled: true }));
  const [record] = records.list(REVISION);
  const revision = fromBinary(AppRevisionSchema, records.open(record));
  revision.services[0].service!.exitIsFinal = false;
  await records.put(record.key, toBinary(AppRevisionSchema, revision), { isSecret: true });
  await planOf(apps.scale({ application: "shop", replicas: { old: 1 } }));
  const { id } = stateOf("old");
  engine.exit(id, 1);
  await until("it is restarted", () => stateOf("old").restarts === 1 && stateOf("old").status === "running");

  const { changes, notes } = await deploy(service("old"), service("new"));
  assert.deepEqual(changes.map(({ action }) => action), ["configure", "create"]);
  assert.match(notes.join(), /no longer restarted after its program exits: old\. /);
  assert.deepEqual((await deploy(service("old"), service("new"))).notes, []);
  assert.equal(stateOf("old").id, id);
  for (const name of ["old", "new"]) {
    engine.exit(stateOf(name).id, 1);
    await until(`${name} has failed`, () => stateOf(name).status === "failed");
  }
});
