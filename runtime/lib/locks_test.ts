import assert from "node:assert/strict";
import { RuntimeError } from "./errors.ts";
import { KeyedLock } from "./locks.ts";

Deno.test("operations are serialized per key", async () => {
  const lock = new KeyedLock();
  const order: string[] = [];
  const gate = Promise.withResolvers<void>();
  const first = lock.run("a", async () => {
    await gate.promise;
    order.push("a1");
  });
  const second = lock.run("a", () => Promise.resolve(void order.push("a2")));
  await lock.run("b", () => Promise.resolve(void order.push("b")));
  gate.resolve();
  await Promise.all([first, second]);
  assert.deepEqual(order, ["b", "a1", "a2"]);
  await lock.idle();
});

Deno.test("canceling a queued operation does not start the next one early", async () => {
  const lock = new KeyedLock();
  const gate = Promise.withResolvers<void>();
  const abort = new AbortController();
  let isRunning = true;
  const first = lock.run("a", async () => {
    await gate.promise;
    isRunning = false;
  });
  const second = lock.run("a", () => Promise.resolve(), { signal: abort.signal });
  const third = lock.run("a", () => Promise.resolve(isRunning));
  abort.abort();
  await assert.rejects(second, (error) => error instanceof RuntimeError && error.code === "canceled");
  gate.resolve();
  assert.equal(await third, false);
  await first;
  await lock.idle();
});

Deno.test("a watch records all busy keys except its own", async () => {
  const lock = new KeyedLock();
  const gate = Promise.withResolvers<void>();
  const work = lock.run("before", () => gate.promise);
  {
    using busy = lock.watch();
    await lock.run("during", () => Promise.resolve());
    await lock.run("own", () => Promise.resolve(), { unseenBy: busy });
    assert.deepEqual([...busy.seen], ["before", "during"]);
  }
  gate.resolve();
  await work;
  await lock.idle();
});

Deno.test("a limited lock refuses work beyond its queue, for that key only", async () => {
  const lock = new KeyedLock({ maxPerKey: 2 });
  const order: number[] = [];
  const gate = Promise.withResolvers<void>();
  const first = lock.run("a", () => gate.promise.then(() => void order.push(1)));
  const second = lock.run("a", () => Promise.resolve(void order.push(2)));
  await assert.rejects(lock.run("a", () => Promise.resolve()), { code: "exhausted" });
  await lock.run("b", () => Promise.resolve(void order.push(3)));
  gate.resolve();
  await Promise.all([first, second]);
  assert.deepEqual(order, [3, 1, 2]);
  assert.equal(lock.isBusy("a"), false);
});
