import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { FakeTime } from "../../tests/support/fake_time.ts";
import { AbortScope, Cached, SingleFlight, untilAborted } from "./async.ts";
import { RuntimeError } from "./errors.ts";

/** Creates a signal that counts its listeners. */
function countedSource(): { controller: AbortController; listeners: () => number } {
  const controller = new AbortController();
  const { signal } = controller;
  let count = 0;
  const [add, remove] = [signal.addEventListener.bind(signal), signal.removeEventListener.bind(signal)];
  signal.addEventListener = (...args: unknown[]) => {
    count++;
    (add as (...args: unknown[]) => void)(...args);
  };
  signal.removeEventListener = (...args: unknown[]) => {
    count--;
    (remove as (...args: unknown[]) => void)(...args);
  };
  return { controller, listeners: () => count };
}

Deno.test("a scope aborts with the reason of its first source that aborts", () => {
  const [first, second] = [new AbortController(), new AbortController()];
  using scope = new AbortScope([undefined, first.signal, second.signal], { timeoutMs: 60_000 });
  assert(!scope.signal.aborted);
  second.abort("second");
  first.abort("first");
  assert.equal(scope.signal.reason, "second");
});

Deno.test("a scope of an aborted source is aborted immediately", () => {
  using scope = new AbortScope([new AbortController().signal, AbortSignal.abort("before")]);
  assert.equal(scope.signal.reason, "before");
});

Deno.test("a scope aborts after its timeout", async () => {
  using scope = new AbortScope([], { timeoutMs: 1 });
  await new Promise((resolve) => scope.signal.addEventListener("abort", resolve));
  assert.equal(scope.signal.reason.name, "TimeoutError");
});

Deno.test("a scope leaves neither listeners nor timers behind", async () => {
  const source = countedSource();
  for (let i = 0; i < 3; i++) {
    using scope = new AbortScope([source.controller.signal], { timeoutMs: 60_000 });
    assert.equal(source.listeners(), 1);
    void scope;
  }
  assert.equal(source.listeners(), 0);
  {
    using scope = new AbortScope([source.controller.signal], { timeoutMs: 1 });
    await new Promise((resolve) => scope.signal.addEventListener("abort", resolve));
    assert.equal(source.listeners(), 0);
  }
  const late = new AbortScope([source.controller.signal]);
  late[Symbol.dispose]();
  source.controller.abort();
  assert(!late.signal.aborted);
});

Deno.test("a timeout can ignore the time for which the process was stalled", async () => {
  using time = new FakeTime();
  using plain = new AbortScope([], { timeoutMs: 2_000 });
  using awake = new AbortScope([], { timeoutMs: 2_000, ignoresStalls: true });
  await time.stall(10_000);
  assert.deepEqual([plain.signal.aborted, awake.signal.aborted], [true, false]);
  while (!awake.signal.aborted) await time.tick(100);
  assert.equal(time.nowMs, 11_900);
  assert.equal(awake.signal.reason.name, "TimeoutError");
});

Deno.test("work that fails after an abort does not end the process", async () => {
  const work = Promise.withResolvers<void>();
  await assert.rejects(untilAborted(work.promise, AbortSignal.abort(new Error("stopped"))), /stopped/);
  work.reject(new Error("the work failed"));
  await setImmediate();
});

/** An operation that ends when the test completes it; counts its starts. */
class Work {
  starts = 0;
  signal?: AbortSignal;
  onProgress?: (progress: number) => void;
  #end = Promise.withResolvers<string>();

  readonly run = async (options: { signal: AbortSignal; onProgress: (progress: number) => void }) => {
    this.starts++;
    this.#end = Promise.withResolvers();
    Object.assign(this, options);
    options.signal.addEventListener("abort", () => this.#end.reject(new Error("aborted")), { once: true });
    return await this.#end.promise;
  };

  finish(value: string): void {
    this.#end.resolve(value);
  }
}

const isCanceled = (error: unknown) => error instanceof RuntimeError && error.code === "canceled";

Deno.test("concurrent operations with one key run once and report progress to all callers", async () => {
  const flights = new SingleFlight<string, number>();
  const work = new Work();
  const heard: string[] = [];
  const joined = ["a", "b"].map((who) =>
    flights.join("key", work.run, { onProgress: (n) => heard.push(`${who}${n}`) })
  );
  const other = flights.join("other", () => Promise.resolve("other"), {});
  work.onProgress!(1);
  work.finish("done");
  assert.deepEqual(await Promise.all(joined), ["done", "done"]);
  assert.equal(await other, "other");
  assert.equal(work.starts, 1);
  assert.deepEqual(heard, ["a1", "b1"]);
  const again = flights.join("key", work.run, {});
  work.finish("again");
  assert.equal(await again, "again");
  assert.equal(work.starts, 2);
});

Deno.test("an operation is aborted when its last caller cancels", async () => {
  const flights = new SingleFlight<string, number>();
  const work = new Work();
  const [first, second] = [new AbortController(), new AbortController()];
  const one = flights.join("key", work.run, { signal: first.signal });
  const two = flights.join("key", work.run, { signal: second.signal });
  first.abort();
  await assert.rejects(one, isCanceled);
  assert.equal(work.signal!.aborted, false);
  second.abort();
  await assert.rejects(two, isCanceled);
  assert.equal(work.signal!.aborted, true);
});

Deno.test("a caller during an abort waits for its end and restarts the operation", async () => {
  const flights = new SingleFlight<string, number>();
  const aborted = Promise.withResolvers<void>();
  const cleanedUp = Promise.withResolvers<void>();
  let starts = 0;
  const work = async ({ signal }: { signal: AbortSignal }) => {
    if (++starts > 1) return "second";
    signal.addEventListener("abort", () => aborted.resolve(), { once: true });
    await aborted.promise;
    await cleanedUp.promise;
    throw new Error("aborted");
  };
  const controller = new AbortController();
  const one = flights.join("key", work, { signal: controller.signal });
  controller.abort();
  await aborted.promise;
  const others = [flights.join("key", work, {}), flights.join("key", work, {})];
  assert.equal(starts, 1);
  cleanedUp.resolve();
  await assert.rejects(one, isCanceled);
  assert.deepEqual(await Promise.all(others), ["second", "second"]);
  assert.equal(starts, 2);
});

Deno.test("a failure is reported to all callers and not cached", async () => {
  const flights = new SingleFlight<string, number>();
  const fail = () => Promise.reject(new Error("no"));
  await Promise.all([1, 2].map(() => assert.rejects(flights.join("key", fail, {}), /no/)));
  assert.equal(await flights.join("key", () => Promise.resolve("yes"), {}), "yes");
});

Deno.test("a canceled caller starts no operation", async () => {
  const flights = new SingleFlight<string, number>();
  const work = new Work();
  await assert.rejects(flights.join("key", work.run, { signal: AbortSignal.abort() }), isCanceled);
  assert.equal(work.starts, 0);
});

Deno.test("a cached value is loaded again only after a failure or a change", async () => {
  let loads = 0;
  const cached = new Cached(() =>
    ++loads === 1 ? Promise.reject(new Error("fails")) : Promise.resolve(loads)
  );
  await assert.rejects(cached.get(), /fails/);
  const overtaken = cached.get();
  cached.invalidate();
  assert.deepEqual([await overtaken, await cached.get(), await cached.get()], [2, 3, 3]);
});
