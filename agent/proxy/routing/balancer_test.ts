import assert from "node:assert/strict";
import { Balancer, FIRST_RETRY_MS, MAX_RETRY_MS, readmit } from "./balancer.ts";
import { RouteTable } from "./route_table.ts";
import { stick } from "./replica_set.ts";

/** A balancer with three replicas and a clock that the test sets. */
function scene() {
  const clock = { nowMs: 1_000 };
  let seed = 1;
  const random = () => (seed = seed * 48_271 % 2_147_483_647) / 2_147_483_647;
  const balancer = new Balancer({ now: () => clock.nowMs, random });
  const replicas = ["a", "b", "c"].map((id) => ({ id, load: balancer.load(id) }));
  /** Returns the replicas of a number of requests. */
  const choose = (count: number) =>
    Array.from({ length: count }, () => {
      const { id, load } = balancer.choose(replicas);
      balancer.use(load);
      return id;
    });
  return { clock, balancer, replicas, choose };
}

Deno.test("requests go to the less loaded of two random replicas", () => {
  const { replicas, choose, balancer } = scene();
  assert.equal(new Set(choose(100)).size, 3);
  replicas[0].load.inFlight = 5;
  const chosen = choose(100);
  assert.deepEqual([...new Set(chosen)].sort(), ["b", "c"]);
  for (let i = 0; i < 300; i++) balancer.choose(replicas).load.inFlight++;
  const loads = replicas.map(({ load }) => load.inFlight);
  assert.ok(Math.max(...loads) - Math.min(...loads) <= 10, String(loads));
  assert.equal(balancer.load("a"), replicas[0].load);
  balancer.retain(new Set(["b"]));
  assert.notEqual(balancer.load("a"), replicas[0].load);
});

Deno.test("an ejected replica gets one request per backoff period until it answers", () => {
  const { clock, balancer, replicas: [{ load }, ...others], choose } = scene();
  balancer.failed(load);
  balancer.failed(load);
  assert.equal(choose(100).includes("a"), false);
  let backoffMs = FIRST_RETRY_MS;
  for (let attempt = 0; attempt < 8; attempt++) {
    clock.nowMs += backoffMs;
    assert.equal(choose(100).filter((id) => id === "a").length, 1);
    balancer.failed(load);
    backoffMs = Math.min(MAX_RETRY_MS, backoffMs * 2);
    clock.nowMs += backoffMs - 1;
    assert.equal(choose(100).includes("a"), false);
    clock.nowMs -= backoffMs - 1;
  }
  readmit(load);
  assert.equal(choose(100).includes("a"), true);
  for (const { load } of others) balancer.failed(load);
  balancer.failed(load);
  assert.equal(new Set(choose(100)).size, 3, "if all are ejected, each is tried");
});

Deno.test("a request that stays with its replica leaves the retry of an ejected one to others", () => {
  const { clock, balancer } = scene();
  const hostPort = 80, hostname = "web-shop", authority = { hostname, label: hostname };
  const routes = ["a", "b"].map((id) => {
    return { id, aliases: [], hostPort, upstream: { kind: "tcp", hostname: "10.0.0.1", port: 80 } as const };
  });
  const replicas = [{ id: "a", slot: 1 }, { id: "b", slot: 2 }];
  const service = { id: "shop/web", aliases: [hostname], hostPort, isSticky: true, replicas };
  const table = new RouteTable(routes, { services: [service], balancer });
  const lookup = () => table.lookup(hostPort, authority)!;
  balancer.failed(balancer.load("a"));
  clock.nowMs += FIRST_RETRY_MS;
  for (let i = 0; i < 50; i++) assert.equal(stick(lookup(), "hypercore-shop-web=2").id, "b");
  assert.ok(Array.from({ length: 50 }, () => lookup().id).includes("a"));
});
