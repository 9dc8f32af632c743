import assert from "node:assert/strict";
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
