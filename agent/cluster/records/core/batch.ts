import { quotaOf, rulesOf } from "./kinds.ts";
import { RangeTombstone } from "./range_tombstone.ts";
import { MAX_COUNTER_STEP, MERGE_FACTOR } from "./limits.ts";
import { type Amount, levelOf, overflowOf, type Quota, QUOTAS, type Usage, usageOfAll } from "./quotas.ts";
import {
  compareRecords,
  DENIED_PREFIX,
  isConcurrent,
  MEMBER_PREFIX,
  type SignedRecord,
  sizeOf,
} from "./record.ts";
import { addUsage, type LostRecord, type RecordTable, type TableEntry } from "./table.ts";

export type MergeOutcome = { kind: "taken" } | { kind: "known" } | { kind: "refused"; reason: string };

/**
 * Batch of changes to the record table that are written to disk together. Each change sees the effects of the earlier ones in the
 * batch.
 */
export class Batch {
  readonly entries: TableEntry[] = [];
  /**
   * Records and tombstones that were dropped because a range tombstone (a summary of old deletions) marks
   * them as deleted.
   */
  readonly evicted: SignedRecord[] = [];
  readonly #rangeTombstones: RangeTombstone[] = [];
  readonly #table: RecordTable;
  /**
   * Changed records by key. The value is undefined for a record that was dropped, and is now only in the
   * history of dropped versions.
   */
  readonly #changed = new Map<string, SignedRecord | undefined>();
  #counter: number;
  readonly #usage: Record<Quota, Usage>;

  constructor(table: RecordTable) {
    this.#table = table;
    this.#counter = table.counter;
    this.#usage = usageOfAll(table.usage);
  }

  /** Returns the latest revision of a record, including pending changes. It can be a tombstone. */
  get(key: string): SignedRecord | undefined {
    return this.#changed.has(key) ? this.#changed.get(key) : this.#table.get(key);
  }

  /** Lamport counter for the next record that this node writes. */
  get nextCounter(): number {
    return this.#counter + 1;
  }

  /** Latest revision of each record that the batch has changed, including tombstones. */
  get records(): SignedRecord[] {
    return [...this.#changed.values()].filter((record) => record !== undefined);
  }

  /** Keys of the records that the batch has changed, or moved to the history of lost revisions. */
  get keys(): string[] {
    return [...this.#changed.keys()];
  }

  get lost(): LostRecord[] {
    return this.entries.flatMap((entry) => entry.kind === "lost" ? entry.lost : []);
  }

  /**
   * Checks whether the quota allows this node to write a record whose key and value total `bytes`. Returns
   * undefined if it does, and otherwise an error message with the remedy.
   */
  refusal(key: string, bytes: number, { isRestored = false } = {}): string | undefined {
    const { whenFull } = rulesOf(key);
    const exists = this.get(key)?.value !== undefined;
    if (isRestored || whenFull === "written" || (exists && whenFull === "replaced")) {
      return this.#mergeRefusal(key, bytes);
    }
    return overflowOf(levelOf(quotaOf(key), this.#usage), this.#growth(key, bytes));
  }

  /** Adds a record that this node has written. It must be newer than the current revision. */
  write(record: SignedRecord): void {
    this.#set(record);
  }

  /** Merges a record that was received from another member. The newer revision wins. */
  merge(record: SignedRecord): MergeOutcome {
    const { key, value, version: { counter } } = record;
    const before = this.get(key);
    if (before !== undefined && compareRecords(record, before) <= 0) return { kind: "known" };
    if (this.#table.isInRangeTombstone(record) || this.#rangeTombstones.some((each) => each.covers(record))) {
      return { kind: "known" };
    }
    if (value === undefined && key.startsWith(DENIED_PREFIX)) {
      return { kind: "refused", reason: "a revocation cannot be removed" };
    }
    // Accept the removal of a node's member record only after that node's revocation. Otherwise, a member
    // could enrol a node and then hide it, while the records that the hidden node wrote stay in force
    // wherever they have already been replicated.
    const isMember = key.startsWith(MEMBER_PREFIX) &&
      !this.get(DENIED_PREFIX + key.slice(MEMBER_PREFIX.length));
    if (value === undefined && isMember) {
      return { kind: "refused", reason: "it removes a member that was not revoked" };
    }
    if (counter > this.#counter + MAX_COUNTER_STEP) {
      return { kind: "refused", reason: `its counter ${counter} is implausible` };
    }
    const overflow = this.#mergeRefusal(key, sizeOf(record));
    if (overflow !== undefined) return { kind: "refused", reason: overflow };
    if (before?.value !== undefined && isConcurrent(record, before) && !isSameContent(record, before)) {
      const reason = `node ${record.version.writer} ${
        value === undefined ? "removed" : "changed"
      } it concurrently`;
      this.#lose({ record: before, reason });
    }
    this.#set(record);
    return { kind: "taken" };
  }

  /**
   * Removes a record from the table without leaving a tombstone. The removed version is kept, with `reason`,
   * in the history of dropped versions.
   */
  demote(record: SignedRecord, reason: string): void {
    this.#lose({ record, reason });
    this.#forget(record);
  }

  /**
   * Applies a range tombstone, a single record that stands for many deletions of cluster records. Drops the
   * individual tombstones that it replaces. If this node still has a record that was deleted, moves that
   * record to the history of lost revisions.
   */
  #evict(rangeTombstone: RangeTombstone): void {
    this.#rangeTombstones.push(rangeTombstone);
    for (const { key } of [...this.#table.records, ...this.records]) {
      const record = this.get(key);
      if (record === undefined || !rangeTombstone.covers(record)) continue;
      if (record.value === undefined) this.#forget(record);
      else this.demote(record, "the cluster removed it while this node was offline");
      this.evicted.push(record);
    }
  }

  #forget(record: SignedRecord): void {
    this.entries.push({ kind: "forgotten", key: record.key });
    addUsage(this.#usage, record, -1);
    this.#changed.set(record.key, undefined);
  }

  /**
   * Keeps a version of a record that has lost a conflict or was dropped in the history of such versions,
   * if the record's kind keeps one.
   */
  #lose(lost: LostRecord): void {
    if (rulesOf(lost.record.key).keepsHistory) this.entries.push({ kind: "lost", lost });
  }

  #set(record: SignedRecord): void {
    // If the record is a range tombstone, append the deletions that it causes before the record itself. If
    // the file write is cut short, the record is then missing too, so this node fetches and applies it again.
    const rangeTombstone = RangeTombstone.in(record);
    if (rangeTombstone !== undefined) this.#evict(rangeTombstone);
    const before = this.get(record.key);
    if (before !== undefined) addUsage(this.#usage, before, -1);
    addUsage(this.#usage, record, 1);
    this.#counter = Math.max(this.#counter, record.version.counter);
    this.#changed.set(record.key, record);
    this.entries.push({ kind: "record", record });
  }

  #mergeRefusal(key: string, bytes: number): string | undefined {
    const quota = quotaOf(key);
    const own = QUOTAS[quota].limit;
    const limit = { size: MERGE_FACTOR * own.size, bytes: MERGE_FACTOR * own.bytes };
    return overflowOf({ quota, used: this.#usage[quota], limit }, this.#growth(key, bytes));
  }

  #growth(key: string, bytes: number): Amount {
    const before = this.get(key);
    return before === undefined ? { size: 1, bytes } : { size: 0, bytes: bytes - sizeOf(before) };
  }
}

function isSameContent(a: SignedRecord, b: SignedRecord): boolean {
  if (a.value === undefined || b.value === undefined || a.isSealed !== b.isSealed) return false;
  // Treat encrypted values as different. They are salted, so comparing their bytes cannot show that the
  // plaintexts are equal.
  return !a.isSealed && a.value.toHex() === b.value.toHex();
}
