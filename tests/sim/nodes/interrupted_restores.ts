/** Restores in place of two mirrored volumes on different machines, with a fault after any of their steps. @module */
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { copiesOf, stagedOf } from "../../../agent/storage/volumes/core/mirroring.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { RESTORE_KEY, STATUS_FILE, VOLUME } from "./database.ts";
import { DATA_DIR, type Machine } from "./machine.ts";
import { between, shuffled } from "./os/random.ts";
import { scheduler } from "./os/scheduler.ts";
import { record } from "./timeline.ts";
import { CALM_MS, type World } from "./world.ts";

/** Number of interrupted restores in a round. */
const RESTORES = 4;
/** Number of events of all machines in which a restore copies the data, and in which it exchanges it. */
const [COPY_EVENTS, EXCHANGE_EVENTS] = [1_500, 1_200];
const OTHER = "uploads";

/** Asserts that each restore replaces both volumes or none, keeps what it replaces, and leaves nothing else. The first one has no fault. */
export async function interruptRestores(world: World): Promise<void> {
  const { third } = world.roles();
  const operate = async (line: string) => assert(await world.operate(third, line), `"${line}" fails`);
  await operate(
    `spawn web:1 --name files --node ${third.name} --volume ${OTHER}:/data:copies=2,min_copies=1,size=16m`,
  );
  await world.pass(CALM_MS);
  const keptCopies = () => third.registers.filter(({ name, holder }) => holder !== "" && name.includes("-"));
  // An earlier round may have set an outdated copy aside.
  const earlier = new Set(keptCopies().map(({ name }) => name));
  for (let count = 0; count <= RESTORES; count++) {
    const atMs = Math.round(scheduler.nowMs), { holder } = world.roles();
    let isReported = false, hasEnded = false;
    const restored = restore(world, atMs).then(
      () => isReported = true,
      (error) => record("operator", reasonOf(error)),
    ).finally(() => hasEnded = true);
    if (count === 0) assert(await restored, "the restore fails");
    else {
      const isStopped = () => hasEnded || !holder.containers.runs("db");
      if (count > 1) await world.until("the restore stops the database", isStopped, { everyMs: 5 });
      await scheduler.passEvents(between(0, count > 1 ? EXCHANGE_EVENTS : COPY_EVENTS));
      await interrupt(world, shuffled([holder, ...world.machines])[0]);
    }
    // A holder with a full disk moves its workloads away.
    await world.heal({ allowsExtraCopy: true });
    const leftovers = () => world.machines.flatMap(leftoversOn);
    await world.until("the restore has left nothing behind", () => leftovers().length === 0)
      .catch((error) => assert.fail(`${reasonOf(error)}; found ${leftovers().join(", ")}`));
    const isRestored = world.database.restoredAtMs === atMs;
    record("world", isRestored ? "the data is restored" : "the data is unchanged");
    assert(isRestored || !isReported, "a restore that has not happened is reported");
    for (const { name, restoredAtMs } of volumesOn(third)) {
      assert.equal(restoredAtMs === atMs, isRestored, `${name} is not of the same time as the database`);
    }
    const kept = keptCopies().filter(({ name }) => !earlier.has(name));
    assert.equal(kept.length, isRestored ? 2 : 0, "exactly the replaced images are kept");
    if (count === 0) {
      const { name } = kept.find(({ name }) => name.startsWith(VOLUME))!;
      const status = holder.disk.find(`${DATA_DIR}/volumes/${name}/data/${STATUS_FILE}`);
      assert.equal(
        new TextDecoder().decode(status?.data),
        world.database.lastStop!.status,
        "the kept image lacks what the database had not synced",
      );
    }
    for (const { name } of kept) await operate(`volume remove ${name}`);
  }
  for (const line of ["backup acknowledge shop", "stop files", `volume remove ${OTHER}`]) await operate(line);
}

/** Restores both volumes from a backup that has only its own time. */
function restore({ machines }: World, atMs: number): Promise<unknown> {
  const fill = (dir: string) =>
    Promise.resolve(writeFileSync(`${dir}/data/table`, JSON.stringify({ [RESTORE_KEY]: atMs })));
  const open = () => Promise.resolve({ atMs, content: { workload: "", target: "", fill } });
  for (const machine of machines) machine.withBackups(({ restorer }) => restorer.open = open);
  const [leader] = shuffled(machines), { signal } = new AbortController();
  const primaries = Object.fromEntries(volumesOn(leader).map(({ id, holder }) => [id, holder]));
  record("operator", `${leader.name} restores the volumes`);
  return leader.withBackups(({ inPlace }) => inPlace.lead(primaries, { atMs, signal }));
}

/** Lets a fault last briefly, or until the database serves in spite of it. */
async function interrupt(world: World, machine: Machine): Promise<void> {
  const [act] = shuffled([
    () => machine.killAgent(),
    () => machine.powerOff(),
    () => machine.losePackets(1),
    () => {
      record(machine.name, "* the disk is full");
      machine.disk.freeBytes = 0;
    },
  ]);
  act();
  await world.pass(0, 3_000);
  if (between(0, 1) < 0.5) return;
  await world.pass(CALM_MS);
  await world.until("the database serves during the fault", () => world.database.waitMs < CALM_MS);
}

function volumesOn({ registers }: Machine) {
  return registers.filter(({ name, holder }) => holder !== "" && [VOLUME, OTHER].includes(name));
}

function leftoversOn({ name, disk, registers }: Machine): string[] {
  const namesIn = (dir: string) => disk.find(dir) ? Array.from(disk.list(dir), ([name]) => name) : [];
  const listed = registers.flatMap(copiesOf).map(({ id }) => id);
  return [
    ...registers.flatMap(stagedOf).map(({ id }) => `the staged mirror ${id}`),
    ...namesIn(`${DATA_DIR}/volumes`).filter((name) => /^\.(restore|removed)-/.test(name)),
    ...namesIn(`${DATA_DIR}/volumes/.mirrors`).filter((name) => !listed.some((id) => name.includes(id))),
  ].map((found) => `${found} on ${name}`);
}
