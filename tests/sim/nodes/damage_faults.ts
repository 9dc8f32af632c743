import assert from "node:assert/strict";
import { copiesOf } from "../../../agent/storage/volumes/core/mirroring.ts";
import { BLOCK_BYTES } from "../../../runtime/mirror/contract.ts";
import type { MemoryImage } from "../../../runtime/mirror/testing/memory_image.ts";
import { divergedFrom } from "../../../runtime/volumes/names.ts";
import { NO_WAIT_MS, VOLUME } from "./database.ts";
import type { Fault } from "./faults.ts";
import type { Machine } from "./machine.ts";
import { scheduler } from "./os/scheduler.ts";
import type { Roles, World } from "./world.ts";

/** A block that the database never writes. */
const BLOCK = 2;
/** Free space that is less than the reserve of a disk. */
const SCARCE_BYTES = 64 << 20;
/** Longest wait of the client, and the time in which the cluster reacts to a fault; milliseconds. */
const REACTION_MS = 25_000;

/** Rounds in which a disk silently changes a block. */
export const OF_DAMAGE = {
  "the holder's file system finds a damaged block, and its successor's an error": {
    maxWaitMs: REACTION_MS,
    maxStarts: 2,
    async story(world, { holder }) {
      assert(await world.operate(holder, `volume compare ${VOLUME}`), "the copies differ");
      const intact = await imageOn(holder).read([BLOCK]);
      await damage(holder);
      const successor = await raiseError(world);
      assert(successor !== holder, "no mirror takes over");
      await removeKeptCopies(world, [holder]);
      assert(await raiseError(world) === successor, "the volume is handed over again");
      for (const machine of world.database.copies) {
        assert(intact.equals(await imageOn(machine).read([BLOCK])), `the damage is on ${machine.name}`);
      }
      await removeKeptCopies(world, []);
    },
  },
  "the holder's file system finds a damaged block, and no disk has room": {
    maxWaitMs: REACTION_MS,
    maxStarts: 1,
    appliesTo: ({ copies, minCopies }) => minCopies < copies,
    async story(world, { holder }) {
      assert(await world.operate(holder, `volume compare ${VOLUME}`), "the copies differ");
      const mirrors = world.database.copies.filter((each) => each !== holder);
      for (const each of world.machines) if (!mirrors.includes(each)) each.disk.freeBytes = SCARCE_BYTES;
      await damage(holder);
      const successor = await raiseError(world);
      assert(world.database.copies.length === mirrors.length, "it does not go on with one copy less");
      assert.match((await successor.run("check --json")).out, /needs free space, so choose/);
      await removeKeptCopies(world, [holder]);
    },
  },
  "all machines lose power at a second error of the file system": {
    maxWaitMs: Infinity,
    async story(world, { holder }) {
      assert(await world.operate(holder, `volume compare ${VOLUME}`), "the copies differ");
      const successor = await raiseError(world);
      await removeKeptCopies(world, [holder]);
      await damage(successor);
      const checkVersions = await watchVersions(world);
      successor.dataPath.mounted!.raiseError();
      for (const each of world.machines) each.powerOff();
      await world.heal();
      await checkVersions();
      await removeKeptCopies(world, [successor]);
    },
  },
  "the holder's copy differs, and it reboots while no disk has room": {
    maxWaitMs: Infinity,
    appliesTo: ({ copies, minCopies }) => minCopies === copies,
    async story(world, { holder, mirror, third }) {
      const checkVersions = await findDifference(world, holder);
      holder.disk.freeBytes = third.disk.freeBytes = SCARCE_BYTES;
      holder.powerOff();
      holder.start();
      await world.pass(2 * REACTION_MS);
      const advice = `volume set ${VOLUME} --min-copies 1`;
      assert.match((await mirror.run("check --json")).out, RegExp(`needs free space, so choose.*${advice}`));
      assert(await world.operate(mirror, advice), "the advice fails");
      world.database.minCopies = 1;
      await world.until("the database serves with one copy less", () => world.database.waitMs < NO_WAIT_MS);
      await world.heal();
      await setMinCopies(world, world.options.minCopies);
      await checkVersions();
      await removeKeptCopies(world, [holder]);
    },
  },
  "two copies outvote a mirror that min_copies needs": {
    maxWaitMs: REACTION_MS,
    maxStarts: 0,
    appliesTo: ({ copies }) => copies === 3,
    async story(world, { holder, mirror }) {
      await setMinCopies(world, 3);
      await findDifference(world, mirror);
      // No comparison of the supervision may undo the verdict meanwhile.
      await world.pass(REACTION_MS);
      await setMinCopies(world, world.options.minCopies);
      await world.operate(holder, `volume compare ${VOLUME}`);
      await world.heal();
      await removeKeptCopies(world, [mirror]);
    },
  },
  "the holder's copy differs, it is drained, and the copies are renewed": {
    maxWaitMs: REACTION_MS,
    appliesTo: ({ copies, minCopies }) => copies === 2 && minCopies === 1,
    async story(world, { holder, mirror }) {
      const checkVersions = await findDifference(world, holder);
      assert(await world.operate(mirror, `node drain ${holder.name}`), "the drain fails");
      assert(await world.operate(mirror, `node uncordon ${holder.name}`), "it stays cordoned");
      assert(await world.operate(mirror, `volume set ${VOLUME} --copies 1 --snapshots`), "the mirror stays");
      await world.pass(REACTION_MS);
      assert(await world.operate(mirror, `volume set ${VOLUME} --copies 2`), "it gets no mirror");
      await world.heal();
      await checkVersions();
      await removeKeptCopies(world, [holder]);
    },
  },
  "the holder's copy differs, and a mirror reboots": withDifference("mirror", REACTION_MS),
  "the holder's copy differs, and it dies": withDifference("holder", REACTION_MS),
  "the holder's copy differs, and it reboots at once": withDifference("holder", 0),
} satisfies Record<string, Fault>;

/** Follows the advice of `check` for all copies that were set aside. Each of `owners` must have one. */
export async function removeKeptCopies(world: World, owners: readonly Machine[]): Promise<void> {
  const primary = world.database.primary!;
  const kept = primary.registers.filter(({ name, holder }) => holder !== "" && divergedFrom(name) === VOLUME);
  for (const { name } of owners) {
    assert(kept.some(({ holderName }) => holderName === name), `the copy on ${name} is not kept`);
  }
  for (const { name } of kept) {
    assert(
      (await primary.run("check --json")).out.includes(`volume remove ${name}`),
      "check does not name it",
    );
    assert(await world.operate(primary, `volume remove ${name}`), "a kept copy cannot be removed");
  }
}

/** Returns a round in which a machine loses power for `offMs` after a comparison has found a difference. Both versions must survive. */
function withDifference(failing: keyof Roles, offMs: number): Fault {
  return {
    maxWaitMs: REACTION_MS,
    async story(world, roles) {
      const machine = roles[failing];
      const checkVersions = await findDifference(world, roles.holder);
      const images = world.database.copies.map(imageOn);
      machine.powerOff();
      await world.pass(offMs);
      await world.heal();
      await checkVersions();
      await removeKeptCopies(world, [machine]);
      if (await world.operate(machine, `volume compare ${VOLUME}`)) return;
      await world.pass(REACTION_MS);
      assert(images.includes(imageOn(roles.third)), "a copy of the damage outvotes the last good one");
      roles.third.powerOff();
      await world.pass(REACTION_MS);
      await world.heal();
      await removeKeptCopies(world, [roles.third]);
    },
  };
}

/** Damages a machine's copy, and lets a comparison find that. Returns the check of {@linkcode watchVersions}. */
async function findDifference(world: World, machine: Machine): Promise<() => Promise<void>> {
  await damage(machine);
  assert(!await world.operate(machine, `volume compare ${VOLUME}`), "the damage goes unnoticed");
  return await watchVersions(world);
}

/** Returns a check that the images of the present copies still have their versions of the block. */
async function watchVersions(world: World): Promise<() => Promise<void>> {
  const images = world.database.copies.map(imageOn);
  const read = () => Promise.all(images.map((image) => image.read([BLOCK])));
  const before = await read();
  return async () =>
    assert((await read()).every((block, at) => block.equals(before[at])), "a differing block is overwritten");
}

async function setMinCopies(world: World, count: number): Promise<void> {
  const { database } = world;
  // The spare of the default settings does not count for an explicit minimum.
  const copies = count === 3 ? "--copies 3 " : "";
  assert(
    await world.operate(database.primary!, `volume set ${VOLUME} ${copies}--min-copies ${count}`),
    "min_copies stays",
  );
  database.minCopies = count;
}

/** Returns the machine that serves after an error of the mounted file system. */
async function raiseError(world: World): Promise<Machine> {
  world.database.primary!.dataPath.mounted!.raiseError();
  await world.pass(REACTION_MS);
  return world.database.primary!;
}

function damage(machine: Machine): Promise<void> {
  const data = new TextEncoder().encode(String(scheduler.nowMs).padEnd(BLOCK_BYTES));
  return imageOn(machine).write([BLOCK], data);
}

function imageOn(machine: Machine): MemoryImage {
  const copies = copiesOf(machine.registers.find(({ name }) => name === VOLUME));
  return machine.dataPath.imageOf(copies.find(({ nodeName }) => nodeName === machine.name)!.id);
}
