import assert from "node:assert/strict";
import { incompleteStamp, type Stamp } from "../../../../runtime/mirror/stamp.ts";
import { firstValue } from "../../volumes/core/epochs.ts";
import type { Register } from "../../volumes/core/register.ts";
import { hasDiverged, isOutdated, MAX_LINEAGE_MOUNTS } from "./lineage.ts";
import { type MirrorAge, mount } from "./protocol.ts";
import { addCopy, amend, beginMirroring, beginMount, endMount, markInSync } from "./steps.ts";

const A = { holder: "a", copyId: "a" };

function stamp(epoch: number, counter: number): Stamp {
  return { mountId: `m${epoch}`, epoch, counter, atMs: 1_000 * counter };
}

/** Returns a volume of node a with a mirror on b. Its mounts have ended with these stamps, and the latest is of epoch 99. */
function volume(...ends: Stamp[]): Register {
  const first = beginMirroring(A, 0)(
    firstValue({ id: "v", name: "v", createdAtMs: 1, holderName: "a", ...A }, []),
  )!;
  const mirrored = markInSync(A, "b")(addCopy(first, { id: "b", nodeId: "b", nodeName: "b" })(first)!)!;
  return ends.reduce((value, from) => beginMount(A, { ids: ["b"], from, mountId: "m99" })(value)!, mirrored);
}

/** Mounts a volume after a reboot of its primary. Returns what happens to the copies, or why it waits. */
function mountAfterBoot(value: Register, { own, mirror }: { own?: Stamp; mirror: MirrorAge }): string {
  const procedure = mount(A, { isUsable: () => true, newId: () => "new" }), done: string[] = [];
  let step = procedure.next();
  while (!step.done) {
    const effect = step.value;
    if (effect.kind === "change") value = effect.update(value)!;
    if (effect.kind === "fetch" && typeof mirror !== "string") own = mirror.stamp;
    if (effect.kind === "fetch" || effect.kind === "equalize") done.push(effect.kind);
    if (effect.kind === "mount") done.push(effect.mirrors.length > 0 ? "mount both" : "mount alone");
    step = procedure.next({ value, own: { stamp: own, isUninterrupted: false }, ages: [mirror] });
  }
  return step.value ?? done.join(", ") + (value.restoredAtMs > 0 ? `, as of ${value.restoredAtMs}` : "");
}

Deno.test("a copy has diverged if it is more than one step beyond the lineage", () => {
  const value = volume(stamp(10, 5), stamp(20, 9));
  const harmless = [undefined, incompleteStamp("x"), stamp(10, 2), stamp(10, 6), stamp(15, 6), stamp(99, 50)];
  for (const each of harmless) assert.ok(!hasDiverged(each, value), JSON.stringify(each));
  for (const each of [stamp(10, 7), stamp(15, 7), stamp(15, 3), stamp(20, 11)]) {
    assert.ok(hasDiverged(each, value), JSON.stringify(each));
  }
});

Deno.test("a missing lineage says nothing about earlier mounts", () => {
  const dropped = amend(A, { lineage: undefined })(volume(stamp(10, 5)))!;
  assert.ok(!isOutdated(stamp(10, 2), dropped));
  assert.ok(!hasDiverged(stamp(10, 2), endMount(A, stamp(20, 9))(dropped)!));
});

Deno.test("rule 8: a register remembers a limited number of mounts", () => {
  const ends = Array.from({ length: MAX_LINEAGE_MOUNTS + 1 }, (_, i) => stamp(10 + i, 5 + 5 * i));
  assert.deepEqual(ends.filter((each) => hasDiverged(each, volume(...ends))), [ends[0]]);
});

Deno.test("after its reboot, a primary continues with the newest copy in sync", () => {
  const unclean = volume(stamp(10, 5)), own = stamp(99, 9), clean = endMount(A, own)(unclean)!;
  const rows: [Register, Stamp | undefined, boolean, string][] = [
    [unclean, own, true, "fetch, mount both"],
    [unclean, own, false, "equalize, mount both"],
    [unclean, stamp(99, 10), false, "fetch, mount both"],
    [unclean, stamp(99, 7), false, "mount alone"],
    [clean, own, true, "mount both"],
    [clean, stamp(99, 8), false, "mount alone"],
    [clean, undefined, false, "equalize, mount both"],
  ];
  for (const [value, stamp, isUninterrupted, expected] of rows) {
    assert.equal(mountAfterBoot(value, { own, mirror: { stamp, isUninterrupted } }), expected);
  }
});

Deno.test("a primary that is known to be outdated waits for its mirror, or announces it", () => {
  const value = volume(stamp(10, 5)), own = stamp(10, 3);
  assert.match(mountAfterBoot(value, { own, mirror: "silent" }), /rolled back.*hypercore node lost b/);
  assert.equal(mountAfterBoot(value, { own, mirror: "gone" }), "mount alone, as of 3000");
  assert.match(mountAfterBoot(value, { own: incompleteStamp("x"), mirror: "gone" }), /is incomplete/);
});
