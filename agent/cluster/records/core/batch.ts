import { MAX_COUNTER_STEP, MAX_RECORDS, MAX_TOTAL_BYTES, MERGE_FACTOR } from "./limits.ts";
import {
  compareRecords,
  DENIED_PREFIX,
  isConcurrent,
  MEMBER_PREFIX,
  type Quota,
  quotaOf,
  type SignedRecord,
  sizeOf,
} from "./record.ts";
import { isExpired, type LostRecord, type RecordTable, type TableEntry, type Usage } from "./table.ts";

export type MergeOutcome = { kind: "taken" } | { kind: "known" } | { kind: "refused"; reason: string };

/**
 * Batch of changes to the record table that are written to disk together. Each change sees the effects of the earlier ones in the
 * batch.
 */
export class Batch {
  readonly entries: TableEntry[] = [];
  readonly #table: RecordTable;
  /** Changed records by key; undefined for records moved to the history. */
  readonly #changed = new Map<string, SignedRecord | undefined>();
  #counter: number;
  readonly #usage: Record<Quota, Usage>;

  constructor(table: RecordTable) {
    this.#table = table;
    this.#counter = table.counter;
    this.#usage = { general: { ...table.usage.general }, requests: { ...table.usage.requests } };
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

  /** Keys of the records that the batch has changed or moved to the history. */
  get keys(): string[] {
    return [...this.#changed.keys()];
  }

  get lost(): LostRecord[] {
    return this.entries.flatMap((entry) => entry.kind === "lost" ? entry.lost : []);
  }

  /**
   * Checks whether a client's write fits within the limits of the record store. Returns an error message if not; otherwise
   * undefined.
   */
  refusal(key: string, bytes: number): string | undefined {
    // Revocations may exceed the limits, so that a node can be revoked even when the store is full.
    const factor = key.startsWith(DENIED_PREFIX) ? MERGE_FACTOR : 1;
    return this.#overflow({ key, bytes, factor });
  }

  /** Adds a record that this node has written. It must be newer than the current revision. */
  write(record: SignedRecord): void {
    this.#set(record);
  }

  /** Merges a record that was received from another member. The newer revision wins. */
  merge(record: SignedRecord, nowMs: number): MergeOutcome {
    const { key, value, version: { counter } } = record;
    const before = this.get(key);
    if (before !== undefined && compareRecords(record, before) <= 0) return { kind: "known" };
    if (before?.value === undefined && isExpired(record, nowMs)) return { kind: "known" };
    if (value === undefined && key.startsWith(DENIED_PREFIX)) {
      return { kind: "refused", reason: "a revocation cannot be removed" };
    }
    // Otherwise a member could hide a writer that it has enrolled, whose records would stay in force where they have arrived.
    const isMember = key.startsWith(MEMBER_PREFIX) &&
      !this.get(DENIED_PREFIX + key.slice(MEMBER_PREFIX.length));
    if (value === undefined && isMember) {
      return { kind: "refused", reason: "it removes a member that was not revoked" };
    }
    if (counter > this.#counter + MAX_COUNTER_STEP) {
      return { kind: "refused", reason: `its counter ${counter} is implausible` };
    }
    const overflow = this.#overflow({ key, bytes: sizeOf(record), factor: MERGE_FACTOR });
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

  /** Moves a record from the table to the history, without a tombstone. */
  demote(record: SignedRecord, reason: string): void {
    this.#lose({ record, reason });
    this.entries.push({ kind: "forgotten", key: record.key });
    const usage = this.#usage[quotaOf(record.key)];
    usage.size--;
    usage.bytes -= sizeOf(record);
    this.#changed.set(record.key, undefined);
  }

  /** Adds a revision to the history, unless it is a request: no user has written it, and it would evict those that users have. */
  #lose(lost: LostRecord): void {
    if (quotaOf(lost.record.key) === "general") this.entries.push({ kind: "lost", lost });
  }

  #set(record: SignedRecord): void {
    const before = this.get(record.key);
    const usage = this.#usage[quotaOf(record.key)];
    usage.size += before === undefined ? 1 : 0;
    usage.bytes += sizeOf(record) - (before === undefined ? 0 : sizeOf(before));
    this.#counter = Math.max(this.#counter, record.version.counter);
    this.#changed.set(record.key, record);
    this.entries.push({ kind: "record", record });
  }

  #overflow({ key, bytes, factor }: { key: string; bytes: number; factor: number }): string | undefined {
    const before = this.get(key);
    const quota = quotaOf(key);
    const usage = this.#usage[quota];
    const what = quota === "general" ? "records" : "stored requests";
    if (before === undefined && usage.size >= factor * MAX_RECORDS) {
      return `there are ${usage.size} ${what}, the limit is ${factor * MAX_RECORDS}`;
    }
    const growth = bytes - (before === undefined ? 0 : sizeOf(before));
    if (growth > 0 && usage.bytes + growth > factor * MAX_TOTAL_BYTES) {
      return `all ${what} would have ${usage.bytes + growth} bytes, the limit is ${factor * MAX_TOTAL_BYTES}`;
    }
  }
}

function isSameContent(a: SignedRecord, b: SignedRecord): boolean {
  if (a.value === undefined || b.value === undefined || a.isSealed !== b.isSealed) return false;
  // Sealed values are salted, so equal ones cannot be recognized.
  return !a.isSealed && a.value.toHex() === b.value.toHex();
}
