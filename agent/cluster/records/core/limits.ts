/** Limits of the record store. Each has a test that reaches it. */

/** Maximum length of a record's key, in characters. A record with a longer key is rejected. */
export const MAX_KEY_LENGTH = 256;
/** Maximum size of a record's value, in bytes. A record with a larger value is rejected. */
export const MAX_VALUE_BYTES = 524_288;
/**
 * Factor by which records from other members may exceed the quotas. Two nodes can each fill a quota,
 * concurrently or during a partition, and the records of both must fit afterwards. Records beyond the raised
 * limit are rejected.
 */
export const MERGE_FACTOR = 2;
/**
 * Maximum number of old record versions that are kept after they have lost a conflict or were dropped. Beyond
 * this, the oldest are deleted.
 */
export const MAX_HISTORY = 256;
/**
 * Maximum total size of the old record versions that are kept after they have lost a conflict or were
 * dropped, in bytes. Beyond this, the oldest are deleted.
 */
export const MAX_HISTORY_BYTES = 8_388_608;
/**
 * Maximum number of writers in a record's version vector, which is used to detect concurrent writes. If there
 * are more, the oldest writer is omitted.
 */
export const MAX_ANCESTORS = 8;
/**
 * Maximum amount by which the Lamport counter of a received record may exceed the highest known counter. Records with a higher
 * counter are refused.
 */
export const MAX_COUNTER_STEP = 4_294_967_296;

/**
 * Fraction of a quota's record limit that tombstones may use. If there are more, the old ones are replaced by
 * a single summary (a range tombstone). Tombstones never expire with time.
 */
export const TOMBSTONE_SHARE = 1 / 8;

/** Number of hash buckets that records are divided into. Members compare the buckets' digests to find differing records. */
export const BUCKETS = 256;
/**
 * Number of parts into which each hash bucket of records is divided. When two members sync a bucket with more
 * records than this, they first compare the digests of its parts, and only then list the records' versions.
 */
export const PARTS = 32;
/** Maximum number of tracked members whose records differ from this node's. The oldest entry is evicted. */
export const MAX_DIFFERING = 4_096;
/**
 * Maximum number of past digests of its own records that a node remembers, in order to recognize members that
 * merely lag behind. Beyond this, the oldest digest is dropped.
 */
export const MAX_FORMER_DIGESTS = 1_024;
/** Maximum number of concurrent transfers of records from other members. Further transfers wait. */
export const MAX_PULLS = 4;
/**
 * Time after which fetching the records of another member counts as slow, in milliseconds. A fetch from a
 * second member may then run concurrently.
 */
export const SLOW_PULL_MS = 1_000;
/**
 * Maximum random delay before a node fetches records from another member, in milliseconds per member of the
 * cluster. Without this delay, all members would fetch a new record from its writer at the same time.
 */
export const PULL_SPREAD_MS = 2;
/**
 * Maximum random delay before this node fetches records from another member, regardless of the cluster's
 * size, in milliseconds.
 */
export const PULL_SPREAD_MAX_MS = 3_000;
/**
 * Base delay of the exponential backoff after failed transfers, in milliseconds. Retry n waits 2^n times this
 * delay, with ±50% jitter.
 */
export const PULL_RETRY_MS = 500;
/**
 * Maximum number of consecutive failed attempts to fetch records from a member. After that, retries stop
 * until the member announces its records' digest again.
 */
export const PULL_ATTEMPTS = 4;
