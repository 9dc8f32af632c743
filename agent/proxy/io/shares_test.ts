import assert from "node:assert/strict";
import { seededRandom } from "../../../gossip/random.ts";
import { type Place, Shares } from "./shares.ts";

/** Returns a pool, a function that takes `count` places and returns those that it got, and the evicted places. */
function open(max: number, parent?: Shares) {
  const pool = new Shares(max, parent);
  const evicted: Place[] = [];
  const take = (count: number, holder: (i: number) => [client: string, workload: string], isIdle = false) =>
    Array.from({ length: count }, (_, i) => {
      const [client, workload] = holder(i);
      const place: Place | undefined = pool.take({ client, workload }, {
        isIdle,
        evict: () => evicted.push(place!),
      });
      return place;
    }).filter((place) => place !== undefined);
  return { pool, take, evicted };
}

Deno.test("a lone client fills a pool, and then yields up to half of it to another", () => {
  const { take, evicted } = open(100);
  const first = take(150, () => ["a", "shop"]);
  assert.deepEqual([first.length, evicted.length], [100, 0]);
  assert.equal(take(150, () => ["b", "shop"]).length, 50);
  assert.ok(evicted.every((place, i) => place === first[99 - i]), "the newest go first");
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
      assert.ok(!evicted.some((place) => visitors.includes(place)), String(flood));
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
  const total = new Shares(10);
  const [one, other] = [open(10, total), open(10, total)];
  one.take(10, () => ["a", "db"]);
  assert.equal(other.take(2, () => ["b", "shop"]).length, 2);
  assert.deepEqual([one.evicted.length, one.pool.size, total.size], [2, 8, 10]);
});

Deno.test("a pool counts correctly while places come, go and change their holders", () => {
  const random = seededRandom(30);
  const total = new Shares(12);
  const pools = [open(8, total), open(8, total)];
  const places: Place[] = [];
  const holder = (): [string, string] => [`c${random.int(4)}`, `w${random.int(3)}`];
  for (let step = 0; step < 20_000; step++) {
    const action = random.int(step % 400 < 200 ? 5 : 3);
    if (action === 0) places[random.int(places.length)]?.assign(...holder());
    else if (action === 1 || step % 400 >= 200) places.splice(random.int(places.length), 1)[0]?.release();
    else places.push(...pools[random.int(2)].take(1, holder, random.int(4) === 0));
    assert.ok(total.size <= 12 && total.size === pools[0].pool.size + pools[1].pool.size);
  }
  for (const place of places) place.release();
  assert.equal(total.size, 0);
  for (const { evicted } of pools) {
    assert.ok(evicted.length > 100 && new Set(evicted).size === evicted.length);
  }
});
