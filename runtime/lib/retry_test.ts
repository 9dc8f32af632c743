import assert from "node:assert/strict";
import { FakeTime } from "../../tests/support/fake_time.ts";
import { sleep } from "./async.ts";
import { backoffMs } from "./backoff.ts";
import { retry, type RetryPolicy } from "./retry.ts";

const BACKOFF = { firstMs: 10, maxMs: 50 };

/** Returns the times of the attempts of an operation that always fails. */
async function attempts(policy: RetryPolicy): Promise<number[]> {
  using time = new FakeTime();
  const times: number[] = [];
  const fail = () => Promise.reject(new Error(`attempt ${times.push(time.nowMs)}`));
  const ended = retry(fail, { pause: (retries) => sleep(backoffMs(retries, BACKOFF)), ...policy }).catch(
    String,
  );
  await time.tick(1_000);
  assert.equal(await ended, `Error: attempt ${times.length}`);
  return times;
}

Deno.test("retries end with the last error at the limit of attempts or of time", async () => {
  assert.deepEqual(await attempts({ maxAttempts: 6 }), [0, 10, 30, 70, 120, 170]);
  assert.deepEqual(await attempts({ giveUpAfterMs: 30 }), [0, 10, 30, 70]);
  assert.deepEqual(await attempts({ isRetryable: () => false }), [0]);
});

Deno.test("an aborted pause ends the retries, but no result is discarded", async () => {
  const pause = () => sleep(1, AbortSignal.abort(new Error("stopping")));
  await assert.rejects(retry(() => assert.fail(), { pause }), /stopping/);
  assert.equal(await retry(() => 7, { pause }), 7);
});

Deno.test("a backoff stays at its limit after any number of retries", () => {
  assert.equal(backoffMs(1_000_000, BACKOFF), 50);
});
