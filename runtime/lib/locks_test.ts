import assert from "node:assert/strict";
import { RuntimeError } from "./errors.ts";
import { KeyedLock, Semaphore, SharedLock, Slots } from "./locks.ts";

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

Deno.test("work that is unseen by all is in no recording, whichever begins first", async () => {
  const lock = new KeyedLock(), gate = Promise.withResolvers<void>();
  const unseen = (key: string) => lock.run(key, () => gate.promise, { unseenBy: "all" });
  const work = [unseen("before"), unseen("shared"), lock.run("shared", () => gate.promise)];
  using busy = lock.watch();
  work.push(unseen("during"));
  assert.deepEqual([...busy.seen], ["shared"]);
  gate.resolve();
  await Promise.all(work);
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

Deno.test("operations that share a lock overlap; others run alone, in order", async () => {
  const lock = new SharedLock();
  const events: string[] = [];
  const work = (name: string) => async () => {
    events.push(name);
    await new Promise((resolve) => setTimeout(resolve));
    events.push(`/${name}`);
  };
  const failing = lock.run(() => Promise.reject(new Error("no")));
  const all = [lock.share(work("a")), lock.share(work("b")), lock.run(work("C")), lock.run(work("D"))];
  await Promise.all([assert.rejects(failing, /no/), ...all, lock.share(work("e"))]);
  assert.deepEqual(events, ["a", "b", "/a", "/b", "C", "/C", "D", "/D", "e", "/e"]);
});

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

Deno.test("slots beyond the limit are refused until one is released", () => {
  const slots = new Slots("talks", 2);
  const first = slots.take();
  using _second = slots.take();
  assert.throws(() => slots.take(), /^RuntimeError: Cannot open more talks: 2 are open already$/);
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
    }, /Cannot open more talks/);
    return { count: slots.used - before, taken };
  };
  const ann = takeAll("ann");
  assert.throws(() => slots.take("ann"), /"ann" has 16 open, and the rest is reserved for other clients/);
  assert.deepEqual([ann.count, takeAll("bob").count], [16, 4]);
  ann.taken.dispose();
  assert.deepEqual([takeAll("ann").count, takeAll().count], [13, 3]);
});
