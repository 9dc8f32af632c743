import assert from "node:assert/strict";
import { memoryIdentity } from "../beacon/testing.ts";
import { compact } from "./log.ts";
import { missingRuns } from "./runs.ts";
import { testLog } from "./testing.ts";

const identity = memoryIdentity();

/** Returns a log with one proof for each generation. A negative number is the stop of that generation. */
function log(...generations: number[]): { lines: string[] } {
  const lines = testLog(identity, generations.length, (seq) => {
    const generation = generations[seq - 1];
    return { generation: Math.abs(generation), kind: generation < 0 ? "stop" : "start" };
  });
  return { lines };
}

Deno.test("the runs that are in no node's log are named", () => {
  assert.deepEqual(missingRuns([log(3, 4), log(1, 2, -2)], 4), []);
  assert.deepEqual(missingRuns([log(1, 3)]), [], "the chain shows that run 2 never started");
  assert.deepEqual(missingRuns([log(3)]), ["the proofs of runs 1 to 2 are missing"]);
  assert.deepEqual(missingRuns([log(1, -1, 3)]), ["the proofs of run 2 are missing"]);
  assert.deepEqual(missingRuns([log(1, -1, 3), log(2, -2)]), []);
  assert.deepEqual(missingRuns([log(1, -1)], 2), ["the proofs of run 2 are missing"]);
});

Deno.test("a checkpoint loses only the runs that ended within it", () => {
  const compacted = ({ lines }: { lines: string[] }) => ({
    lines: compact(lines, { identity, nowMs: 0, keptBytes: 1 }),
  });
  assert.deepEqual(missingRuns([compacted(log(1, 1, 1, 1))]), []);
  assert.deepEqual(missingRuns([compacted(log(1, 1, 2, 3))]), [
    "a checkpoint has replaced the proofs of runs 1 to 2",
  ]);
});
