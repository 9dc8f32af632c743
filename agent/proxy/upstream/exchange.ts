import type { WorkerContext } from "../context.ts";
import type { PeerUpstream, Upstream } from "../types.ts";
import { MembershipRefused } from "../hop/dialer.ts";
import { equalsIgnoreCase, latin1, latin1Bytes } from "../http1/bytes.ts";
import { type Framing, framingOf } from "../http1/content.ts";
import type { ResponseHead } from "../http1/head.ts";
import { HttpError, malformed } from "../http_error.ts";
import { writeAll } from "../io/conn.ts";
import { ConnectionSink, type ContentSink } from "../io/sink.ts";
import type { Source } from "../io/source.ts";
import { type Load, readmit } from "../routing/balancer.ts";
import type { ChosenRoute } from "../routing/replica_set.ts";
import { candidates, workloadOf } from "../routing/route_table.ts";
import { keyOf, type UpstreamConnection, UpstreamFull } from "./pool.ts";

/** Details of the failed attempts to send a request. None of them had an effect, so the request can be retried. */
interface Failure {
  /** The last error. */
  error: unknown;
  /**
   * Whether an attempt failed because another node was unreachable or could not serve the workload. If so, the route may be stale.
   */
  wentAway: boolean;
}

const SENT = Promise.resolve();
/** Response that opens a tunnel: a raw connection to a workload, through which a client's HTTP/2 connection is relayed. */
const TUNNEL_OPEN = latin1Bytes(
  "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: tunnel\r\n\r\n",
);

/** Sends one request and receives the head of its response. Retries on other connections and upstreams as long as that is safe. */
export class Exchange {
  connection?: UpstreamConnection;
  /** Whether the complete request was read from the client and written to the upstream. */
  sent = false;
  /**
   * Whether the buffer with the request head can be reused. After a retry it cannot, because a write of an earlier attempt may
   * still be pending.
   */
  get isHeadFree(): boolean {
    return this.sent && this.#attempts === 1;
  }
  #attempts = 0;
  /** Resolves once the request is sent or has failed. Never rejects. */
  sending = SENT;
  #clientFault?: unknown;
  /** Response after a timeout; undefined if there was none. */
  #timeout?: readonly [status: 408 | 504, reason: string];
  /** Writer of the request body; absent if there is none. */
  #sink?: ConnectionSink;
  #clientEnded = false;
  /** Timer after which the client's half-close is forwarded. */
  #endTimer?: ReturnType<typeof setTimeout>;
  /** Whether to forward the client's half-close as soon as the request is sent, because its grace period has expired. */
  #isEndDue = false;
  /** Whether the first write of the request is pending or has failed, so that the upstream has received nothing. */
  #isUnsent = false;
  #aborted = false;
  #connecting?: AbortController;
  /** Whether part of the body may have been sent, so the request cannot be repeated. */
  #bodyMoves = false;
  /** Node whose response to a retriable request is pending. If the workload moves, the request is retried on the new node. */
  #awaited?: PeerUpstream;
  /** Whether the route has changed to another node while the response of `#awaited` is pending. */
  #isElsewhere = false;
  /** The current route; changes if the request is retried on another replica or the workload has moved. */
  route: ChosenRoute;
  /** Load of the replica that serves the request; absent if the request is not for a service, and after the end of the exchange. */
  #load?: Load;

  constructor(private readonly options: ExchangeOptions) {
    this.route = options.route;
  }

  /**
   * Sends the request and waits for the final response head. Returns the offset in `connection.source` at which this head ends.
   * Throws {@linkcode HttpError} with the status for the client, or the exception of `sendBody`.
   */
  respond(): Promise<number> {
    const { upstream, fallbacks, replica } = this.route;
    if (replica === undefined && upstream.kind === "tcp" && !fallbacks?.length) {
      return this.#exchange(upstream);
    }
    this.#take(this.route);
    return this.#respondByAny();
  }

  async #respondByAny(): Promise<number> {
    const { context: { stale }, currentRoute, client } = this.options;
    for (let isFirst = true;; isFirst = false) {
      const failure = { error: undefined as unknown, wentAway: false };
      const headEnd = await this.#respondByReplicas(failure);
      if (headEnd !== undefined) return headEnd;
      // The workload may have moved: wait until this node learns its new route.
      if (!isFirst || !failure.wentAway || !currentRoute) throw failure.error;
      const { signal } = this.#connecting = new AbortController();
      this.options.owner.deadlineMs = Infinity;
      const changed = await stale.wait(this.route, currentRoute, { signal, client });
      if (!changed) throw failure.error;
      this.#take(changed);
    }
  }

  /**
   * Sends the request to the workload or, if that fails, to other replicas of its service. Returns the offset after the response
   * head; undefined if no replica could be reached.
   */
  async #respondByReplicas(failure: Failure): Promise<number | undefined> {
    const tried = new Set<string>();
    for (;;) {
      const headEnd = await this.#respondByUpstreams(failure);
      const { replica } = this.route;
      if (headEnd !== undefined) {
        if (replica !== undefined && replica.load.failures > 0) readmit(replica.load);
        return headEnd;
      }
      const next = replica?.service.instead(replica, tried);
      if (next === undefined) return undefined;
      this.#take(next);
    }
  }

  async #respondByUpstreams(failure: Failure): Promise<number | undefined> {
    for (const upstream of candidates(this.route)) {
      const isPeer = upstream.kind === "peer";
      try {
        const headEnd = await this.#exchange(upstream);
        if (isPeer) this.options.context.counters.hopsSent++;
        return headEnd;
      } catch (error) {
        failure.error = error;
        if (!(error instanceof HttpError) || !error.unsent || this.#bodyMoves) throw error;
        if (!isPeer || error.hop === "asleep" || error instanceof UpstreamFull) continue;
        failure.wentAway = true;
        this.#reportStale(this.route, upstream, error);
      }
    }
  }

  /** Sets the current route, and counts the request as in-flight on its replica. */
  #take(route: ChosenRoute): void {
    this.#leave();
    this.route = route;
    this.#load = route.replica?.service.use(route.replica);
  }

  #leave(): void {
    if (this.#load === undefined) return;
    this.#load.inFlight--;
    this.#load = undefined;
  }

  /** Sends the request to one upstream. Throws an error marked `unsent` if the request may be retried on another upstream. */
  async #exchange(upstream: Upstream): Promise<number> {
    const { context, upgrade, canRetry } = this.options;
    const requestHead = this.options.requestHead(upstream, this.route);
    for (;;) {
      this.#throwIfAborted();
      const kept = upgrade ? undefined : context.upstreams.takeIdle(upstream, { fresh: !canRetry });
      kept?.place?.assign(this.options.client, workloadOf(this.route));
      const connection = kept ?? await this.#connect(upstream);
      this.connection = connection;
      this.#attempts++;
      if (this.options.route.isTunnel && upstream.kind === "tcp") this.#openTunnel(connection);
      else this.sending = this.#send(connection, requestHead);
      if (this.#isEndDue) this.sending.then(this.#closeWrite);
      this.#touchResponse();
      if (upstream.kind === "peer" && canRetry) this.#await(upstream);
      const { source } = connection;
      let headEnd: number;
      try {
        for (let interim = 1;; interim++) {
          if (source.buffered === 0) await source.fill();
          const found = source.head(context.limits.maxHeadBytes);
          headEnd = typeof found === "number" ? found : await found;
          if (headEnd < 0) throw new Error("end of stream before a response");
          headEnd = this.#takeHead(source, headEnd);
          if (this.#isFinal) break;
          await this.#passInterim(source, headEnd, interim);
        }
      } catch (error) {
        const isSilent = source.buffered === 0 && !(error instanceof HttpError);
        connection.close();
        if (this.#clientFault !== undefined) throw this.#clientFault;
        this.#throwIfAborted();
        if (connection.isEvicted) throw new UpstreamFull({ unsent: false });
        if (this.#timeout) {
          const [status, reason] = this.#timeout;
          const options = { cause: error, unsent: this.#isElsewhere };
          this.#timeout = undefined;
          this.#isElsewhere = false;
          throw new HttpError(status, reason, options);
        }
        if (isSilent && connection.isStale(error) && (canRetry || await this.#wasUnsent(upstream))) continue;
        const options = { cause: error, unsent: isSilent && canRetry };
        if (this.route.isHttp2) {
          throw new HttpError(502, "the workload, which speaks HTTP/2, does not answer HTTP/1.1", options);
        }
        if (error instanceof HttpError) throw error.status === 502 ? error : malformed(error);
        throw new HttpError(502, "the workload closed the connection before it answered", options);
      } finally {
        if (this.#awaited !== undefined) context.stale.awaiting.delete(this);
      }
      if (upstream.kind === "peer") this.#throwIfRefused(connection, headEnd);
      if (this.options.response.status === 101) connection.last();
      return headEnd;
    }
  }

  #await(upstream: PeerUpstream): void {
    this.#awaited = upstream;
    this.options.context.stale.awaiting.add(this);
    // The route may have changed during the connect.
    this.routesChanged();
  }

  /**
   * Called after each change of the route table. If the route now points to another node, a retriable request
   * waits only briefly for the previous node, which may be unresponsive.
   */
  routesChanged(): void {
    const { context: { deadlines, limits, routes }, currentRoute, owner } = this.options;
    const { id, hostPort, replica } = this.route;
    // A replica that its service no longer uses still completes requests in flight, as long as there is a route to it.
    const route = (replica && routes.byId(hostPort, id)) ?? currentRoute?.();
    const awaited = this.#awaited;
    if (awaited === undefined || route === undefined || route.upstream === awaited) return;
    if (candidates(route).some((upstream) => keyOf(upstream) === keyOf(awaited))) return;
    this.#isElsewhere = true;
    owner.deadlineMs = Math.min(owner.deadlineMs, deadlines.nowMs + limits.elsewhereGraceMs);
  }

  /** Throws if another node's proxy reported that it could not serve the request. */
  #throwIfRefused(connection: UpstreamConnection, headEnd: number): void {
    const { response } = this.options;
    const { source } = connection;
    const refusal = latin1(source.buffer, response.hopStart, response.hopEnd);
    if (refusal === "") return;
    const framing = this.framing();
    const bytes = framing.kind === "length" ? framing.bytes : 0;
    source.start = headEnd;
    if (this.sent && framing.kind !== "until-close" && bytes <= source.buffered) {
      source.start += bytes;
      this.finish();
    } else {
      connection.close();
    }
    this.connection = undefined;
    if (refusal === "not-here") {
      throw new HttpError(503, "the workload is not where it was last seen", {
        unsent: true,
        hop: "not-here",
      });
    }
    if (refusal === "asleep") {
      const options = { unsent: true, hop: refusal, retryAfterSeconds: 5 } as const;
      throw new HttpError(503, "the workload is not awake, and its node cannot serve it now", options);
    }
    const reason = refusal === "closed" ? "does not accept connections" : "cannot be reached on its node";
    throw new HttpError(502, `the workload ${reason}`, { unsent: true });
  }

  #reportStale(route: ChosenRoute, { node }: PeerUpstream, error: HttpError): void {
    const { id, hostPort } = route;
    const isRefused = error.cause instanceof MembershipRefused;
    const reason = error.hop === "not-here" ? "not-here" : isRefused ? "refused" : "unreachable";
    const cause = error.cause instanceof Error ? `: ${error.cause.message}` : "";
    this.options.context.stale.report({ id, hostPort, node, reason, detail: error.message + cause });
  }

  /**
   * Reports whether the response is an event stream. If so, marks its connection, so that a drain does not wait for the response.
   */
  followsEvents(): boolean {
    const connection = this.connection!;
    const isFollowing = isEventStream(this.options.response, connection.source.buffer);
    if (isFollowing) connection.last();
    return isFollowing;
  }

  /** Returns the framing of the response body. The response head must have been parsed. */
  framing(): Framing {
    return framingOf(this.options.response, this.options.isHead);
  }

  /**
   * Returns the upstream connection to the pool after the complete response, or closes it if it cannot be reused.
   */
  finish(): void {
    const { response } = this.options;
    // Some servers send an empty chunked body after a status that allows no body. On a reused connection it
    // would be read as the next response.
    const isUncertain = response.chunked && (response.status === 204 || response.status === 304);
    const isReusable = this.sent && !this.#isEndDue && response.minor === 1 && !response.close &&
      this.framing().kind !== "until-close" && response.status !== 101 && !isUncertain;
    if (isReusable) this.connection?.release();
    else this.connection?.close();
    this.connection = undefined; // a later disconnect of the client must not close it
    this.#leave();
  }

  /** Closes the upstream connection, unless {@linkcode finish} has returned it to the pool. */
  drop(): void {
    clearTimeout(this.#endTimer);
    this.connection?.close();
    this.connection = undefined;
    this.#leave();
  }

  /**
   * Forwards the client's half-close to the upstream once the whole request was sent and `graceMs` have passed without progress.
   * The delay is necessary because many servers take a half-close for a disconnect and abort the request.
   */
  clientEnded(graceMs: number): void {
    if (this.#clientEnded) return;
    this.#clientEnded = true;
    this.#passEndAfter(graceMs);
  }

  #passEndAfter(graceMs: number): void {
    const { owner } = this.options;
    const { deadlineMs } = owner;
    this.#endTimer = setTimeout(() => {
      // The deadline has moved, so there was progress: wait again.
      if (owner.deadlineMs !== deadlineMs) return this.#passEndAfter(graceMs);
      this.#isEndDue = true;
      this.sending.then(this.#closeWrite);
    }, graceMs);
  }

  /** Ends the exchange because the client disconnected or its connection is being closed. */
  abort(): void {
    this.#aborted = true;
    this.#connecting?.abort();
    this.connection?.close();
    this.#leave();
  }

  /** Ends the exchange because its deadline passed before the response head arrived. */
  timeOut(): void {
    this.#timeout = this.sent || this.#sink?.isBlocked
      ? [504, "the workload did not answer in time"]
      : [408, "the request body did not arrive in time"];
    this.connection?.close();
  }

  /** Restarts the response timeout, because the request body is making progress. */
  touch(): void {
    this.#touchResponse();
  }

  async #connect(upstream: Upstream): Promise<UpstreamConnection> {
    const { context, owner, client, route: { isTunnel: isHttp2 } } = this.options;
    owner.deadlineMs = Infinity; // connect() has its own timeout
    const { signal } = this.#connecting = new AbortController();
    const holder = { client, workload: workloadOf(this.route) };
    return await context.upstreams.connect(upstream, { signal, isHttp2, holder });
  }

  #throwIfAborted(): void {
    if (this.#aborted) throw new DOMException("The client is gone", "AbortError");
  }

  /** Answers a tunnel request with 101 instead of forwarding it. The client then receives the workload's data. */
  #openTunnel({ source }: UpstreamConnection): void {
    source.unread(TUNNEL_OPEN);
    this.sent = true;
  }

  async #send(connection: UpstreamConnection, requestHead: Uint8Array): Promise<void> {
    const { sendBody, context } = this.options;
    if (!sendBody) {
      try {
        this.#isUnsent = true;
        const written = await connection.conn.write(requestHead);
        this.#isUnsent = false;
        if (written < requestHead.length) await writeAll(connection.conn, requestHead.subarray(written));
        this.sent = true;
      } catch {
        // The pending read determines the outcome: it fails as well, or returns an early response.
      }
      return;
    }
    const sink = this.#sink = new ConnectionSink(connection.conn, context.buffers, requestHead.length);
    try {
      await sink.write(requestHead);
      this.#bodyMoves = true;
      await sendBody(sink);
      this.sent = true;
    } catch (error) {
      if (sink.failed) return; // the pending read determines the outcome
      this.#clientFault = error;
      connection.close();
    } finally {
      sink.release();
    }
  }

  /** Whether the last parsed response head belongs to a final response, not to an interim one (1xx except 101). */
  get #isFinal(): boolean {
    const { status } = this.options.response;
    return status >= 200 || status === 101;
  }

  /** Parses the response head, which ends at `end` or earlier. Returns the offset after it. */
  #takeHead(source: Source, end: number): number {
    const { context: { limits }, response, upgrade } = this.options;
    const headEnd = response.parse(source.buffer, source.start, end, limits.maxHeaders);
    if (response.status === 101 && !upgrade) {
      throw new HttpError(502, "the workload switched protocols unasked");
    }
    return headEnd;
  }

  async #passInterim(source: Source, end: number, count: number): Promise<void> {
    const { context: { limits }, response, onInterim } = this.options;
    if (count > limits.maxInterimResponses) throw new HttpError(502, "too many interim responses");
    await onInterim(response, source.buffer);
    source.start = end;
    this.#touchResponse();
  }

  #touchResponse(): void {
    const { context, owner } = this.options;
    owner.deadlineMs = context.deadlines.nowMs +
      (this.route.responseTimeoutMs ?? context.limits.responseTimeoutMs);
  }

  readonly #closeWrite = (): void => {
    // A failure means that the upstream disconnected, which the pending read reports.
    this.connection?.conn.closeWrite().catch(() => {});
  };

  /**
   * Reports whether it is certain that the workload has received no part of the request. Call this after closing the connection.
   */
  async #wasUnsent(upstream: Upstream): Promise<boolean> {
    if (this.options.sendBody || upstream.kind !== "tcp") return false;
    await this.sending;
    return this.#isUnsent;
  }
}

export interface ExchangeOptions {
  context: WorkerContext;
  /**
   * Route of the request. If a retry is safe, a failed request is sent to the route's other upstreams in order, then to the other
   * replicas of its service, if any.
   */
  route: ChosenRoute;
  /** IP address of the client, for whose shares the request counts. */
  client: string;
  /** Returns the current route, for a retry after the workload has moved; absent if the request must not be rerouted. */
  currentRoute?: () => ChosenRoute | undefined;
  /**
   * Returns the request head to send to an upstream of a route, followed by the body if that is already completely buffered. The
   * bytes must not change until `respond` resolves.
   */
  requestHead(upstream: Upstream, route: ChosenRoute): Uint8Array;
  isHead: boolean;
  /**
   * Whether the request can be retried even if the workload may have received it. This requires a safe request (RFC 9110 §9.2.1)
   * without a body.
   */
  canRetry: boolean;
  /** Whether the request is for a protocol upgrade, which needs a new upstream connection instead of a pooled one. */
  upgrade: boolean;
  /**
   * Streams the request body; absent if the request has no body or `requestHead` includes it. An exception is treated as a client
   * error, unless the sink has failed.
   */
  sendBody?: (sink: ContentSink) => Promise<void>;
  /** Forwards an interim response (1xx); its fields are in `buffer`. */
  onInterim(response: ResponseHead, buffer: Uint8Array): Promise<void>;
  /**
   * Client connection or stream of the request; its deadline is set while the upstream response is pending.
   */
  owner: { deadlineMs: number };
  /** Object that `respond` fills with the parsed response head. */
  response: ResponseHead;
}

const CONTENT_TYPE = "content-type", EVENT_STREAM = "text/event-stream";

/**
 * Reports whether a response whose head is in `buffer` is an event stream (HTML standard §9.2), which may be
 * idle indefinitely.
 */
export function isEventStream(response: ResponseHead, buffer: Uint8Array): boolean {
  for (let i = 0; i < response.count; i++) {
    if (!equalsIgnoreCase(buffer, response.nameStart(i), response.nameEnd(i), CONTENT_TYPE)) continue;
    const start = response.valueStart(i), end = start + EVENT_STREAM.length;
    return end <= response.valueEnd(i) && equalsIgnoreCase(buffer, start, end, EVENT_STREAM);
  }
  return false;
}
