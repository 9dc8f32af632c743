/** Time without a response after which the next name server is asked too, milliseconds. */
export const NEXT_SERVER_MS = 1_000;
/**
 * Time without a response after which a later server's "no such name" is accepted, milliseconds. Only the earlier server may know the
 * name, as in a company's network. C libraries wait 5 s.
 */
export const PATIENCE_MS = 4_000;
/** The same for a server that has long been silent, which may only have lost one query, milliseconds. */
export const GRACE_MS = 100;
/** Response codes after which the next name server is tried, as C libraries do: SERVFAIL, NOTIMP and REFUSED (RFC 1035 §4.1.1). */
const FAILURES: readonly number[] = [2, 4, 5];

/** A query as it was sent to one name server. Times are milliseconds on a steady clock. */
export interface Attempt {
  askedMs: number;
  /** Time of the oldest query of any client since which the server had been silent; at most `askedMs`. */
  silentSinceMs: number;
  isPending: boolean;
  /** Absent while it is pending, and if the server is unreachable or has timed out. */
  response?: Uint8Array<ArrayBuffer>;
}

/** What to do for a query: ask the next server, wait for a response or until a time, or end with a response if there is one. */
export type Step =
  | { type: "ask" }
  | { type: "wait"; untilMs: number }
  | { type: "end"; response?: Uint8Array<ArrayBuffer> };

/** Decides the next step from the attempts so far, which are in the order of the servers. `servers` is the number of all servers. */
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

/** Reports whether a response says that its server cannot or will not resolve the name. */
export function isFailure(response: Uint8Array): boolean {
  return FAILURES.includes(response[3] & 15);
}

/** Reports whether a response has answers, or is truncated and may have some. */
function hasRecords(response: Uint8Array): boolean {
  const isTruncated = (response[2] & 2) !== 0;
  const answers = response[6] << 8 | response[7];
  return isTruncated || answers > 0;
}
