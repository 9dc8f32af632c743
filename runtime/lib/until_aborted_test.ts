import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { untilAborted } from "./until_aborted.ts";

Deno.test("work that fails after an abort does not end the process", async () => {
  const work = Promise.withResolvers<void>();
  await assert.rejects(untilAborted(work.promise, AbortSignal.abort(new Error("stopped"))), /stopped/);
  work.reject(new Error("the work failed"));
  await setImmediate();
});
