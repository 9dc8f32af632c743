import assert from "node:assert/strict";
import { seededRandom } from "../../../../gossip/random.ts";
import { isReplaced, MAX_KEPT_SPANS, NO_REWIND, rewind } from "./epochs.ts";

Deno.test("after any restores, only backups that led to the current data count", () => {
  for (let seed = 1; seed <= 200; seed++) {
    const random = seededRandom(seed);
    // The times of the backups that led to each one, with its own.
    const lineages = new Map([[1, [1]]]);
    let [fields, lineage, isExact] = [NO_REWIND, [1], true];
    for (let nowMs = 2; nowMs < 40; nowMs++) {
      if (random.float() < 0.7) lineages.set(nowMs, lineage = [...lineage, nowMs]);
      else {
        const choices = random.float() < 0.2 ? [...lineages.keys()] : lineage.slice(-3);
        const atMs = choices[random.int(choices.length)];
        isExact &&= lineage.includes(atMs) && fields.keptSpans.length < MAX_KEPT_SPANS;
        [fields, lineage] = [rewind(fields, { atMs, untilMs: nowMs }), lineages.get(atMs)!];
      }
      const counted = [...lineages.keys()].filter((atMs) => !isReplaced(fields, atMs));
      const expected = lineage.filter((atMs) => isExact || atMs === lineage.at(-1) || counted.includes(atMs));
      assert.deepEqual(counted, expected, `seed ${seed}, at ${nowMs}`);
    }
  }
});

Deno.test("rule 8: beyond the limit, the oldest spans between restores count as replaced", () => {
  const times = Array.from({ length: MAX_KEPT_SPANS + 3 }, (_, i) => 10 * (i + 1));
  const fields = times.reduce((before, atMs) => rewind(before, { atMs, untilMs: atMs + 5 }), NO_REWIND);
  assert.equal(fields.keptSpans.length, MAX_KEPT_SPANS);
  assert.deepEqual(times.filter((atMs) => isReplaced(fields, atMs)), [20, 30]);
  assert.ok(times.every((atMs) => isReplaced(fields, atMs + 5)));
});
