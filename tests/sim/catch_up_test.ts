import assert from "node:assert/strict";
import { ResyncOrder } from "../../agent/storage/mirrors/core/resync_order.ts";
import { seededRandom } from "../../gossip/random.ts";

type Order = Pick<ResyncOrder, "maySend" | "end">;

const MIB = 2 ** 20;
/** The link carries one MiB in each tick. */
const TICK_MS = 200;

/** Long catch-ups share a link with an endless row of short ones, and with one whose mirror hangs. Throws if one is late. */
function simulate(seed: number, order: Order): void {
  const random = seededRandom(seed);
  const long = Array.from(
    { length: 2 + random.int(4) },
    (_, i) => ({ id: `long ${i}`, leftBytes: (60 + random.int(60)) * MIB, dueMs: 1_500_000 }),
  );
  const running = new Set(long), hangMs = TICK_MS * random.int(100);
  for (let nowMs = 0; long.some((each) => running.has(each)); nowMs += TICK_MS) {
    if (nowMs === hangMs) order.maySend("hung", { leftBytes: MIB, nowMs });
    if (running.values().every((each) => long.includes(each))) {
      const leftBytes = (5 + random.int(30)) * MIB;
      // It may have to let those finish that have less left than itself.
      const bytes = long.reduce(
        (sum, each) => sum + (each.leftBytes <= leftBytes + 5 * MIB ? each.leftBytes : 0),
        leftBytes,
      );
      running.add({ id: `short ${nowMs}`, leftBytes, dueMs: nowMs + 3_000 + 1.3 * TICK_MS * bytes / MIB });
      order.maySend(`short ${nowMs}`, { leftBytes, nowMs });
    }
    const sending = [...running].filter(({ id, leftBytes }) => order.maySend(id, { leftBytes, nowMs }));
    for (const each of sending) each.leftBytes -= MIB / sending.length;
    for (const each of running) {
      if (nowMs > each.dueMs) assert.fail(`seed ${seed}: ${each.id} is late`);
      if (each.leftBytes > 0) continue;
      running.delete(each);
      order.end(each.id);
    }
  }
}

/** Returns an order that lets only the catch-up send that `choose` selects, from pairs of id and remainder in the order of arrival. */
function orderBy(choose: (entries: [string, number][]) => [string, number]): Order {
  const entries = new Map<string, number>();
  return {
    maySend: (id, { leftBytes }) => id !== "hung" && choose([...entries.set(id, leftBytes)])[0] === id,
    end: (id) => void entries.delete(id),
  };
}

Deno.test("the shortest catch-up goes first, and no long one starves", () => {
  for (let seed = 1; seed <= 20; seed++) simulate(seed, new ResyncOrder());
});

Deno.test("the simulation of catch-ups detects first come, first served, equal shares, and starvation", () => {
  assert.throws(() => simulate(1, orderBy(([first]) => first)), /short \d+ is late/);
  assert.throws(() => simulate(1, { maySend: () => true, end() {} }), /short \d+ is late/);
  assert.throws(() => simulate(1, orderBy((all) => all.sort((a, b) => a[1] - b[1])[0])), /long \d+ is late/);
});
