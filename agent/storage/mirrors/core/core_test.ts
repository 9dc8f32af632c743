import assert from "node:assert/strict";
import { abandon, endWait, firstValue, remove } from "../../volumes/core/epochs.ts";
import {
  copiesOf,
  copyAlarm,
  isInFirstSync,
  minCopiesOf,
  mirrorProblem,
} from "../../volumes/core/mirroring.ts";
import type { Register } from "../../volumes/core/register.ts";
import {
  type Candidate,
  leaderOf,
  MAX_LISTED_COPIES,
  nextChange,
  type PlacementView,
  verdictOf,
} from "./copy_plan.ts";
import { eventsBetween } from "./events.ts";
import {
  actionForFile,
  addCopy,
  amend,
  beginMirroring,
  beginMount,
  keepInSync,
  keepServing,
  markInSync,
  promote,
  promoteOutdated,
  removeCopy,
  setCopies,
  setMinCopies,
} from "./steps.ts";
import { chosenCopiesOf } from "../../volumes/core/spare.ts";
import { groupChanges, type GroupVolume, recoveredSize, sizeProblem } from "./mirror_settings.ts";

const A = { holder: "a", copyId: "a" };

/** Returns a volume of node a that should have two copies. Each letter is a mirror and its node; a capital one is in sync. */
function volume(mirrors: string): Register {
  const first = firstValue({ id: "v", name: "v", createdAtMs: 0, holderName: "a", ...A }, []);
  return [...mirrors].reduce((value, letter) => {
    const id = letter.toLowerCase();
    const added = addCopy(value, { id, nodeId: id, nodeName: id })(value)!;
    return id === letter ? added : markInSync(A, id)(added)!;
  }, beginMirroring(A, 0)(amend(A, { wanted: 2 })(first)!)!);
}

function plan(
  mirrors: string,
  given: Partial<PlacementView> & { of?: Record<string, Partial<Candidate>> } = {},
) {
  const candidates = [..."abcd"].map((id) => ({
    id,
    name: id,
    isEligible: true,
    hasGroup: false,
    ...given.of?.[id],
  }));
  const change = nextChange(volume(mirrors), { candidates, gone: [], overdue: [], ...given });
  return change &&
    (change.kind === "add" ? `add ${change.candidates.map(({ id }) => id).join("")}` : `remove ${change.id}`);
}

Deno.test("of a primary that drops its mirror and that mirror, only one succeeds", () => {
  const [drop, takeOver] = [keepInSync(A, []), promote({ from: "a", to: "b" })];
  assert.equal(takeOver(drop(volume("B"))!), undefined);
  assert.equal(drop(takeOver(volume("B"))!), undefined);
  for (const isClean of [true, false]) {
    assert.equal(copiesOf(takeOver(amend(A, { isClean })(volume("B"))!))[0].isInSync, isClean);
  }
});

Deno.test("a volume whose mirror is away reports the missing copy", () => {
  const value = volume("b");
  assert.equal(
    mirrorProblem(value, (id) => id === "b" ? "away" : "well"),
    "it has 1 of 2 copies in sync, b is missing",
  );
});

Deno.test("the file of a copy is deleted only if the volume has all its writes", () => {
  const value = volume("b"), file = { id: "b", generation: 0, epoch: value.epoch };
  const after = [
    volume(""),
    value,
    removeCopy(A, "b")(value),
    remove(value, "a")(value),
    remove(value, "c")(value),
    abandon(value),
  ];
  assert.deepEqual(after.map((each) => actionForFile(file, each!)), [
    "keep",
    "keep",
    "delete",
    "delete",
    "set-aside",
    "set-aside",
  ]);
});

Deno.test("copies go to the nodes of their group, to eligible ones, and to other zones", () => {
  assert.equal(plan("", { of: { a: { zone: "x" }, b: { zone: "x" }, c: { zone: "y" } } }), "add cdb");
  assert.equal(plan("", { of: { b: { isEligible: false }, d: { hasGroup: true } } }), "add dcb");
  assert.equal(plan("B", { of: { d: { hasGroup: true } } }), "add d");
  assert.equal(plan("BD", { of: { d: { hasGroup: true } } }), "remove b");
  assert.equal(plan("B", { movePeer: "d" }), "add d");
  assert.equal(plan("BD", { movePeer: "d" }), undefined);
});

Deno.test("a copy on an ineligible node stays until one on an eligible node is in sync", () => {
  const no = { isEligible: false }, b = { ...no, isIneligible: true };
  assert.deepEqual(["B", "Bd", "BD"].map((each) => plan(each, { of: { b, c: no } })), [
    "add d",
    undefined,
    "remove b",
  ]);
  assert.equal(plan("Bd", { of: { b }, overdue: ["d"] }), "remove d");
  assert.equal(plan("B", { of: { b: no } }), undefined, "its trouble may pass");
  assert.equal(plan("B", { of: { b: { ...b, hasGroup: true } } }), undefined, "its group decides");
  assert.deepEqual(["", "B"].map((each) => plan(each, { of: { b, c: no, d: no } })), ["add bcd", undefined]);
});

Deno.test("the volumes of a group follow the first one that has its mirrors", () => {
  const volumes = ["", "B", "CD"].map((each) => volume(each));
  assert.equal(leaderOf(volumes, () => true), volumes[1]);
  assert.equal(leaderOf(volumes, (id) => id !== "b"), volumes[2]);
});

Deno.test("a copy that stays away is discarded once its successor is in sync", () => {
  assert.equal(plan("b"), undefined);
  assert.deepEqual(["b", "bc", "bC"].map((each) => plan(each, { overdue: ["b"] })), [
    "add cd",
    undefined,
    "remove b",
  ]);
  assert.equal(plan("B", { gone: ["b"] }), "remove b");
});

Deno.test("rule 8: a register lists a limited number of copies", () => {
  const away = "stuvwxyz".slice(0, MAX_LISTED_COPIES - 1);
  assert.equal(plan(away, { overdue: [...away] }), "remove s");
});

Deno.test("only two equal copies outvote a third one", () => {
  const verdict = (differences: Record<string, number[]>) => verdictOf(new Map(Object.entries(differences)));
  assert.deepEqual(verdict({ b: [1] }), { outvoted: [], undecided: 1 });
  assert.deepEqual(verdict({ b: [1], c: [] }), { outvoted: ["b"], undecided: 0 });
  assert.deepEqual(verdict({ b: [1], c: [1] }), { outvoted: [], undecided: 1 });
});

Deno.test("a group has one number of copies, which only a new request changes", () => {
  const wanted = (group: Partial<GroupVolume>[], requested = 0, byDefault = 1) => {
    const volumes = group.map((each, at) => ({ name: String(at), isNew: false, sizeBytes: 0, ...each }));
    return Array.from(
      groupChanges(volumes, {
        copies: requested,
        minCopies: 0,
        byDefault: { copies: byDefault, minCopies: 0 },
      })
        .changes.values(),
      chosenCopiesOf,
    );
  };
  const set = { settings: { wanted: 3, requested: 2, sizeBytes: 0 } };
  assert.deepEqual(
    [wanted([{}]), wanted([{}], 1), wanted([{}], 0, 2), wanted([set], 2), wanted([set])].flat(),
    [],
  );
  assert.deepEqual(wanted([{ isNew: true }], 0, 2), [2]);
  assert.deepEqual(wanted([set, { isNew: true }]), [3]);
  assert.deepEqual(wanted([set], 1), [1]);
  assert.deepEqual(wanted([set, { ...set, isForeign: true }], 1), []);
  assert.match(sizeProblem(16 << 20, 20 << 20)!, /at least 24m/);
});

Deno.test("each change of the copies is one event", () => {
  const value = volume("B"), full = amend(A, { isNearlyFull: true })(value)!;
  const copy = (node: string, state: string) => `the copy of volume "v" on node "${node}" is ${state}`;
  assert.deepEqual(eventsBetween(volume(""), value), [copy("b", "in sync")]);
  assert.deepEqual(eventsBetween(value, volume("")), [copy("b", "removed")]);
  assert.deepEqual(eventsBetween(value, promote({ from: "a", to: "b" })(value)!), [
    'volume "v" of node "a" continues with the copy on node "b"',
    copy("a", "no longer in sync"),
  ]);
  assert.match(eventsBetween(value, full).join(), /^volume "v": it is nearly full/);
  assert.deepEqual(eventsBetween(full, full), []);
});

Deno.test("a recovered volume gets more than the size that is asked for only if its data needs that", () => {
  assert.deepEqual([0, 80, 90, 300].map((mib) => recoveredSize(100 << 20, mib << 20) >> 20), [
    100,
    100,
    180,
    600,
  ]);
});

Deno.test("no step lets a volume take writes on fewer than min_copies", () => {
  const raise = setMinCopies(A, { minCopies: 2 }), value = raise(volume("Bc"))!;
  const mount = (ids: string[]) => beginMount(A, { ids, from: undefined, mountId: "m" });
  assert.equal(raise(volume("b")), undefined);
  for (const step of [keepServing(A, ["c"]), removeCopy(A, "b"), mount([])]) {
    assert.equal(step(value), undefined);
  }
  assert.deepEqual(copiesOf(mount(["c"])(value)).map(({ isInSync }) => isInSync), [true, false, true]);
  const set = (wanted: number) => setCopies(A, { wanted, requested: 0, sizeBytes: 0 });
  assert.deepEqual([set(3)(value), set(2)(set(1)(value)!)].map(minCopiesOf), [2, 1]);
});

Deno.test("min_copies spreads in a group, but not to another application's volume", () => {
  const settings = { wanted: 3, requested: 3, sizeBytes: 0, minCopies: 2, requestedMin: 3 };
  const group = [{ name: "set", settings }, { name: "new" }, { name: "foreign", settings, isForeign: true }]
    .map((each) => ({ isNew: false, sizeBytes: 0, ...each }));
  const changes = (requested: number) =>
    Array.from(
      groupChanges(group, { copies: 0, minCopies: requested, byDefault: { copies: 1, minCopies: 0 } })
        .minimums,
      ([name, { minCopies }]) => `${name} ${minCopies}`,
    ).join();
  assert.deepEqual([0, 3, 1].map(changes), ["new 2", "new 2", "set 1,new 1"]);
});

Deno.test("one copy left is an alarm, two of three are not", () => {
  const alarms = ["bc", "Bc"].map((each) => copyAlarm(amend(A, { wanted: 3 })(volume(each))!, () => "well"));
  assert.deepEqual(alarms.map(Boolean), [true, false]);
});

Deno.test("only the time before the first mirror is in sync counts as the first sync", () => {
  const plain = firstValue({ id: "v", name: "v", createdAtMs: 0, holderName: "a", ...A }, []);
  const converting = setCopies(A, { wanted: 2, requested: 2, sizeBytes: 0 })(plain)!;
  const alone = beginMirroring(A, 0)(converting)!;
  const copying = addCopy(alone, { id: "b", nodeId: "b", nodeName: "b" })(alone)!;
  const resyncing = keepInSync(A, [])(markInSync(A, "b")(copying)!)!;
  const states = [converting, alone, copying, resyncing].map((each) => isInFirstSync(each, () => "well"));
  assert.deepEqual(states, [true, false, true, false]);
  assert.ok(!isInFirstSync(copying, (id) => id === "b" ? "away" : "well"));
});

Deno.test("continuing with an outdated copy is announced, and keeps the newer one", () => {
  const value = { ...volume("b"), leaseMs: 9 }, stamp = { mountId: "m", epoch: 2, counter: 5, atMs: 7 };
  const step = promoteOutdated(value, { copy: copiesOf(value)[1], stamp, nowMs: 8 }), next = step(value)!;
  assert.deepEqual([next.holder, next.restoredAtMs, next.priorLeaseMs], ["b", 7, 9]);
  assert.equal(actionForFile({ id: "a", generation: 0, epoch: 2 }, next), "set-aside");
  assert.equal(step(markInSync(A, "b")(value)!), undefined);
  // A mount does not restart the wait for the old lease, but another takeover does.
  assert.equal(endWait(next)(keepInSync(next, [])(next)!)?.priorLeaseMs, 0);
  assert.equal(endWait(next)(abandon(next)!), undefined);
});
