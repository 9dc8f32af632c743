import { Buffer } from "node:buffer";
import { hash } from "node:crypto";
import { MAX_ANCESTORS } from "./limits.ts";
import { kindOf } from "./quotas.ts";
import { ancestorsOf, isMemberKey, shortened, type SignedRecord } from "./record.ts";

/**
 * Key prefix of the records "eviction/KIND/WRITER-COUNTER". No key is used twice, so that a node which removes an eviction that its own
 * includes cannot remove a later one from the other side of a partition.
 */
export const EVICTION_PREFIX = "eviction/";

/** Size of the Bloom filter of removed keys, bytes. */
const FILTER_BYTES = 65_536;
/** Offsets in a key's SHA-256 of the numbers that select its bits in that filter. */
const FILTER_OFFSETS = [8, 12, 16, 20];
/** Position of the kept keys in a record, bytes; see {@linkcode Eviction.encode}. */
const KEPT_OFFSET = FILTER_BYTES + 4;
/** Stands in a horizon for the writers that a full version vector has omitted. */
const ANY_WRITER = "*";

/** A record or tombstone, as far as an eviction looks at it. */
export type Revision = Pick<SignedRecord, "key" | "version">;

/**
 * A summary of all evicted tombstones of one kind of records, which does not grow with their number. It takes their place: members
 * drop and refuse what it {@linkcode covers}. No clock has a part in that.
 */
export class Eviction {
  private constructor(
    readonly kind: string,
    /** For each writer, the highest counter among the tombstones and the revisions that these have replaced. */
    private readonly horizon: ReadonlyMap<string, number>,
    /** Bloom filter of the tombstones' keys. */
    private readonly removed: Uint8Array,
    /** Hashes of the keys that the cluster still had. */
    private readonly kept: ReadonlySet<bigint>,
  ) {}

  /** Sums up `tombstones` and the `former` evictions of their kind. `others` are the remaining records and tombstones of that kind. */
  static of(
    tombstones: readonly SignedRecord[],
    { others, former }: { others: readonly Revision[]; former: readonly Eviction[] },
  ): Eviction {
    const horizon = new Map<string, number>();
    const raise = (counter: number, writer: string) => {
      if (counter > (horizon.get(writer) ?? 0)) horizon.set(writer, counter);
    };
    const removed = new Uint8Array(FILTER_BYTES);
    for (const each of former) {
      each.horizon.forEach(raise);
      each.removed.forEach((byte, at) => removed[at] |= byte);
    }
    // This node may lack some of the records that were kept before.
    const kept = former.reduce((all, each) => all.intersection(each.kept), new Set(former.at(0)?.kept));
    for (const { key } of others) kept.add(hashesOf(key).id);
    for (const tombstone of tombstones) {
      const { key, version } = tombstone;
      const { id, bits } = hashesOf(key);
      kept.delete(id);
      for (const bit of bits) removed[bit >> 3] |= 1 << bit % 8;
      const replaced = ancestorsOf(tombstone).filter(({ counter, writer }) =>
        Number.isInteger(counter) && counter < version.counter && writer !== undefined
      );
      for (const { counter, writer } of [version, ...replaced]) raise(counter, shortened(writer));
      if (replaced.length >= MAX_ANCESTORS) raise(replaced.at(-1)!.counter, ANY_WRITER);
    }
    return new Eviction(kindOf(tombstones[0].key), horizon, removed, kept);
  }

  /** Returns the eviction in a record; undefined for tombstones and other records. Throws an Error if it is invalid. */
  static in({ key, value, version }: SignedRecord): Eviction | undefined {
    if (value === undefined || !key.startsWith(EVICTION_PREFIX)) return undefined;
    const [, kind] = key.split("/");
    if (!isEvictable(`${kind}/`)) {
      throw new Error("this range tombstone includes records that must never be deleted");
    }
    const bytes = Buffer.from(value);
    const count = bytes.readUInt32LE(FILTER_BYTES);
    const kept = new Set<bigint>();
    for (let i = 0; i < count; i++) kept.add(bytes.readBigUInt64LE(KEPT_OFFSET + 8 * i));
    const horizon = new Map<string, number>(JSON.parse(bytes.toString("utf8", KEPT_OFFSET + 8 * count)));
    if (!horizon.values().every((counter) => Number.isInteger(counter) && counter < version.counter)) {
      throw new Error("this range tombstone includes records that are newer than itself");
    }
    return new Eviction(kind, horizon, value.subarray(0, FILTER_BYTES), kept);
  }

  /**
   * Returns the value of its record: the filter, the number of kept keys in 32 bits, their hashes in 64 bits each, and the horizon as a
   * JSON array of pairs. Numbers are little-endian.
   */
  encode(): Uint8Array {
    const bytes = Buffer.alloc(KEPT_OFFSET + 8 * this.kept.size);
    bytes.set(this.removed);
    let offset = bytes.writeUInt32LE(this.kept.size, FILTER_BYTES);
    for (const id of this.kept) offset = bytes.writeBigUInt64LE(id, offset);
    return new Uint8Array(Buffer.concat([bytes, Buffer.from(JSON.stringify([...this.horizon]))]));
  }

  /**
   * Reports whether a revision is one of the evicted tombstones, or was removed by one. That the evicting node did not have it is not
   * enough: the horizon spares what was written while that node was away, and the filter what it has missed or lost before.
   */
  covers({ key, version: { counter, writer } }: Revision): boolean {
    const { kind, horizon, removed, kept } = this;
    if (kindOf(key) !== kind) return false;
    if (counter > Math.max(horizon.get(shortened(writer)) ?? 0, horizon.get(ANY_WRITER) ?? 0)) return false;
    const { id, bits } = hashesOf(key);
    return !kept.has(id) && bits.every((bit) => removed[bit >> 3] & 1 << bit % 8);
  }
}

/**
 * Selects the tombstones to evict from the records of one quota: none if there are at most `limit`, and otherwise the older half of
 * those of the kind that has the most. So many image names never displace the tombstones of a few tokens.
 */
export function tombstonesToEvict(records: readonly SignedRecord[], limit: number): SignedRecord[] {
  const all = records.filter(({ key, value }) => value === undefined && isEvictable(key));
  if (all.length <= limit) return [];
  const [most] = [...Map.groupBy(all, ({ key }) => kindOf(key)).values()].sort((a, b) => b.length - a.length);
  return most.sort((a, b) => a.version.counter - b.version.counter).slice(0, Math.ceil(most.length / 2));
}

/** The tombstones of the other kinds are few: some for each node, and one for each eviction. */
function isEvictable(key: string): boolean {
  return !isMemberKey(key) && !key.startsWith(EVICTION_PREFIX);
}

/** Returns what stands for a key among the kept ones, and its bits in the filter of the removed ones. */
function hashesOf(key: string): { id: bigint; bits: number[] } {
  const digest = hash("sha256", key, "buffer");
  const bits = FILTER_OFFSETS.map((offset) => digest.readUInt32LE(offset) % (8 * FILTER_BYTES));
  return { id: digest.readBigUInt64LE(0), bits };
}
