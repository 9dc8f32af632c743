import assert from "node:assert/strict";
import { Slots } from "./slots.ts";

Deno.test("slots beyond the limit are refused until one is released", () => {
  const slots = new Slots("talks", 2);
  const first = slots.take();
  using _second = slots.take();
  assert.throws(() => slots.take(), /^RuntimeError: Cannot open another of talks: 2 are open already$/);
  first[Symbol.dispose]();
  first[Symbol.dispose]();
  assert.equal(slots.used, 1);
  using _third = slots.take();
  assert.throws(() => slots.take());
});

Deno.test("each holder of slots leaves some to others", () => {
  const slots = new Slots("talks", 20);
  const takeAll = (holder?: string) => {
    const taken = new DisposableStack();
    const before = slots.used;
    assert.throws(() => {
      for (;;) taken.use(slots.take(holder));
    }, /Cannot open another of talks/);
    return { count: slots.used - before, taken };
  };
  const ann = takeAll("ann");
  assert.throws(() => slots.take("ann"), /"ann" has 16 open, and the rest is left to other clients/);
  assert.deepEqual([ann.count, takeAll("bob").count], [16, 4]);
  ann.taken.dispose();
  assert.deepEqual([takeAll("ann").count, takeAll().count], [13, 3]);
});
