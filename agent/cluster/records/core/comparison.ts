import { BUCKETS, PARTS, TOMBSTONE_MS } from "./limits.ts";
import { DENIED_PREFIX, digestOf, type RecordVersion, REQUEST_PREFIX, type SignedRecord } from "./record.ts";
import type { RecordTable } from "./table.ts";

/** Version and digest of a record, without its value. */
export interface ListedVersion {
  key: string;
  version: RecordVersion;
  digest: bigint;
}

/** Response of another member: the versions of its records in the hash buckets that differ. */
export interface Listing {
  entries: readonly ListedVersion[];
  /** Time of the responding member's last sync with any other member, in milliseconds since the epoch; 0 before the first. */
  syncedAtMs: number;
  /** Current time by the responding member's clock, milliseconds since the epoch. */
  nowMs: number;
  /** Whether the versions of all records are listed, not only those in differing buckets. */
  isComplete: boolean;
}

export interface Difference {
  /** Keys of the records to fetch from the other member. */
  wanted: string[];
  /**
   * Records to move to the history. Only this node still has them, so they were probably removed while it was offline. Empty unless
   * this node was offline for longer than the lifetime of tombstones.
   */
  extra: SignedRecord[];
  /** Whether this node is current after the transfer. */
  isCurrent: boolean;
  /** Time of the other member's last sync, if that member is outdated and this node is new, and therefore becomes outdated as well. */
  inheritedMs?: number;
}

/**
 * Returns the bucket digests to send for a comparison. If this node's last sync is older than the lifetime of tombstones,
 * returns an empty list, which requests the versions of all records.
 */
export function bucketsOf(table: RecordTable, nowMs: number): bigint[] {
  return nowMs - table.syncedAtMs > TOMBSTONE_MS ? [] : [...table.buckets];
}

/** A hash bucket with the XOR of the records' digests for each of its parts. */
export interface SplitBucket {
  bucket: number;
  digests: bigint[];
}

/**
 * Returns the versions of this node's records in all hash buckets that differ from another member's. `buckets` contains the digests
 * of that member's buckets; if it is empty, all differ. With `maySplit`, a large bucket is in `split` instead.
 */
export function versionsFor(
  table: RecordTable,
  { buckets, maySplit }: { buckets: readonly bigint[]; maySplit: boolean },
): { entries: ListedVersion[]; split: SplitBucket[] } {
  const differing = [...table.buckets.keys()].filter((bucket) =>
    buckets.length !== BUCKETS || buckets[bucket] !== table.buckets[bucket]
  );
  const isSplit = (bucket: number) => maySplit && table.inBucket(bucket).size > PARTS;
  const records = differing.flatMap((bucket) => isSplit(bucket) ? [] : [...table.inBucket(bucket).keys()]);
  return {
    entries: records.sort(inFetchOrder).map(listed),
    split: differing.filter(isSplit).map((bucket) => ({ bucket, digests: partDigests(table, bucket) })),
  };
}

/**
 * Returns the numbers (`bucket * PARTS + part`) of the parts in which this node's records differ from another member's, or with
 * `isComplete` those of all parts.
 */
export function differingParts(
  table: RecordTable,
  { split, isComplete }: { split: readonly SplitBucket[]; isComplete: boolean },
): number[] {
  const theirs = new Map(split.map(({ bucket, digests }) => [bucket, digests]));
  return [...table.buckets.keys()].filter((bucket) => theirs.has(bucket)).flatMap((bucket) =>
    partDigests(table, bucket).flatMap((own, part) =>
      isComplete || own !== theirs.get(bucket)![part] ? bucket * PARTS + part : []
    )
  );
}

/** Returns the versions of this node's records in the parts with these numbers, see {@linkcode differingParts}. */
export function versionsIn(table: RecordTable, parts: readonly number[]): ListedVersion[] {
  const wanted = new Set(parts.filter((number) => number < BUCKETS * PARTS));
  const buckets = new Set(Array.from(wanted, (number) => Math.floor(number / PARTS)));
  return [...buckets].flatMap((bucket) =>
    [...table.inBucket(bucket)].flatMap(([record, part]) =>
      wanted.has(bucket * PARTS + part) ? listed(record) : []
    )
  );
}

function partDigests(table: RecordTable, bucket: number): bigint[] {
  const digests = new BigUint64Array(PARTS);
  for (const [record, part] of table.inBucket(bucket)) digests[part] ^= digestOf(record);
  return [...digests];
}

function listed(record: SignedRecord): ListedVersion {
  return { key: record.key, version: record.version, digest: digestOf(record) };
}

/** Orders records as they were written, so that a revision arrives before the record that names it. Requests come last. */
function inFetchOrder(a: Pick<ListedVersion, "key" | "version">, b: typeof a): number {
  return Number(a.key.startsWith(REQUEST_PREFIX)) - Number(b.key.startsWith(REQUEST_PREFIX)) ||
    a.version.counter - b.version.counter;
}

/**
 * Compares this node's records with the versions that another member has listed. The newer version of a record wins.
 *
 * A member is outdated if its last sync is older than the lifetime of tombstones. It may still have records that the cluster has
 * removed. If one of the two members is outdated and the other one is current:
 *
 * - The outdated member drops the records that the other member does not have, except revocations.
 * - The current member fetches only revocations.
 *
 * A new member, which has never synced, is neither: an outdated member can be the whole cluster that it joins. It takes all records
 * of that member and is outdated as well from then on, in case there are current members.
 *
 * If the members' clocks differ, the earlier time applies, so that a clock that is ahead does not make a member outdated.
 */
export function compareWith(table: RecordTable, listing: Listing, nowMs: number): Difference {
  const earlierMs = Math.min(nowMs, listing.nowMs);
  const own = freshnessOf(table.syncedAtMs, earlierMs);
  const other = freshnessOf(listing.syncedAtMs, earlierMs);
  const listedKeys = new Set<string>();
  const wanted: string[] = [];
  for (const { key, version, digest } of listing.entries.toSorted(inFetchOrder)) {
    listedKeys.add(key);
    const known = table.get(key);
    if (known !== undefined && isAtLeast(known, { version, digest })) continue;
    if (other === "outdated" && own === "current" && !key.startsWith(DENIED_PREFIX)) continue;
    wanted.push(key);
  }
  const isCurrent = own === "current" || other === "current";
  if (own === "new" && other === "outdated") {
    return { wanted, extra: [], isCurrent, inheritedMs: listing.syncedAtMs };
  }
  if (own !== "outdated" || other !== "current" || !listing.isComplete) {
    return { wanted, extra: [], isCurrent };
  }
  const extra = [...table.records].filter(({ key, value }) =>
    value !== undefined && !listedKeys.has(key) && !key.startsWith(DENIED_PREFIX)
  );
  return { wanted, extra, isCurrent };
}

/** Classifies a member by the time of its last sync, see {@linkcode compareWith}. */
export function freshnessOf(syncedAtMs: number, nowMs: number): "new" | "current" | "outdated" {
  if (syncedAtMs === 0) return "new";
  return nowMs - syncedAtMs > TOMBSTONE_MS ? "outdated" : "current";
}

function isAtLeast(
  own: SignedRecord,
  { version, digest }: Pick<ListedVersion, "version" | "digest">,
): boolean {
  const { counter, writer } = own.version;
  if (counter !== version.counter) return counter > version.counter;
  return writer === version.writer ? digestOf(own) === digest : writer > version.writer;
}
