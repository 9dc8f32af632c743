import type { ClientInfo, WorkerContext } from "../context.ts";
import type { HttpError } from "../http_error.ts";
import type { Exchange } from "../upstream/exchange.ts";
import { escapeBytes, type LoggedRequest, withoutQuery } from "./access_log.ts";

/** Status that is logged if the client did not wait for a response, as in nginx. */
const NO_RESPONSE = 499;
/** Maximum length of each text in an entry of the request log, characters. */
export const MAX_ENTRY_CHARS = 200;

/** Causes that the proxy only logs. The cause of a response from the proxy itself is the message in it. */
export const CAUSES = {
  left: "the client's connection closed before the response",
  broken: "the workload broke off its response",
  stalled: "the response stalled for longer than the idle_timeout",
  error: "the workload responded with an error",
  waited: "the request waited until the workload could take it",
  slow: "the workload was slow to respond",
} as const;

/**
 * Records metrics and log entries for the requests of a client connection or stream. Handles one request at a time; call `reset`
 * before the next.
 */
export class RequestTally {
  /** Response status; 0 if none was sent. */
  status = 0;
  /** Properties of the request. They cost time to extract, so they are needed only if it {@linkcode isLogged}. */
  request?: LoggedRequest;
  /** Id that the workload gets in `X-Request-Id`, unless the request has that field. */
  id = "";
  /** Id of the service or standalone workload that the request is for, once that is known. */
  service?: string;
  /** Why the proxy has responded with an error, or the response is incomplete; otherwise empty. */
  cause = "";
  startedMs = 0;
  /** When the head of the workload's response arrived, by `context.now`. */
  respondedMs?: number;
  bytes = 0;
  #isBroken = false;
  #isCounted = false;

  constructor(
    private readonly context: Pick<WorkerContext, "accessLog" | "counters" | "limits" | "now">,
    private readonly client: ClientInfo,
  ) {}

  /** Clears what was recorded, for the next request. */
  reset(): void {
    this.status = this.bytes = 0;
    this.request = this.service = this.respondedMs = undefined;
    this.cause = "";
    this.#isBroken = this.#isCounted = false;
  }

  /** Starts measuring the duration of the request, and gives it an id. */
  start(): void {
    this.startedMs = this.context.now();
    if (this.client.hop === undefined) this.id = crypto.randomUUID();
  }

  /** Counts bytes that were sent to the client. */
  sent(bytes: number): void {
    this.bytes += bytes;
    this.context.counters.bytesOut += bytes;
  }

  /** Records that the head of the upstream's response has arrived. */
  responded({ peerCause }: Pick<Exchange, "peerCause">): void {
    this.respondedMs = this.context.now();
    this.cause = peerCause;
  }

  /** Records a response that the proxy itself generates. */
  answered({ status, message, workload }: HttpError): void {
    this.status = status;
    this.service ??= workload;
    if (status >= 400) this.cause = message;
  }

  /** Records that the response has begun, and cannot be completed. The first cause counts. */
  broke(cause: string): void {
    this.#isBroken = true;
    this.cause ||= cause;
  }

  /** Whether the response began late, or still has not. A long download or a WebSocket is not slow. */
  get isSlow(): boolean {
    const { now, limits } = this.context;
    return (this.respondedMs ?? now()) - this.startedMs >= limits.slowRequestMs;
  }

  get isLogged(): boolean {
    return this.context.accessLog !== undefined || this.#hasFailed || this.isSlow;
  }

  get #hasFailed(): boolean {
    return (this.status >= 500 && this.cause !== CAUSES.left) || this.#isBroken;
  }

  /** Counts and logs the request once. `attempt` is the last attempt to deliver it, if there was one. */
  count(attempt: Attempt | undefined): void {
    if (this.#isCounted) return;
    this.#isCounted = true;
    const { context: { counters, now }, client: { hop }, status, service, request } = this;
    const durationMs = now() - this.startedMs;
    // If another node has forwarded the request, do not count it for the workload here, and do not log it.
    // The forwarding node does both.
    if (status !== 0) counters.observe(status, durationMs, hop === undefined ? attempt?.route.id : undefined);
    if (hop !== undefined) return;
    if (status !== 0 && service !== undefined) counters.services.observe(service, status, durationMs);
    if (request !== undefined && this.isLogged) this.#log(request, durationMs, attempt);
  }

  #log(request: LoggedRequest, durationMs: number, { route, sentMs }: Partial<Attempt> = {}): void {
    const { context: { accessLog, counters }, client: { hostPort }, service, bytes } = this;
    const id = request.givenId ?? this.id;
    const waitedMs = sentMs === undefined ? durationMs : sentMs - this.startedMs;
    const kind = this.#hasFailed ? "failed" : this.isSlow ? "slow" : undefined;
    const cause = this.cause || (this.status === 0 ? CAUSES.left : kind && this.#causeAfter(waitedMs)) || "";
    const [workloadId, slot] = [route?.id ?? "", route?.replica?.slot ?? 0];
    const status = cause === CAUSES.left ? NO_RESPONSE : this.status;
    const outcome = { status, durationMs: Math.round(durationMs), waitedMs: Math.round(waitedMs) };
    const replica = slot === 0 ? workloadId : `${service}.${slot}`;
    accessLog?.add(request, { ...outcome, hostPort, bytes, replica, id, cause });
    if (kind === undefined || service === undefined) return;
    const [method, host, path] = [request.method, request.host, withoutQuery(request.target)].map(shown);
    const texts = { method, host, path, id: shown(id), cause: shown(cause) };
    counters.requestLog.add({ ...outcome, ...texts, atMs: Date.now(), kind, service, workloadId, slot });
  }

  /** Explains a failed or slow response of the workload itself. */
  #causeAfter(waitedMs: number): string {
    if (this.status >= 500) return CAUSES.error;
    return 2 * waitedMs > (this.respondedMs ?? 0) - this.startedMs ? CAUSES.waited : CAUSES.slow;
  }
}

type Attempt = Pick<Exchange, "route" | "sentMs">;

function shown(text: string): string {
  return escapeBytes(text.slice(0, MAX_ENTRY_CHARS)).slice(0, MAX_ENTRY_CHARS);
}
