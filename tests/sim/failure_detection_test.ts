import assert from "node:assert/strict";
import { detectionMs, isFalseAlarm } from "./failure_detection.ts";

const SEEDS = [1, 2, 3, 4];

Deno.test("the workload of a simulated machine without power is rescheduled within nine seconds", () => {
  for (const seed of SEEDS) {
    for (const nodes of [3, 5]) assert(detectionMs({ seed, nodes }) < 9_000, `seed ${seed}, ${nodes} nodes`);
  }
});

Deno.test("rule 2f: a stall or crash of an agent for ten seconds causes no rescheduling", () => {
  for (const seed of SEEDS) {
    const options = { seed, nodes: 3, loss: 0.02 };
    for (const kind of ["stall", "crash"] as const) {
      assert(!isFalseAlarm({ ...options, kind, durationMs: 10_000 }), `seed ${seed}, ${kind}`);
    }
    assert(!isFalseAlarm({ ...options, kind: "silence", durationMs: 3_000 }), `seed ${seed}`);
  }
});
