import assert from "node:assert/strict";
import { fuzzHpack } from "./hpack.ts";
import { fuzzHttp1 } from "./http1.ts";

Deno.test("damaged HTTP/1 messages are refused, or relayed as llhttp reads them", async () => {
  const report = await fuzzHttp1({ seed: 20261226, cases: 5_000 });
  assert.ok(Object.values(report).every((count) => count > 1_000), JSON.stringify(report));
});

Deno.test("damaged header blocks are decoded and refused as by nghttp2", () => {
  const report = fuzzHpack({ seed: 20261226, cases: 10_000 });
  assert.ok(Object.values(report).every((count) => count > 1_000), JSON.stringify(report));
});
