import { TokenBuckets, type TokenUse } from "../../../runtime/lib/token_buckets.ts";

/**
 * Number of DNS queries per second that are answered for one container, counted in simple UDP queries.
 * Further queries are delayed. The rate is below the firewall's limit, `MAX_QUERY_PACKETS`.
 */
export const MAX_QUERY_RATE = 2_000;
/**
 * Number of simple UDP queries that a container can send to the DNS server in a burst without being delayed.
 */
export const MAX_QUERY_BURST = 1_000;
/** Maximum delay of a rate-limited DNS query, in milliseconds. A query that would wait longer is dropped. */
export const MAX_QUERY_WAIT_MS = 1_000;
/**
 * Delays are rounded up to multiples of this many milliseconds, because queries are cheaper to process in
 * batches.
 */
const STEP_MS = 5;

/**
 * Rate-limits DNS queries with one token bucket per container. Excess queries are delayed rather than
 * dropped, because a dropped query makes the client wait for the resolver's timeout, which is five seconds in
 * glibc. Costs are measured in plain queries, and times are on a monotonic clock.
 */
export class QueryPacer extends TokenBuckets {
  constructor() {
    super(MAX_QUERY_BURST, MAX_QUERY_RATE);
  }

  /**
   * Charges a DNS query to the container's rate limit, and returns how long to delay the query, in
   * milliseconds. Returns undefined, and charges nothing, if the query must be dropped.
   */
  admit(container: string, query: TokenUse): number | undefined {
    const { nowMs } = query;
    const dueMs = this.dueMs(container, query);
    if (dueMs - nowMs > MAX_QUERY_WAIT_MS) return undefined;
    this.charge(container, query);
    return dueMs <= nowMs ? 0 : Math.ceil(dueMs / STEP_MS) * STEP_MS - nowMs;
  }
}
