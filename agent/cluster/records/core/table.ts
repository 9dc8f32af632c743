import { crc32 } from "node:zlib";
import { BUCKETS, MAX_HISTORY, MAX_HISTORY_BYTES, REVISION_TOMBSTONE_MS, TOMBSTONE_MS } from "./limits.ts";
import {
  DENIED_PREFIX,
  digestOf,
  type Quota,
  quotaOf,
  REQUEST_PREFIX,
  type SignedRecord,
  sizeOf,
} from "./record.ts";

/** A revision in the history. It lost a conflict with a concurrent revision, or was removed without a tombstone. */
export interface LostRecord {
  record: SignedRecord;
  reason: string;
}

/** A change of the record table, stored as one entry of the record file. */
export type TableEntry =
  | { kind: "record"; record: SignedRecord }
  | { kind: "lost"; lost: LostRecord }
  /** Removes a record without a tombstone. */
  | { kind: "forgotten"; key: string }
  /** Time of the last sync with another member, milliseconds since the epoch, and the highest known Lamport counter. */
  | { kind: "progress"; syncedAtMs: number; counter: number };

/** Number of a quota's records and tombstones, and the size of their keys and values. */
export interface Usage {
  size: number;
  bytes: number;
}

/** All records of this node, with digests for the comparison with other members. */
export class RecordTable {
  /** Records of the general quota, in the order of their arrival. */
  readonly #general = new Map<string, SignedRecord>();
  /** Requests by hash bucket. They are many and change often, so listings and comparisons must not have to read them all. */
  readonly #requests = new Map<number, Map<string, SignedRecord>>();
  readonly #usage: Record<Quota, Usage> = { general: { size: 0, bytes: 0 }, requests: { size: 0, bytes: 0 } };
  readonly #buckets = new BigUint64Array(BUCKETS);
  #digest = 0n;
  #history: LostRecord[] = [];
  #historyBytes = 0;
  #counter = 0;
  #syncedAtMs = 0;

  /** Returns the latest revision of a record, which can be a tombstone. */
  get(key: string): SignedRecord | undefined {
    return (quotaOf(key) === "general" ? this.#general : this.#requests.get(bucketOf(key)))?.get(key);
  }

  /** All records and tombstones. */
  get records(): Iterable<SignedRecord> {
    return [this.#general, ...this.#requests.values()].values().flatMap((records) => records.values());
  }

  /** Yields the records and tombstones in the hash buckets that `isWanted` accepts. Requests come last. */
  *inBuckets(isWanted: (bucket: number) => boolean): Generator<SignedRecord> {
    for (const record of this.#general.values()) if (isWanted(bucketOf(record.key))) yield record;
    for (const [bucket, records] of this.#requests) if (isWanted(bucket)) yield* records.values();
  }

  /** Returns the records and tombstones whose key starts with `prefix`, unordered. */
  withPrefix(prefix: string): SignedRecord[] {
    const hasRequests = quotaOf(prefix) === "requests" || REQUEST_PREFIX.startsWith(prefix);
    return [...hasRequests ? this.records : this.#general.values()].filter(({ key }) =>
      key.startsWith(prefix)
    );
  }

  get usage(): Readonly<Record<Quota, Readonly<Usage>>> {
    return this.#usage;
  }

  /** Highest Lamport counter of all known revisions. */
  get counter(): number {
    return this.#counter;
  }

  /** Revisions that lost a conflict or were dropped, oldest first. */
  get history(): readonly LostRecord[] {
    return this.#history;
  }

  /** Time of the last sync with another member, milliseconds since the epoch; 0 before the first sync. */
  get syncedAtMs(): number {
    return this.#syncedAtMs;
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
        this.#syncedAtMs = entry.syncedAtMs;
        this.#counter = Math.max(this.#counter, entry.counter);
    }
  }

  /** Removes expired tombstones. Returns their number. */
  expire(nowMs: number): number {
    const expired = [...this.records].filter((record) => isExpired(record, nowMs));
    for (const { key } of expired) this.#set(key, undefined);
    return expired.length;
  }

  /** Yields a snapshot of this table as entries, for the compaction of the record file. */
  *entries(): Generator<TableEntry> {
    yield { kind: "progress", syncedAtMs: this.#syncedAtMs, counter: this.#counter };
    for (const lost of this.#history) yield { kind: "lost", lost };
    for (const record of this.records) yield { kind: "record", record };
  }

  /** Re-encrypts the records in the history with `reseal`. Returns whether any of them changed. */
  resealHistory(reseal: (record: SignedRecord) => SignedRecord): boolean {
    const before = this.#history;
    this.#history = before.map((lost) => ({ ...lost, record: reseal(lost.record) }));
    return this.#history.some(({ record }, i) => record !== before[i].record);
  }

  #set(key: string, record: SignedRecord | undefined): void {
    const before = this.get(key);
    const bucket = bucketOf(key);
    const change = (before === undefined ? 0n : digestOf(before)) ^
      (record === undefined ? 0n : digestOf(record));
    this.#buckets[bucket] ^= change;
    this.#digest ^= change;
    const quota = quotaOf(key);
    const usage = this.#usage[quota];
    if (quota === "requests" && !this.#requests.has(bucket)) this.#requests.set(bucket, new Map());
    const records = quota === "general" ? this.#general : this.#requests.get(bucket)!;
    if (before !== undefined) {
      usage.size--;
      usage.bytes -= sizeOf(before);
      records.delete(key);
    }
    if (record === undefined) return;
    records.set(key, record);
    usage.size++;
    usage.bytes += sizeOf(record);
    this.#counter = Math.max(this.#counter, record.version.counter);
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

/** Returns the index of a key's hash bucket. */
export function bucketOf(key: string): number {
  return crc32(key) % BUCKETS;
}

/** Reports whether a record is a tombstone whose lifetime has ended. Tombstones of revocations never expire. */
export function isExpired({ key, value, atMs }: SignedRecord, nowMs: number): boolean {
  const isFrequent = ["app-revision/", "content/", "volume/"].some((prefix) => key.startsWith(prefix));
  const lifetimeMs = isFrequent ? REVISION_TOMBSTONE_MS : TOMBSTONE_MS;
  return value === undefined && nowMs - atMs > lifetimeMs && !key.startsWith(DENIED_PREFIX);
}
