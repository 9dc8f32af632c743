import assert from "node:assert/strict";
import { firstValue } from "../../volumes/core/epochs.ts";
import { minCopiesOf, PLAIN } from "../../volumes/core/mirroring.ts";
import type { Mirroring, Register } from "../../volumes/core/register.ts";
import { limitingSpaces, lowerMinimum, nextSpareStep } from "./spare_steps.ts";

const DEFAULTS = { wanted: 3, defaultsFor: 2, minCopies: 2 };

/** Returns a volume on n1 with `count` copies in sync. */
function volume(count: number, settings: Partial<Mirroring>): Register {
  const copies = ["n1", "n2", "n3"].slice(0, count)
    .map((id) => ({ id, nodeId: id, nodeName: id, isInSync: true }));
  const own = { id: "pg", name: "pg", createdAtMs: 1, holder: "n1", holderName: "n1", copyId: "n1" };
  return { ...firstValue(own, []), mirroring: { ...PLAIN, ...settings, copies } };
}

function stepOf(value: Register, isUsable = (_nodeId: string) => true) {
  return nextSpareStep(value, isUsable);
}

Deno.test("a volume of an earlier release gets a spare and the default minimum", () => {
  const volumes = [volume(2, { wanted: 2 }), volume(3, { wanted: 3 })];
  assert.deepEqual(volumes.map((each) => stepOf(each)), ["add", "raise"]);
});

Deno.test("an explicit minimum gets no spare, and does not rise", () => {
  assert.equal(stepOf(volume(2, { wanted: 2, minCopies: 1 })), undefined);
  assert.equal(stepOf(lowerMinimum(1)(volume(3, { wanted: 3, minCopies: 2 }))!), undefined);
});

Deno.test("a lowered default rises only with three copies in sync on usable nodes", () => {
  const lowered = lowerMinimum(1)(volume(2, DEFAULTS))!;
  assert.deepEqual([minCopiesOf(lowered), lowered.mirroring!.wanted, stepOf(lowered)], [1, 2, "add"]);
  const complete = volume(3, { ...DEFAULTS, minCopies: 1 });
  assert.equal(stepOf(complete, (id) => id !== "n3"), "fill");
  assert.equal(stepOf(complete), "raise");
});

Deno.test("the fullest mirror limits the size of a volume only if it has no spare", () => {
  assert.deepEqual(limitingSpaces(volume(3, DEFAULTS), [9, 1]), [9]);
  assert.deepEqual(limitingSpaces(volume(2, DEFAULTS), [1]), [1]);
  assert.deepEqual(limitingSpaces(volume(3, { wanted: 3, defaultsFor: 3 }), [9, 1]), [1, 9]);
});
