import assert from "node:assert/strict";
import { AppBench } from "./testing.ts";

Deno.test("a single worker never runs twice, also while its failed update is rolled back", () => {
  const bench = new AppBench();
  bench.deploy({ cron: { image: "cron:v1" } });
  bench.advance(60_000);
  bench.check = () => assert(bench.running.length <= 1, bench.running.join());
  for (const [tag, phase] of [["v2", "done"], ["sick", "failed"]]) {
    const key = bench.deploy({ cron: { image: `cron:${tag}` } });
    bench.revisions.get(key)!.singleWorkers = ["cron"];
    bench.advance(600_000);
    assert.deepEqual([bench.phase, bench.running], [phase, ["cron.1 v2"]]);
  }
});
