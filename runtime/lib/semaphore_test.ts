import assert from "node:assert/strict";
import { Semaphore } from "./semaphore.ts";

Deno.test("a semaphore limits concurrent operations and serves waiters in order", async () => {
  const semaphore = new Semaphore(2);
  const order: string[] = [];
  let running = 0;
  const work = (name: string) => async () => {
    assert.ok(++running <= 2);
    await Promise.resolve();
    order.push(name);
    running--;
  };
  await Promise.all(["a", "b", "c", "d"].map((name) => semaphore.run(work(name))));
  assert.deepEqual(order, ["a", "b", "c", "d"]);
  await assert.rejects(semaphore.run(() => Promise.reject(new Error("broke"))), /broke/);
});

Deno.test("a canceled waiter of a semaphore does not take a place", async () => {
  const semaphore = new Semaphore(1);
  const first = await semaphore.acquire();
  const abort = new AbortController();
  const second = semaphore.acquire(abort.signal);
  abort.abort(new Error("gave up"));
  await assert.rejects(second, /gave up/);
  first[Symbol.dispose]();
  first[Symbol.dispose]();
  using _third = await semaphore.acquire();
  let isFree = false;
  void semaphore.acquire().then(() => isFree = true);
  await Promise.resolve();
  assert.equal(isFree, false);
});
