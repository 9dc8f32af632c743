import assert from "node:assert/strict";
import { nextTurn } from "../../../runtime/lib/async.ts";
import { type Probe, Prober } from "./prober.ts";

const never = () => new Promise(() => {});

/** Returns the second, counted from the first attempt, at which each thing happens first. */
async function history(probe: Probe): Promise<Record<string, number>> {
  const seen: Record<string, number> = {};
  let second = -7;
  const prober = new Prober({
    ...probe,
    restart: () => seen["restart" in seen ? "again" : "restart"] = second,
  });
  for (; second < 100; second++) {
    await prober.tick();
    await nextTurn();
    if (prober.isInDoubt) seen.doubt ??= second;
    if (prober.failure !== undefined) seen.failure ??= second;
    else if ("failure" in seen) seen.recovery ??= second;
  }
  return seen;
}

Deno.test("a helper that hangs is restarted once, before its node has a condition", async () => {
  const seen = await history({ run: never, isBusy: () => Promise.resolve(false) });
  assert.deepEqual(seen, { doubt: 3, restart: 10, failure: 15 });
});

Deno.test("a part that is merely slow has a minute to answer", async () => {
  assert.deepEqual(await history({ run: never }), { doubt: 3, restart: 40, failure: 60 });
});

Deno.test("errors are a condition only if they last, and one pass ends it", async () => {
  const failing = (count: number) => ({
    run: () => count-- > 0 ? Promise.reject(new Error("EIO")) : Promise.resolve(),
  });
  assert.deepEqual(await history(failing(14)), { doubt: 3 });
  assert.deepEqual(await history(failing(20)), { doubt: 3, failure: 15, recovery: 20 });
});
