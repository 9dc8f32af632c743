import { BUCKETS, PARTS } from "./limits.ts";
import { digestOf, type RecordVersion, REQUEST_PREFIX, type SignedRecord } from "./record.ts";
import type { RecordTable } from "./table.ts";

/** Version and digest of a record, without its value. */
export interface ListedVersion {
  key: string;
  version: RecordVersion;
  digest: bigint;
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

/** Returns the numbers (`bucket * PARTS + part`) of the parts in which this node's records differ from another member's. */
export function differingParts(table: RecordTable, split: readonly SplitBucket[]): number[] {
  const theirs = new Map(split.map(({ bucket, digests }) => [bucket, digests]));
  return [...table.buckets.keys()].filter((bucket) => theirs.has(bucket)).flatMap((bucket) =>
    partDigests(table, bucket).flatMap((own, part) =>
      own !== theirs.get(bucket)![part] ? bucket * PARTS + part : []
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

/** Returns the keys of the records to fetch from a member that has listed these versions, in the order in which to fetch them. */
export function wantedOf(table: RecordTable, versions: readonly ListedVersion[]): string[] {
  const isWanted = (theirs: ListedVersion) => {
    const own = table.get(theirs.key);
    return (own === undefined || !isAtLeast(own, theirs)) && !table.isEvicted(theirs);
  };
  return versions.filter(isWanted).sort(inFetchOrder).map(({ key }) => key);
}

function isAtLeast(
  own: SignedRecord,
  { version, digest }: Pick<ListedVersion, "version" | "digest">,
): boolean {
  const { counter, writer } = own.version;
  if (counter !== version.counter) return counter > version.counter;
  return writer === version.writer ? digestOf(own) === digest : writer > version.writer;
}
