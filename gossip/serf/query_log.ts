import { LamportClock } from "./lamport.ts";

/** Maximum number of queries per Lamport time; further ones are dropped. */
export const MAX_QUERIES_PER_TIME = 256;

/**
 * Result of the deduplication of a message. `known`: received before, or too old. `too-many`: dropped because of a
 * limit.
 */
export type DedupVerdict = "new" | "known" | "too-many";

/** Deduplicates recent queries by Lamport time. */
export class QueryLog {
  readonly clock = new LamportClock();
  /** Queries with a Lamport time below this value are ignored. */
  minTime = 0;
  readonly #slots: ({ ltime: number; ids: number[] } | undefined)[];

  constructor(slots: number) {
    this.#slots = new Array(slots).fill(undefined);
  }

  /** Checks whether a Serf query is new rather than a duplicate. If so, remembers its Lamport time and id. */
  accept(ltime: number, id: number): DedupVerdict {
    if (!this.clock.witness(ltime) || ltime < this.minTime) return "known";
    const size = this.#slots.length;
    if (this.clock.time > size && ltime < this.clock.time - size) return "known";
    const index = ltime % size;
    let slot = this.#slots[index];
    if (slot === undefined || slot.ltime !== ltime) {
      if (slot !== undefined && slot.ltime > ltime) return "known";
      slot = { ltime, ids: [] };
      this.#slots[index] = slot;
    }
    if (slot.ids.includes(id)) return "known";
    if (slot.ids.length >= MAX_QUERIES_PER_TIME) return "too-many";
    slot.ids.push(id);
    return "new";
  }
}
