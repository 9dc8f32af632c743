import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { prepareSnapshots } from "../../../agent/storage/mirrors/volume_snapshots.ts";
import { VOLUME } from "./database.ts";
import type { Fault } from "./faults.ts";
import type { Machine } from "./machine.ts";
import { Process } from "./os/scheduler.ts";

/** Rounds with a reader of a snapshot, which stands in for a backup of hours. */
export const OF_SNAPSHOTS = {
  "a snapshot is read while a mirror reboots, until the database moves": {
    maxWaitMs: 25_000,
    maxStarts: 1,
    appliesTo: ({ copies, minCopies }) => minCopies < copies,
    async story(world, { holder, mirror, third }) {
      const read = await takeSnapshot(holder), table = await read();
      mirror.powerOff();
      await world.pass(0, 60_000);
      await world.heal();
      assert.equal(await read(), table, "the snapshot has changed");
      assert(await world.move(third, mirror), "the move fails");
      await assert.rejects(read(), /Cannot read a snapshot of .*: it was unmounted/);
    },
  },
  "a snapshot is read while its holder is cut off": {
    maxWaitMs: 25_000,
    maxStarts: 1,
    async story(world, { holder, mirror, third }) {
      const read = await takeSnapshot(holder);
      for (const other of [mirror, third]) {
        holder.severed.add(other);
        other.severed.add(holder);
      }
      // By then, a catch-up has overwritten the image.
      world.afterRound = () => assert.rejects(read(), /it was unmounted/);
    },
  },
} satisfies Record<string, Fault>;

/** Returns a function that reads the database's table from a new snapshot, and verifies that. */
async function takeSnapshot(machine: Machine): Promise<() => Promise<string>> {
  const onMachine = <T>(work: () => Promise<T>) => Process.current.receive(machine.kernel!.run(work));
  const snapshots = await onMachine(() =>
    prepareSnapshots([VOLUME], { primaryOf: () => machine.dataPath.mounted, signals: [], note: () => {} })
  );
  await onMachine(() => snapshots.take(snapshots.broken));
  return () =>
    onMachine(async () => {
      const table = readFileSync(`${await snapshots.open(VOLUME)}/data/table`, "utf8");
      await snapshots.verify();
      return table;
    });
}
