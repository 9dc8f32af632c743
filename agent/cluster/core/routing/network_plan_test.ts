import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { Rank, ReplicaSchema } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { InstanceIndex } from "../instances.ts";
import { NetworkPlan } from "./network_plan.ts";
import { Serving } from "./service_plan.ts";
import { servingRevision, spawnRequest, workload } from "../testing.ts";

function planned() {
  const dead = new Set<string>();
  const serving = new Serving();
  const instances = new InstanceIndex({
    isLive: (nodeId) => !dead.has(nodeId),
    isStopped: () => false,
    isCurrent: () => true,
    refresh() {},
    rank: () => Rank.MAJORITY,
  });
  return { dead, instances, serving, plan: new NetworkPlan({ selfId: "self", instances, serving }) };
}

Deno.test("members of private networks are planned with all their instances, also on unreachable nodes", () => {
  const { dead, instances, plan } = planned();
  const set = (nodeId: string, state: Parameters<typeof workload>[1]) => {
    const sourceRequest = spawnRequest({ name: "db", hostname: "Main", networks: ["shop"] });
    instances.set("w", nodeId, workload("w", { sourceRequest, ...state }));
    plan.touch("w");
    return plan.update();
  };
  instances.set("other", "self", workload("other"));
  plan.touch("other");
  assert.equal(plan.update(), false, "it is in no network");
  assert.equal(
    set("n1", { status: "sleeping", address: "10.48.1.2" }),
    false,
    "the network is not on this node",
  );
  assert.deepEqual(plan.list(), []);

  dead.add("n1");
  assert.equal(set("self", { health: "starting", address: "10.48.0.2" }), true);
  assert.equal(set("self", { health: "starting", address: "10.48.0.2", restarts: 1 }), false);
  const [member] = plan.list();
  assert.deepEqual([member.names, member.owner, member.slot], [["db", "main"], "db/db", 1]);
  assert.deepEqual(member.copies, [
    { nodeId: "n1", address: "10.48.1.2", status: "ready", isLive: false },
    { nodeId: "self", address: "10.48.0.2", status: "running", isLive: true },
  ]);
  instances.set("w", "self", undefined);
  plan.touch("w");
  assert.equal(plan.update(), true);
  assert.deepEqual(plan.list(), []);
});

Deno.test("replicas have the names of their service, and the role that the rollout gives them", () => {
  const { instances, plan, serving } = planned();
  const replica = create(ReplicaSchema, { application: "shop", service: "DB" });
  const sourceRequest = spawnRequest({ networks: ["shop_default"], aliases: ["postgres", "db"], replica });
  for (const id of ["old", "next"]) {
    instances.set(id, "self", workload(id, { sourceRequest }));
    plan.touch(id);
  }
  const roles = () => plan.list().map(({ role }) => role);
  plan.update();
  const [{ names, owner }] = plan.list();
  assert.deepEqual([names, owner], [["db", "db.shop", "postgres"], "shop/DB"]);
  assert.deepEqual(roles(), ["selected", "selected"]);
  plan.servingChanged("blog");
  assert.equal(plan.update(), false);
  serving.set("shop", servingRevision("next", ["DB"]));
  plan.servingChanged("shop");
  assert.equal(plan.update(), true);
  assert.deepEqual(roles(), ["standby", "selected"]);
  serving.set("shop", servingRevision("web", ["web"]));
  assert.deepEqual(roles(), ["removed", "removed"]);
});

Deno.test("an isolated replica has no address in its networks, until its update goes back", () => {
  const { instances, plan, serving } = planned();
  const replica = create(ReplicaSchema, { application: "shop", service: "web" });
  const sourceRequest = spawnRequest({ networks: ["shop_default"], replica });
  instances.set("db", "self", workload("db", { sourceRequest, address: "10.48.0.2" }));
  instances.set("old", "n1", workload("old", { sourceRequest, address: "10.48.1.2" }));
  const addresses = (phase: "rolling" | "done" | "failed", servingId: string) => {
    assert(serving.set("shop", { ...servingRevision(servingId, ["web"]), phase, isolatedIds: ["old"] }));
    for (const id of ["db", "old"]) plan.touch(id);
    plan.update();
    return plan.list().flatMap(({ copies }) => copies.map(({ address }) => address)).sort();
  };
  assert.deepEqual(addresses("rolling", "old"), ["10.48.0.2"]);
  assert.deepEqual(addresses("failed", "old"), ["10.48.0.2", "10.48.1.2"]);
  assert.deepEqual(addresses("done", "next"), ["10.48.0.2"]);
});

Deno.test("a new workload costs a node the same work among 4,000 nodes as among 40", () => {
  const work = (nodes: number) => {
    const { instances, plan, serving } = planned();
    const add = (id: string, { nodeId, application }: { nodeId: string; application: string }) => {
      const replica = create(ReplicaSchema, { application, service: id });
      instances.set(
        id,
        nodeId,
        workload(id, { sourceRequest: spawnRequest({ networks: [application], replica }) }),
      );
      plan.touch(id);
      plan.servingChanged(application);
      return plan.update() ? plan.list().length : 0;
    };
    for (let i = 0; i < nodes; i++) {
      add(`w${i}`, { nodeId: i === 0 ? "self" : `n${i}`, application: `a${i >> 2}` });
    }
    let lookups = 0;
    const [of, has] = [instances.of.bind(instances), serving.has.bind(serving)];
    instances.of = (id) => (lookups++, of(id));
    serving.has = (application, id) => (lookups++, has(application, id));
    const listed = ["a5", "a0"].map((application) =>
      add(`new-${application}`, { nodeId: "n9", application })
    );
    return { listed, lookups };
  };
  assert.deepEqual(
    work(40).listed,
    [0, 5],
    "members from which rules are made: for a foreign network, and an own one",
  );
  assert.deepEqual(work(4_000), work(40));
});
