import assert from "node:assert/strict";
import { Code } from "@connectrpc/connect";
import { silentLog } from "../../runtime/lib/log.ts";
import { toConnectError } from "./errors.ts";

Deno.test("a caller that goes away in the middle of its request is not logged as a bug", () => {
  const logged: string[] = [];
  const log = { ...silentLog, error: (message: string) => void logged.push(message) };
  const closed = Object.assign(new Error("Premature close"), { code: "ERR_STREAM_PREMATURE_CLOSE" });
  assert.deepEqual([toConnectError(closed, log).code, logged], [Code.Unavailable, []]);
  assert.deepEqual([toConnectError(new Error("bug"), log).code, logged.length], [Code.Internal, 1]);
});
