import assert from "node:assert/strict";
import { nameWithTime } from "../../../../runtime/volumes/names.ts";
import { addCopy, beginMirroring, beginMount, markInSync } from "../../../storage/mirrors/core/steps.ts";
import { NO_REWIND, rewind } from "../../../storage/volumes/core/epochs.ts";
import { isGone, planLoss } from "./loss_plan.ts";
import { NOW_MS, Scene } from "../../check/core/testing.ts";
import { incompleteStamp, type Stamp } from "../../../../runtime/mirror/stamp.ts";
import { chooseOutdated } from "../../check/core/lost_copies.ts";

function sceneWithout(size: number, ...dead: string[]): Scene {
  const scene = new Scene(size);
  scene.set(dead, { life: "unreachable" });
  return scene;
}

/** Returns the ages of the backups that are restored, in minutes, by volume. */
function agesOf(scene: Scene, ...names: string[]) {
  const volumes = planLoss(scene, names).groups.flatMap(({ volumes }) => volumes);
  return Object.fromEntries(
    volumes.map((
      each,
    ) => [each.register.name, isGone(each) ? "gone" : each.movedTo ?? (NOW_MS - each.atMs!) / 60_000]),
  );
}

Deno.test("only nodes that are named and not alive are declared lost", () => {
  const scene = sceneWithout(3, "n1", "n2");
  assert.throws(() => planLoss(scene, ["n9"]), /no node has this name/);
  assert.throws(() => planLoss(scene, ["n1", "n3"]), /"n3" lost: it is alive/);
  assert.throws(
    () => planLoss(scene, ["n1"]),
    /the remaining nodes are not a majority without n2, .* if it is lost too/,
  );
  assert(planLoss(scene, ["n1", "n2"]).overridesMajority);
  assert(!planLoss(sceneWithout(3, "n1"), ["n1"]).overridesMajority);
});

Deno.test("the plan warns that a share does not reject its old writer", () => {
  const scene = sceneWithout(3, "n1");
  const share = { type: "share" as const, source: "nfs://nas/films" };
  scene.run("media/writer.1", { mounts: [share] });
  scene.run("media/reader.1", { mounts: [{ ...share, readOnly: true }] });
  assert.match(planLoss(scene, ["n1"]).warnings.join(), /old instance of media\/writer.1; first turn .* off/);
});

Deno.test("a new generation begins only if the lost nodes were the majority of the voters", () => {
  const scene = sceneWithout(7, "n1", "n2");
  scene.volume("pg");
  scene.volume("kept", {}, { holder: "n3" });
  assert.throws(() => planLoss(scene, ["n1"]), /volume "pg" needs the vote of n2/);
  const plan = planLoss(scene, ["n1", "n2"]);
  assert(plan.overridesMajority);
  assert.deepEqual(plan.outvoted.map(({ name }) => name), ["pg", "kept"]);
  scene.set(["n2"], { life: "live" });
  assert.deepEqual(planLoss(scene, ["n1"]).outvoted, []);
});

Deno.test("volumes that belong together are restored from one restore point", () => {
  const scene = sceneWithout(5, "n1", "n5");
  const [a, b, c] = [
    scene.volume("a", { n2: [30, 15, 1] }),
    scene.volume("b", { n3: [30, 15] }),
    scene.volume("c"),
  ];
  scene.run("shop/one.1", {}, { volumes: [a, b] });
  scene.run("shop/two.1", {}, { volumes: [b, c] });
  scene.volume("idle", { n2: [7], n5: undefined });
  assert.deepEqual(agesOf(scene, "n1"), { a: 15, b: 15, c: "gone", idle: 7 });
  scene.volume("far", { n5: undefined });
  assert.throws(() => agesOf(scene, "n1"), /the backups of volume "far" are on n5/);
  assert.equal(agesOf(scene, "n1", "n5").far, "gone");
});

Deno.test("the offsite backup serves for groups of which the nodes lack a volume", () => {
  const scene = sceneWithout(3, "n1");
  scene.offsite = { everyMs: 3_600_000, problem: "", isLate: false };
  const [a, b] = [scene.volume("a", { n2: [5] }), scene.volume("b"), scene.volume("c", { n2: [90] })];
  for (const volume of scene.volumes) volume.offsiteAtMs = NOW_MS - 60 * 60_000;
  scene.run("db", {}, { volumes: [a, b] });
  assert.deepEqual(agesOf(scene, "n1"), { a: 60, b: 60, c: 90 });
});

Deno.test("the offsite backup serves if other backups are outdated or from different times", () => {
  const scene = sceneWithout(3, "n1");
  scene.offsite = { everyMs: 3_600_000, problem: "", isLate: false };
  const [a, b] = [scene.volume("a", { n2: [5] }), scene.volume("b", { n2: [6] })];
  scene.volume("recent", { n2: [90] });
  scene.volume("old", { n2: [40_000] });
  for (const volume of scene.volumes) volume.offsiteAtMs = NOW_MS - 60 * 60_000;
  scene.run("db", {}, { volumes: [a, b] });
  assert.deepEqual(agesOf(scene, "n1"), { a: 60, b: 60, recent: 90, old: 60 });
});

Deno.test("the name of a machine that was installed again means its former identity", () => {
  const scene = new Scene(4);
  scene.set(["n1"], { life: "revoked", name: "n4" });
  assert.throws(() => planLoss(scene, ["n4"]), /it is alive/);
  scene.volume("pg", { n2: [1] });
  assert.deepEqual(planLoss(scene, ["n4"]).nodes.map(({ id }) => id), ["n1"]);
});

Deno.test("the plan says which workloads do not start again", () => {
  const scene = sceneWithout(3, "n1");
  scene.run("plain");
  scene.run("folder", { mounts: [{ type: "bind", source: "/srv" }] });
  scene.run("bound", { node: "n1" });
  scene.run("secret", {}, { isComplete: false });
  const blockers = planLoss(scene, ["n1"]).groups.map(({ workloads: [{ obstacle }] }) =>
    obstacle?.split(";")[0]
  );
  assert.deepEqual(blockers, [
    undefined,
    "its bind mount /srv was on the lost node",
    "it may run only on n1",
    "no other node has its configuration",
  ]);
});

Deno.test("an undecided move is completed only with complete copies that no backup outdates", () => {
  const scene = sceneWithout(3, "n1");
  const receive = (name: string, backups: number[], { isComplete = true } = {}) => {
    const move = { id: name, from: "n1", volumeIds: [name], atMs: NOW_MS - 5 * 60_000 };
    const volumes = [scene.volume(name, { n3: backups })];
    scene.run(name, {}, { nodeId: "n2", volumes, isComplete: false, ...(isComplete && { move }) });
  };
  receive("unsaved", []);
  receive("saved", [9]);
  receive("outdated", [9, 1]);
  receive("withdrawn", [], { isComplete: false });
  assert.deepEqual(agesOf(scene, "n1"), { unsaved: "n2", saved: "n2", outdated: 1, withdrawn: "gone" });
  const [{ nodeId, workloads: [{ isMoved, obstacle }] }] = planLoss(scene, ["n1"]).groups;
  assert.deepEqual([nodeId, isMoved, obstacle], ["n2", true, undefined]);
});

Deno.test("data that a restore has replaced returns only if there is no other", () => {
  const scene = sceneWithout(3, "n1");
  scene.offsite = { everyMs: 60_000, problem: "", isLate: false };
  const restored = rewind(NO_REWIND, { atMs: NOW_MS - 30 * 60_000, untilMs: NOW_MS - 5 * 60_000 });
  scene.volume("a", { n2: [30, 15] }, restored).offsiteAtMs = NOW_MS - 10 * 60_000;
  scene.volume("b", { n2: [30, 15, 1] }, restored);
  scene.volume("c", { n2: [20, 15] }, restored);
  assert.deepEqual(agesOf(scene, "n1"), { a: 30, b: 1, c: 15 });
  assert.deepEqual(planLoss(scene, ["n1"]).warnings, [
    "volume c goes BACK to data that an earlier restore or failover had replaced, because it has no other backup",
  ]);
});

Deno.test("the plan names the copy that the sender of a move has set aside", () => {
  const scene = sceneWithout(3, "n1");
  scene.volume("a", { n2: [10] });
  const names = [
    nameWithTime("a", NOW_MS),
    nameWithTime("a", NOW_MS - 3_600_000),
    nameWithTime("ab", NOW_MS),
  ];
  for (const name of names) scene.volume(name, {}, { holder: "n2", holderName: "n2" });
  assert.deepEqual(planLoss(scene, ["n1"]).warnings, [
    `volume a has a copy that may be newer: ${names[0]} on n2`,
  ]);
});

Deno.test("a copy in sync comes before a backup, and is awaited unless it is lost too", () => {
  const scene = sceneWithout(5, "n1");
  const volume = scene.volume("pg", { n3: [5] }), primary = volume.register;
  const first = beginMirroring(primary, 0)(primary)!;
  volume.register = markInSync(primary, "m")(
    addCopy(first, { id: "m", nodeId: "n4", nodeName: "n4" })(first)!,
  )!;
  const [{ mirror, atMs }] = planLoss(scene, ["n1"]).groups[0].volumes;
  assert.deepEqual([mirror?.nodeId, atMs], ["n4", undefined]);
  scene.set(["n4"], { life: "unreachable" });
  assert.throws(() => planLoss(scene, ["n1"]), /has a copy in sync on n4, which cannot be reached/);
  assert.deepEqual(agesOf(scene, "n1", "n4"), { pg: 5 });
});

Deno.test("an outdated copy comes before an older backup, if it is provably complete", () => {
  const scene = sceneWithout(3, "n1");
  const volume = scene.volume("pg", { n3: [5] }), primary = volume.register;
  const first = beginMount(primary, { ids: [], from: undefined, mountId: "x" })(
    beginMirroring(primary, 0)(primary)!,
  )!;
  const register = volume.register = addCopy(first, { id: "m", nodeId: "n2", nodeName: "n2" })(first)!;
  const outcome = (stamp?: Stamp) => {
    scene.set(["n2"], { stamps: new Map([["m", stamp]]) });
    const { groups, warnings } = planLoss(scene, ["n1"]);
    return groups[0].volumes[0].mirror?.nodeId ?? warnings.join();
  };
  const aged = (minutes: number) => ({ mountId: "x", epoch: 3, counter: 4, atMs: NOW_MS - minutes * 60_000 });
  assert.match(outcome(aged(6)), /a backup is newer/);
  assert.match(outcome(incompleteStamp("y")), /partly overwritten/);
  assert.match(outcome(undefined), /no record that it is complete.* kept as the file ext4.img/);
  assert.equal(outcome(aged(4)), "n2");
  // In a group whose other volume has no copy, only if there is no backup of both.
  const chosen = (backupMs?: number) =>
    chooseOutdated([{ register, backupMs }, { register: primary, backupMs }], { snapshot: scene }).size;
  assert.deepEqual([chosen(1), chosen(undefined)], [0, 1]);
});
