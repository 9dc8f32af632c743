import assert from "node:assert/strict";
import { MISSING_MS } from "./limits.ts";
import { AppBench } from "./testing.ts";

Deno.test("a failed replica without a restart policy does not run again when its node is lost", () => {
  const bench = new AppBench();
  const web = { image: "web:v1", template: { imageRef: "web:v1", restart: "on-failure:1" } };
  bench.deploy({ import: { image: "import:v1" }, web });
  bench.advance(60_000);
  for (const { workload } of bench.instances.values()) workload.status = "failed";
  bench.changed();
  bench.advance(1_000);
  bench.instances.clear();
  bench.changed();
  bench.advance(4 * MISSING_MS);
  assert.deepEqual(bench.running, ["web.1 v1"]);
});
