import { crc32 } from "node:zlib";
import { quotaOf } from "./kinds.ts";
import { RangeTombstone, type Revision } from "./range_tombstone.ts";
import { BUCKETS, MAX_HISTORY, MAX_HISTORY_BYTES, PARTS } from "./limits.ts";
import { PrefixIndex } from "./prefix_index.ts";
import { type Quota, type Usage, usageOfAll } from "./quotas.ts";
import { digestOf, type SignedRecord, sizeOf } from "./record.ts";

/**
 * A version of a record that is kept only in the history, because it lost a conflict with a concurrent
 * version or was removed without a tombstone.
 */
export interface LostRecord {
  record: SignedRecord;
  reason: string;
}

/** A change of the record table, stored as one entry of the record file. */
export type TableEntry =
  | { kind: "record"; record: SignedRecord }
  | { kind: "lost"; lost: LostRecord }
  /** Removes a record from this node's table without leaving a tombstone. */
  | { kind: "forgotten"; key: string }
  /**
   * Saves whether this node has synced its records with another member ({@linkcode RecordTable.hasSynced}),
   * and the counter for record versions ({@linkcode RecordTable.counter}).
   */
  | { kind: "progress"; hasSynced: boolean; counter: number };

/** All records of this node, with digests for the comparison with other members. */
export class RecordTable {
  /** Records and tombstones, in the order of their arrival. */
  readonly #records = new Map<string, SignedRecord>();
  /**
   * The records and tombstones, divided into buckets by hash for the comparison with other members. Each
   * bucket is divided further into parts, and maps each of its records to the index of the record's part.
   */
  readonly #inBuckets = Array.from({ length: BUCKETS }, () => new Map<SignedRecord, number>());
  readonly #values = new PrefixIndex<SignedRecord>();
  /** Number of records and tombstones by the id of their writer. */
  readonly #written = new Map<string, number>();
  readonly #usage = usageOfAll();
  readonly #buckets = new BigUint64Array(BUCKETS);
  #digest = 0n;
  #history: LostRecord[] = [];
  #historyBytes = 0;
  #counter = 0;
  #hasSynced = false;
  /**
   * Range tombstones (summaries of many old tombstones) by record key. A deleted range tombstone stays in
   * effect until its replacement arrives, because the replacement is large and replicates more slowly than
   * the deletion.
   */
  readonly #rangeTombstones = new Map<string, RangeTombstone>();

  /** Returns the latest revision of a record, which can be a tombstone. */
  get(key: string): SignedRecord | undefined {
    return this.#records.get(key);
  }

  /** All records and tombstones. */
  get records(): Iterable<SignedRecord> {
    return this.#records.values();
  }

  /**
   * Returns the records and tombstones of a hash bucket, each with the index of the bucket part that it
   * belongs to.
   */
  inBucket(bucket: number): ReadonlyMap<SignedRecord, number> {
    return this.#inBuckets[bucket];
  }

  /** Returns the records whose key starts with `prefix`, ordered by key, without tombstones. */
  withPrefix(prefix: string): readonly SignedRecord[] {
    return this.#values.list(prefix);
  }

  /** Returns whether the table contains any record or tombstone that the given node wrote. */
  hasWriter(nodeId: string): boolean {
    return this.#written.has(nodeId);
  }

  get usage(): Readonly<Record<Quota, Readonly<Usage>>> {
    return this.#usage;
  }

  /** Highest Lamport counter that this node has seen in any version of a record. */
  get counter(): number {
    return this.#counter;
  }

  /** Versions of cluster records that lost a conflict or were dropped, oldest first. */
  get history(): readonly LostRecord[] {
    return this.#history;
  }

  /** Whether this node has ever completed a sync, so that it had all the records of another member. */
  get hasSynced(): boolean {
    return this.#hasSynced;
  }

  /** XOR of the digests of all records; 0 without records. */
  get digest(): bigint {
    return this.#digest;
  }

  /** For each hash bucket, the XOR of its records' digests. */
  get buckets(): BigUint64Array {
    return this.#buckets;
  }

  apply(entry: TableEntry): void {
    switch (entry.kind) {
      case "record":
        return this.#set(entry.record.key, entry.record);
      case "lost":
        return this.#remember(entry.lost);
      case "forgotten":
        return this.#set(entry.key, undefined);
      case "progress":
        this.#hasSynced = entry.hasSynced;
        this.#counter = Math.max(this.#counter, entry.counter);
    }
  }

  /**
   * Returns the range tombstones for one kind of record. A range tombstone replaces many old deletion markers
   * with a single record.
   */
  rangeTombstonesOf(kind: string): RangeTombstone[] {
    return [...this.#rangeTombstones.values()].filter((each) => each.kind === kind);
  }

  /**
   * Returns whether this version of a record is known to be deleted because a range tombstone includes it. A
   * range tombstone is a summary of many old deletion markers.
   */
  isInRangeTombstone(revision: Revision): boolean {
    return this.#rangeTombstones.values().some((each) => each.covers(revision));
  }

  /**
   * Yields the complete content of this table of cluster records, as the entries with which its file is
   * rewritten during a compaction.
   */
  *entries(): Generator<TableEntry> {
    yield { kind: "progress", hasSynced: this.#hasSynced, counter: this.#counter };
    for (const lost of this.#history) yield { kind: "lost", lost };
    for (const record of this.records) yield { kind: "record", record };
  }

  /**
   * Re-encrypts the records in the history of lost revisions with `reseal`. Returns whether any of them
   * changed.
   */
  resealHistory(reseal: (record: SignedRecord) => SignedRecord): boolean {
    const before = this.#history;
    this.#history = before.map((lost) => ({ ...lost, record: reseal(lost.record) }));
    return this.#history.some(({ record }, i) => record !== before[i].record);
  }

  #set(key: string, record: SignedRecord | undefined): void {
    const rangeTombstone = record && RangeTombstone.in(record);
    if (rangeTombstone !== undefined) this.#addRangeTombstone(key, rangeTombstone);
    const before = this.get(key);
    if (before !== undefined) {
      this.#records.delete(key);
      this.#values.delete(key);
      this.#count(before, -1);
    }
    if (record === undefined) return;
    this.#records.set(key, record);
    if (record.value !== undefined) this.#values.add(record);
    this.#count(record, 1);
    this.#counter = Math.max(this.#counter, record.version.counter);
  }

  #addRangeTombstone(key: string, rangeTombstone: RangeTombstone): void {
    for (const [former, { kind }] of this.#rangeTombstones) {
      if (kind === rangeTombstone.kind && this.get(former)?.value === undefined) {
        this.#rangeTombstones.delete(former);
      }
    }
    this.#rangeTombstones.set(key, rangeTombstone);
  }

  /**
   * Adds a record to (`sign` 1) or removes it from (`sign` -1) the table's digests, hash buckets and usage
   * totals.
   */
  #count(record: SignedRecord, sign: 1 | -1): void {
    const hash = crc32(record.key);
    const bucket = hash % BUCKETS;
    const digest = digestOf(record);
    this.#buckets[bucket] ^= digest;
    this.#digest ^= digest;
    if (sign > 0) this.#inBuckets[bucket].set(record, Math.floor(hash / BUCKETS) % PARTS);
    else this.#inBuckets[bucket].delete(record);
    addUsage(this.#usage, record, sign);
    const { writer } = record.version;
    const written = (this.#written.get(writer) ?? 0) + sign;
    if (written > 0) this.#written.set(writer, written);
    else this.#written.delete(writer);
  }

  #remember(lost: LostRecord): void {
    this.#history.push(lost);
    this.#historyBytes += sizeOf(lost.record);
    this.#counter = Math.max(this.#counter, lost.record.version.counter);
    while (this.#history.length > MAX_HISTORY || this.#historyBytes > MAX_HISTORY_BYTES) {
      this.#historyBytes -= sizeOf(this.#history.shift()!.record);
    }
  }
}

/** Adds a record to (`sign` 1) or subtracts it from (`sign` -1) the usage of its quota. */
export function addUsage(all: Record<Quota, Usage>, record: SignedRecord, sign: 1 | -1): void {
  const usage = all[quotaOf(record.key)];
  usage.size += sign;
  usage.bytes += sign * sizeOf(record);
  if (record.value === undefined) usage.tombstones += sign;
}
