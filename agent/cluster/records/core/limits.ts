/** Limits of the record store. Each has a test that reaches it. */

/** Maximum length of a record's key, characters. A larger one is refused. */
export const MAX_KEY_LENGTH = 256;
/** Maximum size of a record's value, bytes. A larger one is refused. */
export const MAX_VALUE_BYTES = 524_288;
/**
 * Factor by which the limits of the quotas are higher for records from other members. Concurrently, or during a partition, two
 * nodes can each fill a quota, and the records of both must fit afterwards. Records beyond that are refused.
 */
export const MERGE_FACTOR = 2;
/**
 * Maximum number of revisions in the history, which keeps revisions that lost a conflict or were dropped. The oldest are evicted.
 */
export const MAX_HISTORY = 256;
/** Maximum size of the history, bytes; the oldest revisions are evicted. */
export const MAX_HISTORY_BYTES = 8_388_608;
/**
 * Maximum number of writers in a record's version vector, which serves to detect concurrent writes. Beyond it, the oldest is
 * omitted.
 */
export const MAX_ANCESTORS = 8;
/**
 * Maximum amount by which the Lamport counter of a received record may exceed the highest known counter. Records with a higher
 * counter are refused.
 */
export const MAX_COUNTER_STEP = 4_294_967_296;

/** Share of a quota's records that may be tombstones. Beyond it, old ones are evicted; none expires with time. */
export const TOMBSTONE_SHARE = 1 / 8;

/** Number of hash buckets that records are divided into. Members compare the buckets' digests to find differing records. */
export const BUCKETS = 256;
/** Number of parts of a bucket. If a bucket has more records than this, members compare its parts before they list any versions. */
export const PARTS = 32;
/** Maximum number of tracked members whose records differ from this node's. The oldest entry is evicted. */
export const MAX_DIFFERING = 4_096;
/** Maximum number of its earlier digests that a node remembers. The oldest is evicted. */
export const MAX_FORMER_DIGESTS = 1_024;
/** Maximum number of concurrent transfers of records from other members. Further ones wait. */
export const MAX_PULLS = 4;
/** Time after which a running transfer counts as slow, in milliseconds. Another transfer may then run concurrently. */
export const SLOW_PULL_MS = 1_000;
/**
 * Maximum jitter before a transfer, in milliseconds per member of the cluster. Without jitter, all members would fetch a new record
 * from its writer at the same time.
 */
export const PULL_SPREAD_MS = 2;
/** Upper limit of the jitter before a transfer, regardless of the cluster's size, in milliseconds. */
export const PULL_SPREAD_MAX_MS = 3_000;
/** Base delay of the exponential backoff after failed transfers, milliseconds. Retry n waits 2^n times this, ± 50 % jitter. */
export const PULL_RETRY_MS = 500;
/** Maximum number of consecutive failed transfers from a member. Then retries stop until it announces its digest again. */
export const PULL_ATTEMPTS = 4;
