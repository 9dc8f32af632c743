import assert from "node:assert/strict";
import { sleep } from "../../../runtime/lib/async.ts";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { memoryIdentity } from "../../trust/beacon/testing.ts";
import { SourceHold } from "./source_hold.ts";

/** Begins a hold. `answerMs` returns the time that the answer to a renewal takes, or throws the source node's error. */
async function beginHold(answerMs: () => number): Promise<SourceHold> {
  const source = {
    hold: () => Promise.resolve({ generation: 2n }),
    async renew({ leaseMs }: { leaseMs: number }, options: { signal?: AbortSignal; timeoutMs: number }) {
      if (leaseMs === 0) return;
      const delayMs = answerMs();
      await sleep(Math.min(delayMs, options.timeoutMs), options.signal);
      if (delayMs > options.timeoutMs) throw cannot("renew", "timeout", "no answer");
    },
  };
  const hold = new SourceHold(source as never, {
    id: "db",
    generation: 2,
    from: "n1",
    volumes: [{ name: "data" }],
    identity: memoryIdentity(),
    isSettled: () => false,
    beforeEnd: () => undefined,
  });
  await hold.begin();
  return hold;
}

Deno.test("a hold lasts although each renewal is answered only after the next two were sent", async () => {
  using time = new FakeTime();
  await using hold = await beginHold(() => 8_000);
  await time.tick(120_000);
  assert.equal(hold.signal.aborted, false);
});

Deno.test("a hold is lost 12 s after the newest answered renewal was sent", async () => {
  using time = new FakeTime();
  // The renewals are sent at 3 and 6 s, and answered at 10 and 7 s.
  const delaysMs = [7_000, 1_000];
  await using hold = await beginHold(() => delaysMs.shift() ?? Infinity);
  await time.tick(17_999);
  assert.equal(hold.signal.aborted, false);
  await time.tick(1);
  assert.match(
    hold.signal.reason.message,
    /"db" to this node: the node that has it has not responded for 12 s/,
  );
});

Deno.test("a hold outlasts failed calls, but ends with the first refusal", async () => {
  using time = new FakeTime();
  let error = new RuntimeError("unavailable", "Cannot reach the node");
  await using hold = await beginHold(() => {
    throw error;
  });
  await time.tick(6_000);
  assert.equal(hold.signal.aborted, false);
  error = new RuntimeError("precondition", "Cannot hand over the workload");
  await time.tick(3_000);
  assert.equal(hold.signal.reason, error);
});
