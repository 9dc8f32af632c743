import { BUCKETS, PARTS } from "./limits.ts";
import { digestOf, type RecordVersion, REQUEST_PREFIX, type SignedRecord } from "./record.ts";
import type { RecordTable } from "./table.ts";

/** Version and digest of a record, without its value. */
export interface ListedVersion {
  key: string;
  version: RecordVersion;
  digest: bigint;
}

/**
 * A hash bucket that is compared in parts. `digests` has one entry per part: the XOR of the digests of the
 * part's records.
 */
export interface SplitBucket {
  bucket: number;
  digests: bigint[];
}

/**
 * Returns the versions of this node's records in all hash buckets that differ from another member's buckets.
 * `buckets` contains the other member's bucket digests; if it is empty, all buckets count as different. With
 * `maySplit`, large buckets are not listed, and the digests of their parts are returned in `split` instead.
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
 * Compares this node's records with another member's by their digests. Records are hashed into buckets, and
 * each bucket is split into `PARTS` parts. Returns the numbers (`bucket * PARTS + part`) of the parts that
 * differ.
 */
export function differingParts(table: RecordTable, split: readonly SplitBucket[]): number[] {
  const theirs = new Map(split.map(({ bucket, digests }) => [bucket, digests]));
  return [...table.buckets.keys()].filter((bucket) => theirs.has(bucket)).flatMap((bucket) =>
    partDigests(table, bucket).flatMap((own, part) =>
      own !== theirs.get(bucket)![part] ? bucket * PARTS + part : []
    )
  );
}

/**
 * Returns the versions of this node's records in the given parts of the hash buckets, into which records are
 * divided for comparison with other nodes; see {@linkcode differingParts}.
 */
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

/**
 * Sorts records in the order in which they were written, so that a record arrives before any record that
 * refers to it. Records with spawn requests come last.
 */
function inFetchOrder(a: Pick<ListedVersion, "key" | "version">, b: typeof a): number {
  return Number(a.key.startsWith(REQUEST_PREFIX)) - Number(b.key.startsWith(REQUEST_PREFIX)) ||
    a.version.counter - b.version.counter;
}

/**
 * Given the record versions that another member has listed, returns the keys of the records that this node
 * needs, in the order in which to fetch them.
 */
export function wantedOf(table: RecordTable, versions: readonly ListedVersion[]): string[] {
  const isWanted = (theirs: ListedVersion) => {
    const own = table.get(theirs.key);
    return (own === undefined || !isAtLeast(own, theirs)) && !table.isInRangeTombstone(theirs);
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
