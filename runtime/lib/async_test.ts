import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { FakeTime } from "../../tests/support/fake_time.ts";
import { AbortScope, untilAborted } from "./async.ts";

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
  await time.tick(10_000);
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
