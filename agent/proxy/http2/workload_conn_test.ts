import assert from "node:assert/strict";
import type { Conn } from "../io/conn.ts";
import { encodeHeaders, PREFACE } from "./frames.ts";
import { Http2WorkloadConn, MAX_TRACKED } from "./workload_conn.ts";

Deno.test("rule 8: requests that a server ignores are tracked up to a limit", async () => {
  const silent = { write: (bytes: Uint8Array) => Promise.resolve(bytes.length) } as Conn;
  const conn = new Http2WorkloadConn(silent, () => {});
  await conn.write(PREFACE);
  for (let n = 0; n <= MAX_TRACKED; n++) {
    await conn.write(encodeHeaders(2 * n + 1, Uint8Array.of(0x82), true));
  }
  assert.equal(conn.openStreams, MAX_TRACKED);
});
