import assert from "node:assert/strict";
import { seededRandom } from "../../../../gossip/random.ts";
import { checkPool, Claims } from "./claims.ts";

Deno.test("the older of two overlapping claims wins, in any order of arrival", () => {
  const all = Object.entries({
    a: { cidr: "10.48.0.0/24", sinceMs: 1 },
    b: { cidr: "10.48.0.0/22", sinceMs: 2 },
    c: { cidr: "10.48.3.0/24", sinceMs: 3 },
    d: { cidr: "10.48.4.0/24", sinceMs: 4 },
    e: { cidr: "10.48.4.0/24", sinceMs: 4 },
  });
  for (const order of [all, all.toReversed()]) {
    const claims = new Claims();
    for (const [id, claim] of order) claims.set(id, claim);
    assert.deepEqual(all.map(([id]) => claims.rivalOf(id)), [undefined, "a", "b", undefined, "d"]);
    claims.set("b", undefined);
    assert.equal(claims.rivalOf("c"), undefined);
  }
});

Deno.test("a pool gives out exactly what no claim of any size touches", () => {
  const claims = new Claims(), random = seededRandom(1);
  for (const cidr of ["10.1.0.0/24", "10.48.1.16/28", "10.48.4.0/23", "10.48.4.0/24", "192.168.127.0/24"]) {
    claims.set(cidr, { cidr, sinceMs: 0 });
  }
  const take = () => {
    const claim = claims.choose({ pool: "10.48.0.0/21", prefix: 24, routes: [] }, { random, nowMs: 1 });
    claims.set(claim.cidr, claim);
    return claim.cidr;
  };
  assert.deepEqual(Array.from({ length: 5 }, take).sort(), [0, 2, 3, 6, 7].map((n) => `10.48.${n}.0/24`));
  assert.throws(take, /"10.48.0.0\/21": it has no free \/24 subnet; .*--subnet-pool/);
});

Deno.test("an unusable pool is refused with the reason", () => {
  const check = (pool: string) => checkPool({ pool, prefix: 24, routes: ["172.17.0.0/16"] });
  assert.throws(() => check("10.0.0.0/8"), /overlaps the virtual addresses/);
  assert.throws(() => check("172.16.0.0/12"), /route to 172.17.0.0\/16/);
  assert.throws(() => check("172.17.8.0/22"), /route to 172.17.0.0\/16/);
  assert.throws(() => check("10.48.0.0/25"), /smaller than this node's \/24 subnet/);
  check("172.18.0.0/16");
});

Deno.test("a further subnet loses to any first one, and to an older further one", () => {
  const claims = new Claims(), at = (n: number, sinceMs: number) => ({ cidr: `10.48.${n}.0/24`, sinceMs });
  claims.set("a", { ...at(0, 1), further: [at(1, 2), at(2, 3), at(3, 5)] });
  claims.set("b", { ...at(1, 9), further: [at(2, 4)] });
  const rivals = (id: string) => [claims.rivalOf(id), ...claims.furtherOf(id).map(({ rival }) => rival)];
  assert.deepEqual([rivals("a"), rivals("b")], [[undefined, "b", undefined, undefined], [undefined, "a"]]);
  const needs = { pool: "10.48.0.0/22", prefix: 24, routes: [] };
  assert.deepEqual([claims.countFree(needs), claims.claimed.includes("10.48.3.0/24")], [0, true]);
  claims.set("a", undefined);
  assert.deepEqual([rivals("b"), claims.countFree(needs)], [[undefined, undefined], 2]);
});
