import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { Rank, ReplicaSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { CopyIndex } from "./copies.ts";
import { NetworkPlan } from "./network_plan.ts";
import { Serving } from "./service_plan.ts";
import { servingRevision, spawnRequest, workload } from "./testing.ts";

function planned() {
  const dead = new Set<string>();
  const serving = new Serving();
  const copies = new CopyIndex({
    isLive: (nodeId) => !dead.has(nodeId),
    isStopped: () => false,
    isCurrent: () => true,
    refresh() {},
    rank: () => Rank.MAJORITY,
  });
  return { dead, copies, serving, plan: new NetworkPlan({ selfId: "self", copies, serving }) };
}

Deno.test("members of private networks are planned with the nodes that run them, healthy ones first", () => {
  const { dead, copies, plan } = planned();
  const set = (nodeId: string, state: Parameters<typeof workload>[1]) => {
    const sourceRequest = spawnRequest({ name: "db", networks: ["shop"] });
    copies.set("w", nodeId, workload("w", { sourceRequest, ...state }));
    plan.touch("w");
    return plan.update();
  };
  const nodes = () => plan.list().map(({ nodeIds }) => nodeIds);
  copies.set("other", "self", workload("other"));
  plan.touch("other");
  assert.equal(plan.update(), false, "it is in no network");

  assert.equal(set("n1", { status: "starting" }), true);
  assert.deepEqual(plan.list(), [
    {
      id: "w",
      names: ["db"],
      owner: "w",
      isServing: true,
      canSleep: false,
      networks: ["shop"],
      createdAtMs: 1,
      nodeIds: [],
    },
  ]);
  set("n1", { health: "healthy" });
  assert.equal(set("n1", { health: "healthy", restarts: 1 }), false);
  set("self", { health: "starting" });
  assert.deepEqual(nodes(), [["n1", "self"]]);
  set("self", { health: "healthy" });
  assert.deepEqual(nodes(), [["self", "n1"]]);
  set("self", { status: "backing-off" });
  dead.add("n1");
  plan.touch("w");
  assert.equal(plan.update(), true);
  assert.deepEqual(nodes(), [[]], "it keeps its name while it does not run");
});

Deno.test("replicas have the names of their service, and only serving ones get new connections", () => {
  const { copies, plan, serving } = planned();
  const replica = create(ReplicaSchema, { application: "shop", service: "DB" });
  const sourceRequest = spawnRequest({ networks: ["shop_default"], aliases: ["postgres", "db"], replica });
  for (const id of ["old", "next"]) {
    copies.set(id, "n1", workload(id, { sourceRequest }));
    plan.touch(id);
  }
  const receivers = () => plan.list().filter(({ isServing }) => isServing).map(({ id }) => id);
  plan.update();
  const [{ names, owner }] = plan.list();
  assert.deepEqual([names, owner], [["db", "db.shop", "postgres"], "shop/DB"]);
  assert.deepEqual(receivers(), ["old", "next"]);
  serving.set("shop", servingRevision("next", ["DB"]));
  plan.servingChanged();
  assert.equal(plan.update(), true);
  assert.deepEqual(receivers(), ["next"]);
  copies.set("next", "n1", workload("next", { sourceRequest, status: "backing-off" }));
  plan.touch("next");
  assert.equal(plan.update(), true);
  assert.deepEqual(receivers(), ["old"]);
});

Deno.test("in a shared network, nobody takes the names that end with another application", () => {
  const { copies, plan } = planned();
  const add = (application: string, networks: string[], aliases: string[] = []) => {
    const replica = create(ReplicaSchema, { application, service: "web" });
    const sourceRequest = spawnRequest({ replica, networks, aliases });
    copies.set(application, "n1", workload(application, { sourceRequest }));
    plan.touch(application);
  };
  add("blog", ["edge"], ["db.shop", "db.blog", "db.org"]);
  add("shop", ["edge", "shop_default"]);
  add("org", ["org_default"]);
  plan.update();
  const namesOf = (id: string) => plan.list().find((each) => each.id === id)!.names;
  assert.deepEqual(namesOf("blog"), ["web", "web.blog", "db.blog", "db.org"]);
  assert.deepEqual(namesOf("shop"), ["web", "web.shop"]);
});
