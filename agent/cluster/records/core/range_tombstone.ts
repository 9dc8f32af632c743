import { Buffer } from "node:buffer";
import { hash } from "node:crypto";
import { kindOf } from "./kinds.ts";
import { MAX_ANCESTORS } from "./limits.ts";
import { ancestorsOf, isMemberKey, shortened, type SignedRecord } from "./record.ts";

/**
 * Key prefix of range tombstones, whose keys have the form "eviction/KIND/WRITER-COUNTER". A key is never
 * reused. A node that deletes a superseded range tombstone therefore cannot accidentally delete a newer one
 * from the other side of a partition.
 */
export const RANGE_TOMBSTONE_PREFIX = "eviction/";

/** Size of the Bloom filter of removed keys, in bytes. */
const FILTER_BYTES = 65_536;
/** Byte offsets in a key's SHA-256 at which the key's bit positions in the Bloom filter are read. */
const FILTER_OFFSETS = [8, 12, 16, 20];
/** Byte offset of the list of kept keys in an encoded range tombstone; see `encode`. */
const KEPT_OFFSET = FILTER_BYTES + 4;
/**
 * Writer id that stands for all nodes in a range tombstone's `horizon`, the map from each writing node to its
 * highest deleted Lamport counter. It is needed when a deleted record's list of earlier writers was full, so
 * that some of its writers may be unknown.
 */
const ANY_WRITER = "*";

/** The fields of a record or tombstone that decide whether a range tombstone includes it. */
export type Revision = Pick<SignedRecord, "key" | "version">;

/**
 * A range tombstone: a summary that replaces many old tombstones of one kind of cluster records. Its size
 * does not grow with the number of tombstones. Members drop the record versions that it covers, and reject
 * them if they arrive later. This does not depend on any clock.
 */
export class RangeTombstone {
  private constructor(
    readonly kind: string,
    /**
     * Up to which version this range tombstone deletes records, for each node that wrote them. The value is
     * the highest Lamport counter among the individual tombstones that were replaced, and the record versions
     * that they deleted.
     */
    private readonly horizon: ReadonlyMap<string, number>,
    /** Bloom filter of the keys of the deleted records that this range tombstone stands for. */
    private readonly removed: Uint8Array,
    /**
     * Hashes of the keys that still existed when the range tombstone was created. These keys are never
     * treated as deleted.
     */
    private readonly kept: ReadonlySet<bigint>,
  ) {}

  /**
   * Creates a range tombstone, a single record that stands for many deleted records of one kind. It replaces
   * the individual `tombstones` and the `former` range tombstones. `others` are the records and tombstones of
   * that kind that it must not affect.
   */
  static of(
    tombstones: readonly SignedRecord[],
    { others, former }: { others: readonly Revision[]; former: readonly RangeTombstone[] },
  ): RangeTombstone {
    const horizon = new Map<string, number>();
    const raise = (counter: number, writer: string) => {
      if (counter > (horizon.get(writer) ?? 0)) horizon.set(writer, counter);
    };
    const removed = new Uint8Array(FILTER_BYTES);
    for (const each of former) {
      each.horizon.forEach(raise);
      each.removed.forEach((byte, at) => removed[at] |= byte);
    }
    // Collect the keys that the new range tombstone must not treat as deleted: those that all of the merged
    // range tombstones exempted, and those of this node's remaining records. This node's records alone would
    // not be enough, because it may be missing some.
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
    return new RangeTombstone(kindOf(tombstones[0].key), horizon, removed, kept);
  }

  /**
   * Decodes the range tombstone in a record. Returns undefined for ordinary tombstones and for other kinds of
   * records. Throws an Error if the range tombstone is invalid.
   */
  static in({ key, value, version }: SignedRecord): RangeTombstone | undefined {
    if (value === undefined || !key.startsWith(RANGE_TOMBSTONE_PREFIX)) return undefined;
    const [, kind] = key.split("/");
    if (!isCompactable(`${kind}/`)) {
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
    return new RangeTombstone(kind, horizon, value.subarray(0, FILTER_BYTES), kept);
  }

  /**
   * Encodes the range tombstone as a record value, in this order: the Bloom filter of removed keys, the
   * number of kept keys (32 bits), their hashes (64 bits each), and `horizon` as a JSON array of pairs.
   * Numbers are little-endian.
   */
  encode(): Uint8Array {
    const bytes = Buffer.alloc(KEPT_OFFSET + 8 * this.kept.size);
    bytes.set(this.removed);
    let offset = bytes.writeUInt32LE(this.kept.size, FILTER_BYTES);
    for (const id of this.kept) offset = bytes.writeBigUInt64LE(id, offset);
    return new Uint8Array(Buffer.concat([bytes, Buffer.from(JSON.stringify([...this.horizon]))]));
  }

  /**
   * Returns whether a version of a record counts as deleted by this range tombstone, which summarizes many
   * individual tombstones.
   *
   * A record that the range tombstone's creator never saw is not mistaken for a deleted one. If the record is
   * newer, its counter is above the highest deleted counter (`horizon`). If it is older, its key is not in
   * the Bloom filter of removed keys.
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
 * Selects the tombstones within one quota that should be compacted into a single range tombstone. Returns
 * none if there are at most `limit`. Otherwise, finds the kind of record with the most tombstones, and
 * returns the older half of them. This way, deleting many image names never causes the few tombstones of API
 * tokens to be compacted.
 */
export function tombstonesToCompact(records: readonly SignedRecord[], limit: number): SignedRecord[] {
  const all = records.filter(({ key, value }) => value === undefined && isCompactable(key));
  if (all.length <= limit) return [];
  const [most] = [...Map.groupBy(all, ({ key }) => kindOf(key)).values()].sort((a, b) => b.length - a.length);
  return most.sort((a, b) => a.version.counter - b.version.counter).slice(0, Math.ceil(most.length / 2));
}

/**
 * Returns whether the tombstone with this key may be merged with others into a range tombstone. The
 * tombstones of membership records and of range tombstones may not, but there are few of them.
 */
function isCompactable(key: string): boolean {
  return !isMemberKey(key) && !key.startsWith(RANGE_TOMBSTONE_PREFIX);
}

/**
 * Hashes a key. Returns the key's id in the set of kept keys, and its bit positions in the Bloom filter of
 * removed keys.
 */
function hashesOf(key: string): { id: bigint; bits: number[] } {
  const digest = hash("sha256", key, "buffer");
  const bits = FILTER_OFFSETS.map((offset) => digest.readUInt32LE(offset) % (8 * FILTER_BYTES));
  return { id: digest.readBigUInt64LE(0), bits };
}
