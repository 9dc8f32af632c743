import assert from "node:assert/strict";
import type { Random } from "../../../gossip/random.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import type { Primary, Snapshot } from "../../../runtime/mirror/contract.ts";
import { FULL_SPEED } from "../../../runtime/mirror/testing/store_node.ts";
import type { Records } from "./records.ts";

const { signal } = FULL_SPEED;

/** A snapshot, and the numbers of the records that were confirmed at its instant. */
interface Taken {
  snapshot: Snapshot;
  counts: Record<string, number>;
}

/** Stands in for the backups of a volume whose power is cut. Its snapshots end with the mount. */
export class SnapshotReaders {
  /** Records that were missing or too new in snapshots that passed their verification. */
  readonly #wrong: string[] = [];
  #reading: Promise<unknown> | undefined;

  private constructor(readonly holder: Primary, readonly records: Records, readonly first: Taken) {}

  /** Takes the first snapshot. */
  static async start(primary: Primary, records: Records): Promise<SnapshotReaders> {
    return new SnapshotReaders(primary, records, await take(primary, records));
  }

  /** Reads the first snapshot, which must be unbroken, and then takes and reads others until one fails. Returns at a random step of that. */
  async keepReading(random: Random): Promise<void> {
    await this.#read(this.first);
    const beganMs = performance.now();
    await this.#readNew();
    const repeat = async () => {
      for (;;) await this.#readNew();
    };
    this.#reading = Promise.allSettled([repeat()]);
    await sleep(random.float() * (performance.now() - beganMs));
  }

  /** Call it after the cut. */
  async assertRightOrBroken(): Promise<void> {
    await this.#reading;
    assert.deepEqual(this.#wrong, []);
    await assert.rejects(this.first.snapshot.verify());
  }

  async #readNew(): Promise<void> {
    const taken = await take(this.holder, this.records);
    await using _snapshot = taken.snapshot;
    await this.#read(taken);
  }

  async #read({ snapshot, counts }: Taken): Promise<void> {
    const wrong = await this.records.lostIn(`${await snapshot.open()}/data`, counts);
    await snapshot.verify();
    this.#wrong.push(...wrong);
  }
}

async function take(primary: Primary, records: Records): Promise<Taken> {
  const snapshot = await primary.prepareSnapshot(signal);
  return { snapshot, counts: await records.whilePaused(() => snapshot.take(signal)) };
}
