import assert from "node:assert/strict";
import { type PlannedReplica, planServices, Serving } from "./service_plan.ts";
import { servingRevision } from "../testing.ts";

/** Returns a healthy replica `shop/web` on host port 80. */
function replica(id: string, rest: Partial<PlannedReplica> = {}): PlannedReplica {
  return {
    ...{ id, application: "shop", service: "web", revision: "1-a", slot: 1, isSticky: false, createdAtMs: 1 },
    ...{ domains: [], hostPorts: [80], ownPorts: [], isRunning: true, isHealthy: true },
    ...rest,
  };
}

/** Returns the ids of the replicas that receive the requests of each service. */
function receivers(replicas: readonly PlannedReplica[], serving: Serving): Record<string, string[]> {
  const { services } = planServices(replicas, serving);
  return Object.fromEntries(services.map(({ id, replicas }) => [id, replicas.map((each) => each.id)]));
}

Deno.test("the replicas of a service have common host names on each of their ports", () => {
  const replicas = [
    replica("b", { slot: 2, domains: ["shop.example.org"], hostPorts: [80, 443], createdAtMs: 5 }),
    replica("a", { createdAtMs: 3 }),
  ];
  const common = { id: "shop/web", aliases: ["shop--web", "shop"], domains: ["shop.example.org"] };
  assert.deepEqual(planServices(replicas, new Serving()).services, [
    {
      ...{ ...common, createdAtMs: 3, hostPort: 80, isSticky: false, isStandby: false, ownsPort: false },
      replicas: [{ id: "a", slot: 1 }, { id: "b", slot: 2 }],
    },
    {
      ...{ ...common, createdAtMs: 3, hostPort: 443, isSticky: false, isStandby: false, ownsPort: false },
      replicas: [{ id: "b", slot: 2 }],
    },
  ]);
});

Deno.test("a withheld application receives nothing until a revision serves", () => {
  const serving = new Serving(), replicas = [replica("a")];
  serving.set("shop", { serving: "", servingIds: [], servingServices: [], isWithheld: true });
  assert.deepEqual(planServices(replicas, serving), { services: [], receivers: new Map() });
  serving.set("shop", { ...servingRevision("a"), isWithheld: true, opensWith: "proxy" });
  assert.deepEqual(planServices(replicas, serving).services, []);
  serving.set("shop", { ...servingRevision("a"), isWithheld: true });
  assert.deepEqual(receivers(replicas, serving), { "shop/web": ["a"] });
});

Deno.test("the name of an application leads to its only public service, also while a revision adds one", () => {
  const serving = new Serving();
  const aliases = (...replicas: PlannedReplica[]) =>
    Object.fromEntries(planServices(replicas, serving).services.map(({ id, aliases }) => [id, aliases]));
  const [web, api] = [replica("a"), replica("b", { service: "My_API" })];
  assert.deepEqual(aliases(web, api), { "shop/web": ["shop--web"], "shop/My_API": ["shop--my-api"] });
  assert.deepEqual(aliases(web, { ...api, ownPorts: [80] })["shop/web"], ["shop--web", "shop"]);
  serving.set("shop", servingRevision("a", ["web", "My_API"]));
  assert.deepEqual(aliases(web, api)["shop/web"], ["shop--web", "shop"]);
  assert.deepEqual(aliases(web, replica("c", { application: "blog" })), {
    "shop/web": ["shop--web", "shop"],
    "blog/web": ["blog--web", "blog"],
  });
});

Deno.test("only serving replicas receive requests as long as one of them is healthy", () => {
  const serving = new Serving();
  const [old, next] = [replica("old"), replica("next")];
  const down = { isRunning: false, isHealthy: false };
  assert.deepEqual(receivers([old, next], serving), { "shop/web": ["next", "old"] });
  assert.equal(serving.set("shop", servingRevision("old")), true);
  assert.equal(serving.set("shop", servingRevision("old")), false);
  assert.deepEqual(receivers([old, next], serving), { "shop/web": ["old"] });
  assert.deepEqual(receivers([{ ...old, isHealthy: false }, next], serving), { "shop/web": ["next"] });
  assert.deepEqual(receivers([{ ...old, isHealthy: false }, { ...next, isHealthy: false }], serving), {
    "shop/web": ["old"],
  });
  assert.deepEqual(receivers([{ ...old, ...down }, { ...next, isHealthy: false }], serving), {
    "shop/web": ["next"],
  });
  assert.deepEqual(receivers([{ ...old, ...down }, { ...next, ...down }], serving), { "shop/web": ["old"] });
  assert.equal(serving.set("shop", undefined), true);
  assert.deepEqual(receivers([old, next], serving), { "shop/web": ["next", "old"] });
});

Deno.test("a service that was scaled to zero gets no requests while its replicas still run", () => {
  const serving = new Serving();
  const [old, db] = [replica("old"), replica("db", { service: "db" })];
  serving.set("shop", { serving: "2-a", servingIds: ["db"], servingServices: ["db"] });
  assert.deepEqual(receivers([old, db], serving), { "shop/db": ["db"] });
  const next = replica("next", { revision: "3-a" });
  assert.deepEqual(receivers([old, db, next], serving), { "shop/db": ["db"], "shop/web": ["next"] });
  serving.set("shop", { serving: "4-a", servingIds: [], servingServices: [] });
  assert.deepEqual(receivers([old, db, next], serving), {});
});
