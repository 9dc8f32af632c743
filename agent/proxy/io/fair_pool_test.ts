import assert from "node:assert/strict";
import { seededRandom } from "../../../gossip/random.ts";
import { FairPool, type PoolSlot } from "./fair_pool.ts";

/** Returns a pool, a function that takes `count` places and returns those that it got, and the evicted places. */
function open(max: number, parent?: FairPool) {
  const pool = new FairPool(max, parent);
  const evicted: PoolSlot[] = [];
  const take = (count: number, poolUser: (i: number) => [client: string, workload: string], isIdle = false) =>
    Array.from({ length: count }, (_, i) => {
      const [client, workload] = poolUser(i);
      const slot: PoolSlot | undefined = pool.take(
        { client, workload },
        { isIdle, evict: () => evicted.push(slot!) },
      );
      return slot;
    }).filter((slot) => slot !== undefined);
  return { pool, take, evicted };
}

Deno.test("a lone client fills a pool, and then yields up to half of it to another", () => {
  const { take, evicted } = open(100);
  const first = take(150, () => ["a", "shop"]);
  assert.deepEqual([first.length, evicted.length], [100, 0]);
  assert.equal(take(150, () => ["b", "shop"]).length, 50);
  assert.ok(evicted.every((slot, i) => slot === first[99 - i]), "the newest go first");
  assert.equal(take(1, () => ["a", "shop"]).length, 0);
});

Deno.test("no spreading over workloads or addresses takes the places of others", () => {
  const floods: ((i: number) => [string, string])[] = [
    (i) => ["a", `workload ${i}`],
    (i) => [`10.0.${i >> 8}.${i & 255}`, "other"],
    (i) => [`2001:db8::${i.toString(16)}`, "shop"],
    () => ["2001:db8:0:1::1", "other"],
  ];
  for (const flood of floods) {
    for (const isIdle of [false, true]) {
      const { pool, take, evicted } = open(100);
      const visit = () => take(5, () => ["2001:db8:0:1::1", "shop"], true);
      const visitors = visit();
      take(500, flood, isIdle);
      visitors.push(...visit());
      take(500, flood, isIdle);
      assert.deepEqual([visitors.length, pool.size], [10, 100], String(flood));
      assert.ok(!evicted.some((slot) => visitors.includes(slot)), String(flood));
    }
  }
});

Deno.test("among many small clients the oldest idle place is evicted before a busy one", () => {
  const { take, evicted } = open(100);
  take(5, () => ["sockets", "shop"]);
  const [oldest] = take(96, (i) => [`client ${i}`, "shop"], true);
  assert.ok(evicted.length === 1 && evicted[0] === oldest);
});

Deno.test("pools with a common parent evict from each other", () => {
  const total = new FairPool(10);
  const [one, other] = [open(10, total), open(10, total)];
  one.take(10, () => ["a", "db"]);
  assert.equal(other.take(2, () => ["b", "shop"]).length, 2);
  assert.deepEqual([one.evicted.length, one.pool.size, total.size], [2, 8, 10]);
});

Deno.test("a pool counts correctly while places come, go and change their holders", () => {
  const random = seededRandom(30);
  const total = new FairPool(12);
  const pools = [open(8, total), open(8, total)];
  const slots: PoolSlot[] = [];
  const poolUser = (): [string, string] => [`c${random.int(4)}`, `w${random.int(3)}`];
  for (let step = 0; step < 20_000; step++) {
    const action = random.int(step % 400 < 200 ? 5 : 3);
    if (action === 0) slots[random.int(slots.length)]?.assign(...poolUser());
    else if (action === 1 || step % 400 >= 200) slots.splice(random.int(slots.length), 1)[0]?.release();
    else slots.push(...pools[random.int(2)].take(1, poolUser, random.int(4) === 0));
    assert.ok(total.size <= 12 && total.size === pools[0].pool.size + pools[1].pool.size);
  }
  for (const slot of slots) slot.release();
  assert.equal(total.size, 0);
  for (const { evicted } of pools) {
    assert.ok(evicted.length > 100 && new Set(evicted).size === evicted.length);
  }
});
