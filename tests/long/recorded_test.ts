import assert from "node:assert/strict";
import { compare } from "../docker/comparison.ts";
import { startHypercore } from "../docker/engines.ts";
import { loadRecording } from "../docker/recording.ts";
import { SCENARIOS } from "../docker/scenarios.ts";

const PATIENCE_MS = 90_000;

Deno.test("services see what they saw on Docker, or deploy tells the difference", async (t) => {
  await using owned = new AsyncDisposableStack();
  const hypercore = await startHypercore(owned);
  for (const scenario of SCENARIOS) {
    const hasPassed = await t.step(scenario.name, async () => {
      const observations = await loadRecording(scenario);
      const { problems, transcript } = await compare(hypercore, {
        scenario,
        observations,
        patienceMs: PATIENCE_MS,
      });
      assert.ok(problems.length === 0, [...problems, transcript].join("\n"));
    });
    // Each difference takes all the patience.
    if (!hasPassed) break;
  }
});
