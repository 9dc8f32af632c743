import assert from "node:assert/strict";
import { DUPLICATE_HOLD_MS } from "./limits.ts";
import { Bench, local, spawnRequest, workload } from "./testing.ts";

const db = (id: string, createdAtMs: bigint, name = "db") => {
  return workload(id, { createdAtMs, sourceRequest: spawnRequest({ name }) });
};

Deno.test("rule 6g: the oldest of several workloads keeps their name", () => {
  const bench = new Bench();
  const [a, b, c] = ["a", "b", "c"].map((id) => bench.add(id));
  bench.feed(
    "a",
    a.localChanged(bench.nowMs, local([db("a1aaaaaaaaaa", 7n), db("a2aaaaaaaaaa", 3n, "web")])),
  );
  bench.feed("b", b.localChanged(bench.nowMs, local([db("b1bbbbbbbbbb", 5n)])));
  bench.feed("c", c.localChanged(bench.nowMs, local([db("c1cccccccccc", 5n)])));
  bench.advance(DUPLICATE_HOLD_MS - 1);
  assert.deepEqual(
    ["a", "b", "c"].flatMap((id) => bench.seen(id, "lose-name")),
    [],
    "views may still differ",
  );
  bench.advance(1);
  const lost = (nodeId: string) => bench.seen(nodeId, "lose-name").map(({ id, winner }) => [id, winner]);
  assert.deepEqual(lost("a"), [["a1aaaaaaaaaa", "b1bbbbbbbbbb"]]);
  assert.deepEqual(lost("b"), []);
  assert.deepEqual(lost("c"), [["c1cccccccccc", "b1bbbbbbbbbb"]]);
  bench.feed(
    "a",
    a.localChanged(bench.nowMs, local([db("a1aaaaaaaaaa", 7n, ""), db("a2aaaaaaaaaa", 3n, "web")])),
  );
  bench.feed("b", b.localChanged(bench.nowMs, local([])));
  bench.advance(60_000);
  assert.equal(lost("a").length, 1);
  assert.equal(lost("c").length, 1, "the winner has ended");
  assert.equal(c.sizes.names, 0);
});
