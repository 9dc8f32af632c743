import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { Code } from "@connectrpc/connect";
import { silentLog } from "../../runtime/lib/log.ts";
import { toConnectError } from "./errors.ts";

Deno.test("a caller that goes away in the middle of a call is not logged as a bug", () => {
  const logged: string[] = [];
  const log = { ...silentLog, error: (message: string) => void logged.push(message) };
  for (const code of ["ERR_STREAM_PREMATURE_CLOSE", "ERR_HTTP2_INVALID_STREAM"]) {
    const closed = Object.assign(new Error("closed"), { code });
    assert.deepEqual([toConnectError(closed, log).code, logged], [Code.Unavailable, []]);
  }
  assert.deepEqual([toConnectError(new Error("bug"), log).code, logged.length], [Code.Internal, 1]);
});

Deno.test("a call that is canceled while it waits is not logged as a bug", async () => {
  const log = { ...silentLog, error: (message: string) => assert.fail(message) };
  const signal = AbortSignal.abort();
  const fromTimer = await setImmediate(undefined, { signal }).catch((error) => error);
  for (const error of [signal.reason, fromTimer]) {
    assert.equal(toConnectError(error, log).code, Code.Canceled);
  }
});
