import assert from "node:assert/strict";
import { RuntimeError } from "../lib/errors.ts";
import { IdRanges, IDS_PER_CONTAINER, isFilteredRange, MAX_ID_RANGES } from "./id_ranges.ts";

Deno.test("each container has an id range of its own, and usually the same again", () => {
  const ranges = new IdRanges();
  const first = ranges.take("a");
  assert.equal(ranges.take("a"), first);
  const others = Array.from({ length: 500 }, (_, i) => ranges.take(`c${i}`));
  assert.equal(new Set([first, ...others]).size, 501);
  assert(others.every((id) => id % IDS_PER_CONTAINER === 0 && id >= 524_288 && id < 1_879_048_192));
  ranges.free("a");
  assert.equal(ranges.take("a"), first);
});

Deno.test("an adopted id range is not assigned again, and the number of ranges is limited", () => {
  const wanted = new IdRanges().take("x");
  const ranges = new IdRanges();
  ranges.adopt("old", { firstHostId: wanted });
  assert.notEqual(ranges.take("x"), wanted);
  for (let i = 2; i < MAX_ID_RANGES; i++) ranges.take(String(i));
  assert.throws(
    () => ranges.take("y"),
    (error) => error instanceof RuntimeError && error.code === "exhausted",
  );
  ranges.free("old");
  assert.equal(ranges.take("y"), wanted);
});

Deno.test("a group keeps its range until its last container is gone", () => {
  const ranges = new IdRanges(), firstHostId = new IdRanges().take("x");
  ranges.adopt("db", { firstHostId, group: "shop" });
  assert.equal(ranges.take("web", "shop"), firstHostId);
  ranges.free("db");
  assert.notEqual(ranges.take("x", "blog"), firstHostId);
  for (const id of ["x", "web"]) ranges.free(id);
  assert.equal(ranges.take("x"), firstHostId);
  assert.notEqual(ranges.take("db", "shop"), firstHostId);
});

Deno.test("containers with the setuid filter share no ids with others of their group", () => {
  const ranges = new IdRanges(), filtered = { isFiltered: true };
  const ids = [ranges.take("a", "app"), ranges.take("b", "app", filtered)];
  assert.deepEqual(ids.map(isFilteredRange), [false, true]);
  const next = new IdRanges();
  for (const firstHostId of ids) next.adopt(String(firstHostId), { firstHostId, group: "app" });
  assert.deepEqual([next.take("c", "app"), next.take("d", "app", filtered)], ids);
});
