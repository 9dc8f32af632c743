import assert from "node:assert/strict";
import { MAX_AWAITED_ATTEMPTS } from "./folder_versions.ts";
import { AppBench } from "./testing.ts";

/** Returns an application whose update has just failed, after an edit of its folder on n2. */
function failedUpdate(): AppBench {
  const bench = new AppBench();
  bench.dataOn = "n2";
  for (const [tag, conf] of [["v1", "good"], ["exit", "bad"]]) {
    const key = bench.deploy({ web: { image: `web:${tag}`, volume: "conf" } });
    bench.revisions.get(key)!.folderVersions = { conf };
    while (bench.phase === "rolling") bench.advance(100);
  }
  bench.log.length = 0;
  return bench;
}

function filesAndStarts({ log }: AppBench): string[] {
  return log.filter((step) => /^(files|start)/.test(step));
}

Deno.test("another controller puts the files back before the old replica starts", () => {
  const bench = failedUpdate();
  bench.kill("n1");
  bench.advance(60_000);
  assert.deepEqual(filesAndStarts(bench), ["files good", "start web.1 v1"]);
});

Deno.test("files that cannot be put back delay the old replica only briefly, and follow later", () => {
  const bench = failedUpdate();
  bench.failingRestores = MAX_AWAITED_ATTEMPTS;
  bench.advance(60_000);
  assert.deepEqual(filesAndStarts(bench), ["start web.1 v1", "files good"]);
});

Deno.test("the files are put back when their volume has failed over", () => {
  const bench = failedUpdate();
  bench.kill("n2");
  bench.advance(1_000);
  assert.deepEqual(filesAndStarts(bench), []);
  bench.dataOn = "n3";
  bench.advance(60_000);
  assert.deepEqual(filesAndStarts(bench), ["files good", "start web.1 v1"]);
});
