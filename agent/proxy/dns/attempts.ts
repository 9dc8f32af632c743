/** How long to wait for a name server before also asking the next server, in milliseconds. */
export const NEXT_SERVER_MS = 1_000;
/**
 * How long to wait for a preferred name server before accepting "no such name" from a later server, in
 * milliseconds. The preferred server may be the only one that knows the name, as in a company network. C
 * libraries wait 5 s.
 */
export const PATIENCE_MS = 4_000;
/**
 * How long to wait for the preferred name server even if it has not responded for a long time, in
 * milliseconds. Its silence may be due to a single lost query.
 */
export const GRACE_MS = 100;
/** Response codes after which the next name server is tried, as C libraries do: SERVFAIL, NOTIMP and REFUSED (RFC 1035 §4.1.1). */
const FAILURES: readonly number[] = [2, 4, 5];

/** One attempt to resolve a query at one name server. Times are in milliseconds on a monotonic clock. */
export interface Attempt {
  askedMs: number;
  /** Time since which the name server has not responded to any client's query. Never later than `askedMs`. */
  silentSinceMs: number;
  isPending: boolean;
  /**
   * The name server's response. Absent while the attempt is pending, and if the server is unreachable or has
   * timed out.
   */
  response?: Uint8Array<ArrayBuffer>;
}

/**
 * The next step for a forwarded query: ask the next name server, wait for a response until a deadline, or
 * finish (with a response, if there is one).
 */
export type Step =
  | { type: "ask" }
  | { type: "wait"; untilMs: number }
  | { type: "end"; response?: Uint8Array<ArrayBuffer> };

/**
 * Decides the next step for a forwarded query. `attempts` are the attempts so far, in the order of the name
 * servers. `servers` is the total number of name servers.
 */
export function nextStep(
  attempts: readonly Attempt[],
  { servers, nowMs }: { servers: number; nowMs: number },
): Step {
  const at = (untilMs: number, step: Step): Step => untilMs > nowMs ? { type: "wait", untilMs } : step;
  const answered = attempts.findIndex(({ response }) => response !== undefined && !isFailure(response));
  if (answered !== -1) {
    const response = attempts[answered].response!;
    const awaited = hasRecords(response) ? [] : attempts.slice(0, answered).filter((each) => each.isPending);
    const ends = awaited.map((each) => Math.max(each.silentSinceMs + PATIENCE_MS, each.askedMs + GRACE_MS));
    return at(Math.max(...ends), { type: "end", response });
  }
  const last = attempts.at(-1);
  if (attempts.length < servers) {
    return last?.isPending ? at(last.silentSinceMs + NEXT_SERVER_MS, { type: "ask" }) : { type: "ask" };
  }
  if (attempts.some(({ isPending }) => isPending)) return { type: "wait", untilMs: Infinity };
  return { type: "end", response: attempts.find(({ response }) => response !== undefined)?.response };
}

/** Reports whether a DNS response says that the server cannot or will not resolve the name. */
export function isFailure(response: Uint8Array): boolean {
  return FAILURES.includes(response[3] & 15);
}

/** Reports whether a response has answers, or is truncated and may have some. */
function hasRecords(response: Uint8Array): boolean {
  const isTruncated = (response[2] & 2) !== 0;
  const answers = response[6] << 8 | response[7];
  return isTruncated || answers > 0;
}
