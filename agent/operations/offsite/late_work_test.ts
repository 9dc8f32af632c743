import assert from "node:assert/strict";
import { untilAborted } from "../../../runtime/lib/async.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { deadlineOf, LateWork, type TimedWork } from "./late_work.ts";
import { MAX_DEADLINE_MS, MAX_LATE_TASKS } from "./limits.ts";

const DEADLINE_MS = 1_000;

/** Starts work on one volume that lasts until the test ends it. */
function start(late: LateWork, name: string, options: Partial<TimedWork> = {}) {
  const { promise, resolve: finish, reject: fail } = Promise.withResolvers<void>();
  const caller = new AbortController();
  const state: { isInTime?: boolean; error?: unknown } = {};
  const onError = (error: unknown) => void (state.error = error);
  const timing = { volumes: [name], deadlineMs: DEADLINE_MS, signal: caller.signal, onLateError: onError };
  late.run((signal) => untilAborted(promise, signal), { ...timing, ...options })
    .then((isInTime) => state.isInTime = isInTime, onError);
  return { state, caller, finish, fail };
}

Deno.test("work that misses its deadline outlives its caller", async () => {
  using time = new FakeTime();
  const late = new LateWork();
  const [quick, canceled, slow, failing] = ["a", "b", "c", "d"].map((name) => start(late, name));
  const queued = start(late, "e", { begun: new Promise(() => {}) });
  quick.finish();
  canceled.caller.abort("gone");
  await time.tick(DEADLINE_MS);
  await time.tick(0);
  assert.deepEqual(
    [quick, canceled, slow, queued].map(({ state }) => state),
    [{ isInTime: true }, { error: "gone" }, { isInTime: false }, {}],
  );
  slow.caller.abort();
  failing.fail("broken");
  await time.tick(0);
  assert.deepEqual([[...late.volumes], failing.state.error], [["c"], "broken"]);
  await late.cancel();
  assert.deepEqual([late.isEmpty, slow.state.error], [true, undefined]);
});

Deno.test("the late work of a node and its deadline are limited", async () => {
  using time = new FakeTime();
  const late = new LateWork();
  const all = Array.from({ length: MAX_LATE_TASKS + 1 }, (_, i) => start(late, `${i}`));
  await time.tick(DEADLINE_MS);
  await time.tick(0);
  assert.equal(late.volumes.size, MAX_LATE_TASKS);
  all.at(-1)!.finish();
  await time.tick(0);
  assert.equal(all.at(-1)!.state.isInTime, true);
  assert.deepEqual([60, 1e9].map((everySeconds) => deadlineOf({ everySeconds })), [30_000, MAX_DEADLINE_MS]);
});
