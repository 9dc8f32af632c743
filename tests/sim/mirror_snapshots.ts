import assert from "node:assert/strict";
import type { MirrorDisks, SimFile } from "./mirror_disks.ts";
import type { Machine } from "./register_world.ts";

/** A provider's snapshots of the disks with copies. Votes do not go back here; that is a matter of the register alone. */
export class MirrorSnapshots {
  readonly #taken = new Map<SimFile, Pick<SimFile, "flushed" | "flushedStamp">[]>();

  constructor(readonly disks: MirrorDisks) {}

  /** Takes a snapshot of every copy, as a power cut would leave it. */
  take(): void {
    for (const file of this.disks.files.values()) {
      if (!this.#taken.has(file)) this.#taken.set(file, []);
      this.#taken.get(file)!.push({ flushed: file.flushed, flushedStamp: file.flushedStamp });
    }
  }

  /** Returns the copies of a machine without power to a snapshot. Recent ones are the most likely, because they are the hardest to notice. */
  restore(machine: Machine): void {
    const { files, world: { random } } = this.disks;
    assert(machine.agent === undefined);
    for (const file of files.values()) {
      const all = this.#taken.get(file);
      if (file.machine !== machine || all === undefined) continue;
      const snapshot = all.at(-1 - Math.floor(random.float() ** 4 * all.length))!;
      Object.assign(file, snapshot, {
        cached: snapshot.flushed,
        stamp: snapshot.flushedStamp,
        isRolledBack: true,
      });
    }
  }
}
