import assert from "node:assert/strict";
import { memoryIdentity } from "../beacon/testing.ts";
import { MAX_STAYS } from "./body.ts";
import { entryLine, peekLine, signBody } from "./entry.ts";
import { compact } from "./log.ts";
import { missingRuns } from "./runs.ts";
import { testLog } from "./testing.ts";
import { verifyLines } from "./verifier.ts";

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

function compacted(lines: string[], keptBytes = 1): string[] {
  return compact(lines, { identity, nowMs: 0, keptBytes });
}

function outcome(lines: string[]): { cpuUs: number; wallMs: number; missing: string[] } {
  const verdict = verifyLines(lines, { claim: identity });
  assert(verdict.result === "VALID", JSON.stringify(verdict));
  return { cpuUs: verdict.summary.cpuUs, wallMs: verdict.summary.wallMs, missing: missingRuns([{ lines }]) };
}

Deno.test("compactions change neither the totals nor the missing runs", () => {
  for (let seed = 1; seed <= 10; seed++) {
    let state = seed;
    const random = (limit: number) => (state = state * 48_271 % 2_147_483_647) % limit;
    const generations = [1];
    while (generations.length < 20) {
      const last = generations.at(-1)!;
      generations.push(last > 0 ? [last, -last, last + 1, last + 2][random(4)] : -last + 1 + random(2));
    }
    const whole = log(...generations).lines;
    let lines: string[] = [];
    for (const [i, line] of whole.entries()) {
      lines.push(line);
      if (random(4) > 0) continue;
      lines = compacted(lines, random(4_000));
      assert.deepEqual(outcome(lines), outcome(whole.slice(0, i + 1)), `seed ${seed}, proof ${i + 1}`);
    }
  }
});

Deno.test("a checkpoint merges the oldest stays beyond its limit", () => {
  const lines = compacted(log(...Array.from({ length: MAX_STAYS + 1 }, (_, i) => -(2 * i + 1))).lines);
  assert.equal(JSON.parse(lines[1]).body.runs.stays.length, MAX_STAYS);
  assert.equal(outcome(lines).missing[0], "the proofs of run 4 are missing");
});

Deno.test("a plain checkpoint loses only the runs that ended within it", () => {
  const plain = (lines: string[]) => {
    const [first, checkpoint, ...kept] = compacted(lines);
    const { runs: _, ...body } = JSON.parse(checkpoint).body;
    return [first, entryLine(signBody(body, identity)), ...kept];
  };
  assert.deepEqual(outcome(plain(log(1, 1, 1, 1).lines)).missing, []);
  const { lines } = log(1, 1, 2, 3, 4, 5);
  const upgraded = [...plain(lines.slice(0, 4)), ...lines.slice(4)];
  assert.deepEqual(outcome(upgraded).missing, [
    "a checkpoint of an earlier release has replaced the proofs of runs 1 to 2",
  ]);
  assert.deepEqual(outcome(compacted(upgraded)), outcome(upgraded));
});

Deno.test("a checkpoint with malformed runs is rejected", () => {
  const { body } = JSON.parse(compacted(log(1, 2, 3).lines)[1]);
  for (const change of [{ stays: [] }, { stays: [[1]] }, { lost: 1 }, { cpu_us: -1 }, { other: 1 }]) {
    const line = entryLine(signBody({ ...body, runs: { ...body.runs, ...change } }, identity));
    assert.equal(peekLine(line), undefined, JSON.stringify(change));
  }
});

Deno.test("a compaction after a key rotation leaves the log valid", async () => {
  const node = memoryIdentity();
  const lines = testLog(node, 4);
  await node.rotate(1_000);
  const short = compact(lines, { identity: node, nowMs: 0, keptBytes: 1 });
  assert.equal(verifyLines(short, { claim: node }).result, "VALID");
});
