import { writeAll } from "../../../runtime/lib/streams.ts";
import type { WorkerContext } from "../context.ts";
import type { PeerUpstream, Upstream } from "../types.ts";
import { unknownSandbox } from "../e2b/errors.ts";
import { MembershipRefused } from "../hop/dialer.ts";
import { CAUSE_FIELD } from "../hop/protocol.ts";
import { equalsIgnoreCase, latin1, latin1Bytes } from "../http1/bytes.ts";
import { type Framing, framingOf } from "../http1/content.ts";
import type { ResponseHead } from "../http1/head.ts";
import { type HopRefusal, HttpError, malformed, rerouted, type Retry, Undelivered } from "../http_error.ts";
import { ConnectionSink, type ContentSink } from "../io/sink.ts";
import type { Source } from "../io/source.ts";
import { type Load, readmit } from "../routing/balancer.ts";
import type { ChosenRoute } from "../routing/replica_set.ts";
import { candidates, workloadOf } from "../routing/route_table.ts";
import { keyOf, UPSTREAM_FULL, type UpstreamConnection, UpstreamFull } from "./pool.ts";
import { afterFailure, type Delivery, type Failure } from "./delivery.ts";

const CLIENT_GONE = new DOMException("The client is gone", "AbortError");
const SENT = Promise.resolve();
/** Response that opens a tunnel: a raw connection to a workload, through which a client's HTTP/2 connection is passed through. */
const TUNNEL_OPEN = latin1Bytes(
  "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: tunnel\r\n\r\n",
);

export interface ExchangeOptions {
  context: WorkerContext;
  /**
   * Route of the request. If a retry is safe, a failed request is sent to the route's other upstreams in
   * order, and then to any other replicas of the service.
   */
  route: ChosenRoute;
  /** IP address of the client, to which the request is charged in the connection pools. */
  client: string;
  /** Returns the route that the request would get now; absent if it must not be rerouted. */
  currentRoute?: () => ChosenRoute | undefined;
  /**
   * Returns the request head to send to an upstream of a route, followed by the body if that is already completely buffered. The
   * bytes must not change until `respond` resolves.
   */
  requestHead(upstream: Upstream, route: ChosenRoute): Uint8Array;
  isHead: boolean;
  /**
   * Whether the request has no body and a safe method (RFC 9110 §9.2.1), so that it can be repeated even if the workload may have
   * received it.
   */
  isSafe: boolean;
  /** Whether the request is for a protocol upgrade, which needs a new upstream connection instead of a pooled one. */
  upgrade: boolean;
  /**
   * Streams the request body; absent if the request has no body or `requestHead` includes it. An exception is treated as a client
   * error, unless the sink has failed.
   */
  sendBody?: (sink: ContentSink) => Promise<void>;
  /**
   * Called just before the proxy sends a request whose body it streams with `sendBody`. The body can be read
   * only once, so the request cannot be retried after this call.
   */
  onReady?(): Promise<void>;
  /**
   * Forwards an interim response (1xx) whose fields are in `buffer`. If absent, interim responses are
   * dropped.
   */
  onInterim?(response: ResponseHead, buffer: Uint8Array): Promise<void>;
  /**
   * The client connection or stream on which the request arrived. Its `deadlineMs` is set while the proxy
   * waits for the upstream's response.
   */
  owner: { deadlineMs: number };
  /** Object that `respond` fills with the parsed response head. */
  response: ResponseHead;
}

/** What remains to be tried after a request has failed on an upstream. */
interface Failover {
  /** Index of the next upstream to try, in the current route's list of fallbacks. */
  fallback: number;
  /** Ids of the replicas that have failed. */
  replicas: Set<string>;
  /** Why an attempt to send the request has failed. Set only after a failure that may be temporary. */
  reason?: Retry["reason"];
  wasDropped?: boolean;
}

/**
 * Sends one HTTP/1 or HTTP/2 request to an upstream, and receives the response head. Retries on other
 * connections and upstreams as long as {@linkcode afterFailure} allows.
 */
export class Exchange {
  /** The current route; changes if the request is retried on another replica. */
  route: ChosenRoute;
  /** The upstream of `route` that is being tried, or that has responded. */
  upstream: Upstream;
  connection?: UpstreamConnection;
  /** Resolves once the request is sent or has failed. Never rejects. */
  sending = SENT;
  /** When the current attempt began to send the request, by `context.now`. Absent while the request waits. */
  sentMs?: number;
  /** Why another node's proxy has responded in place of the workload; otherwise empty. */
  peerCause = "";
  #delivery: Delivery = "unsent";
  /** Number of connections on which the request has been attempted. */
  #attempts = 0;
  /** State for retrying the request on other replicas. Absent until the first such retry. */
  #failover?: Failover;
  /** Load of the replica that serves the request; absent if the request is not for a service, and after the end of the exchange. */
  #load?: Load;
  /** Aborts the attempt to connect to the upstream. Set only while a connection is being opened. */
  #connecting?: AbortController;
  /** Writer of the request body; absent if there is none. */
  #sink?: ConnectionSink;
  /** Set if the client has disconnected or sent an invalid body, which ends the exchange. */
  #clientError?: unknown;
  /** The error for the client if the current attempt to forward the request has timed out. */
  #timeout?: HttpError;
  /**
   * Whether the upstream's node became unreachable, or the route moved to another node, during the current
   * attempt.
   */
  #hasMoved = false;
  /** Timer after which the client's half-close is forwarded; absent before a half-close. */
  #endTimer?: ReturnType<typeof setTimeout>;
  /**
   * Whether the delay after the client's half-close (TCP FIN) has expired. The half-close is then forwarded
   * to the workload as soon as the request is sent.
   */
  #isEndDue = false;

  constructor(private readonly options: ExchangeOptions) {
    this.route = options.route;
    this.upstream = options.route.upstream;
  }

  /** Whether the complete request was read from the client and written to the upstream. */
  get sent(): boolean {
    return this.#delivery === "written" || this.#delivery === "streamed";
  }

  /** Whether the workload was told that the client has closed its side of the connection. */
  get isAbandoned(): boolean {
    return this.#isEndDue;
  }

  /**
   * Whether the buffer with the request head can be reused. After a retry it cannot, because a write of an earlier attempt may
   * still be pending.
   */
  get isHeadFree(): boolean {
    return this.sent && this.#attempts === 1;
  }

  /**
   * Sends the request and waits for the final response head. Returns the offset in `connection.source` at which this head ends.
   * Throws {@linkcode HttpError} with the status for the client, or the exception of `sendBody`.
   */
  async respond(): Promise<number> {
    const { context: { limits, stale }, response } = this.options;
    this.#take(this.route);
    for (;;) {
      if (this.#clientError !== undefined) throw this.#clientError;
      const requestHead = this.options.requestHead(this.upstream, this.route);
      let connection: UpstreamConnection | undefined;
      let error: unknown;
      try {
        connection = this.#takeIdle() ?? await this.#connect();
        this.#begin(connection, requestHead);
        const { source } = connection;
        for (let interim = 0;;) {
          if (source.buffered === 0) await source.fill();
          const found = source.head(limits.maxHeadBytes);
          const headEnd = this.#parseHead(source, typeof found === "number" ? found : await found);
          if (response.status >= 200 || response.status === 101) return this.#accept(connection, headEnd);
          if (this.upstream.kind === "peer" && response.hopEnd > response.hopStart) {
            source.start = headEnd;
            await this.#onPeerReady(connection);
          } else await this.#passInterim(source, headEnd, ++interim);
        }
      } catch (caught) {
        error = caught;
      } finally {
        if (this.upstream.kind === "peer") stale.awaiting.delete(this);
      }
      await this.#prepareRetry(connection, error);
    }
  }

  /** Sets the current route, and counts the request as in flight on the route's replica. */
  #take(route: ChosenRoute): void {
    this.#leave();
    this.route = route;
    this.upstream = route.upstream;
    this.#load = route.replica?.service.use(route.replica);
  }

  #leave(): void {
    if (this.#load === undefined) return;
    this.#load.inFlight--;
    this.#load = undefined;
  }

  #takeIdle(): UpstreamConnection | undefined {
    const { context, client, upgrade, isSafe } = this.options;
    const connection = upgrade
      ? undefined
      : context.upstreams.takeIdle(this.upstream, { fresh: !isSafe, relayed: this.route.relayed });
    connection?.slot?.assign(client, workloadOf(this.route));
    return connection;
  }

  async #connect(): Promise<UpstreamConnection> {
    const { context, owner, client, route: { isTunnel: isHttp2 } } = this.options;
    owner.deadlineMs = Infinity; // Disable the client's deadline, because `connect()` has its own timeout.
    const { signal } = this.#connecting = new AbortController();
    const poolUser = { client, workload: workloadOf(this.route) };
    context.stale.awaiting.add(this);
    try {
      return await context.upstreams.connect(this.upstream, {
        signal,
        isHttp2,
        poolUser,
        relayed: this.route.relayed,
      });
    } finally {
      context.stale.awaiting.delete(this);
      this.#connecting = undefined;
    }
  }

  /** Begins an attempt: starts to send the request on a connection. */
  #begin(connection: UpstreamConnection, requestHead: Uint8Array): void {
    const { context, route: { isTunnel }, sendBody, isSafe } = this.options;
    this.connection = connection;
    this.sentMs = context.now();
    this.#attempts++;
    this.#hasMoved = false;
    if (isTunnel && this.upstream.kind === "tcp") {
      // A tunnel is a raw connection to the workload, which sends no HTTP response. So insert the proxy's own
      // response in front of the workload's data.
      connection.source.unread(TUNNEL_OPEN);
      this.#delivery = "written";
    } else if (sendBody && this.upstream.kind === "tcp") {
      this.sending = this.#stream(connection, requestHead, sendBody);
    } else this.sending = this.#write(connection, requestHead);
    if (this.#isEndDue) this.sending.then(this.#closeWrite);
    this.touch();
    if (this.upstream.kind === "peer" && isSafe) {
      context.stale.awaiting.add(this);
      this.routesChanged(); // Check at once whether the request's route is stale, because the routes may have changed while the connection was being opened.
    }
  }

  /** Sends a request that is completely in memory, or just the head of a request whose body follows later. */
  async #write({ conn }: UpstreamConnection, request: Uint8Array): Promise<void> {
    const attempt = this.#attempts;
    // Track whether the request may have been sent, which decides whether it can be retried. If a write to a
    // local workload's socket fails, nothing was sent. A stream to another node is buffered, so there the
    // request counts as partly sent from the start.
    this.#delivery = this.upstream.kind === "tcp" ? "unsent" : "writing";
    try {
      const written = await conn.write(request);
      if (attempt === this.#attempts) this.#delivery = "writing";
      if (written < request.length) await writeAll(conn, request.subarray(written));
      if (attempt === this.#attempts && !this.options.sendBody) this.#delivery = "written";
    } catch {
      // Ignore the failed write. The code that reads the upstream's response either fails too, or receives a
      // response that the upstream sent early.
    }
  }

  /**
   * Starts sending the request body once another node has asked for it, unless the body was already sent with
   * the head. See `HOP_READY`.
   */
  async #onPeerReady(connection: UpstreamConnection): Promise<void> {
    const { sendBody } = this.options;
    if (sendBody === undefined || this.#sink !== undefined) return;
    await this.sending;
    this.sending = this.#stream(connection, new Uint8Array(0), sendBody);
    this.touch();
  }

  /** Sends a request whose body is still arriving from the client. Such a request cannot be retried. */
  async #stream(
    connection: UpstreamConnection,
    requestHead: Uint8Array,
    sendBody: (sink: ContentSink) => Promise<void>,
  ): Promise<void> {
    const { buffers } = this.options.context;
    const sink = this.#sink = new ConnectionSink(connection.conn, buffers, requestHead.length);
    this.#delivery = "streaming";
    try {
      if (this.options.onReady) await this.options.onReady();
      await sink.write(requestHead);
      await sendBody(sink);
      this.#delivery = "streamed";
    } catch (error) {
      if (sink.failed) return; // If the write to the upstream has failed, do nothing. The upstream may have responded anyway, so the code that reads the response decides whether the request has failed.
      this.#clientError = error;
      connection.close();
    } finally {
      sink.release();
    }
  }

  /** Parses the response head, which ends at `end` or earlier. Returns the offset after the head. */
  #parseHead(source: Source, end: number): number {
    const { context: { limits }, response, upgrade } = this.options;
    if (end < 0) throw new Error("end of stream before a response");
    const headEnd = response.parse(source.buffer, source.start, end, limits.maxHeaders);
    if (response.status === 101 && !upgrade) {
      throw new HttpError(502, "the workload switched protocols unasked");
    }
    return headEnd;
  }

  async #passInterim(source: Source, end: number, count: number): Promise<void> {
    const { context: { limits }, response, onInterim } = this.options;
    if (count > limits.maxInterimResponses) throw new HttpError(502, "too many interim responses");
    await onInterim?.(response, source.buffer);
    source.start = end;
    this.touch();
  }

  /**
   * Accepts the final response head, and returns `headEnd`. Throws {@linkcode Undelivered} if the response is
   * a refusal from another node's proxy.
   */
  #accept(connection: UpstreamConnection, headEnd: number): number {
    const { context, response } = this.options;
    const { replica } = this.route;
    if (this.upstream.kind === "peer") {
      const refusal = latin1(connection.source.buffer, response.hopStart, response.hopEnd);
      if (refusal !== "") {
        this.#skipResponse(connection, headEnd);
        throw refusal === "no-sandbox" ? unknownSandbox(this.route.id) : refusalOf(refusal as HopRefusal);
      }
      context.counters.hopsSent++;
      if (response.status >= 500) {
        this.peerCause = response.find(connection.source.buffer, CAUSE_FIELD) ?? "";
        response.omitNamed(connection.source.buffer, (name) => name.toLowerCase() === CAUSE_FIELD);
      }
    }
    if (replica !== undefined && replica.load.failures > 0) readmit(replica.load);
    if (response.status === 101) connection.last();
    return headEnd;
  }

  /** Discards the response. Keeps the connection for other requests if the response has arrived completely. */
  #skipResponse(connection: UpstreamConnection, headEnd: number): void {
    const { source } = connection;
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
  }

  /**
   * Cleans up a failed attempt, and selects the upstream for the next attempt. Throws the error for the
   * client if no retry is possible. `connection` is undefined if the attempt failed to connect.
   */
  async #prepareRetry(connection: UpstreamConnection | undefined, caught: unknown): Promise<void> {
    const { context: { routes }, isSafe } = this.options;
    const [failure, error] = this.#endAttempt(connection, caught);
    // The request is still marked as `unsent`, but a pending write may yet deliver it to the server. Wait for
    // that write before deciding whether a retry is safe.
    if (failure === "stale-connection" && !isSafe && this.#delivery === "unsent") await this.sending;
    switch (afterFailure(failure, { delivery: this.#delivery, isSafe })) {
      case "reconnect":
        if (routes.isCurrent(this.route)) return;
        this.#leave();
        throw rerouted(this.route.hostPort, workloadOf(this.route));
      case "fail-over":
        return this.#failOver(error);
      case "give-up":
        throw error;
    }
  }

  /**
   * Closes the connection of a failed attempt. Returns the kind of failure, and the error for the client.
   * Throws if the client caused the failure.
   */
  #endAttempt(connection: UpstreamConnection | undefined, cause: unknown): [Failure, HttpError] {
    if (cause instanceof Undelivered) return ["undelivered", cause];
    if (connection === undefined) throw cause;
    const isSilent = connection.source.buffered === 0 && !(cause instanceof HttpError);
    connection.close();
    if (this.#clientError !== undefined) throw this.#clientError;
    if (connection.isEvicted) return ["other", new HttpError(503, UPSTREAM_FULL)];
    const timeout = this.#timeout;
    this.#timeout = undefined;
    if (timeout) return [this.#hasMoved ? "moved" : "other", timeout];
    if (cause instanceof HttpError && !this.route.isHttp2) {
      return ["other", cause.status === 502 ? cause : malformed(cause)];
    }
    const reason = this.route.isHttp2
      ? "the workload, which speaks HTTP/2, does not respond to HTTP/1.1"
      : "the workload closed the connection before it responded";
    // If this request came from another node's proxy, tell that proxy why it failed, so that it can try
    // another upstream. Do so only for a request without side effects, which is safe to repeat.
    const hop = this.upstream.kind === "tcp" ? "dropped" : "unreachable";
    const error = new HttpError(502, reason, {
      cause,
      hop: isSilent && this.options.isSafe ? hop : undefined,
    });
    return [!isSilent ? "other" : connection.isStale(cause) ? "stale-connection" : "closed", error];
  }

  /**
   * Selects the next upstream: a fallback of the route, then another replica of the service. Throws `error`
   * if there is none, with {@linkcode HttpError.retry} set if one of the failures may be temporary.
   */
  #failOver(error: HttpError): void {
    const failover = this.#failover ??= { fallback: 0, replicas: new Set() };
    const { upstream, route } = this;
    if (error instanceof Undelivered && error.hop !== "dropped") this.sentMs = undefined;
    const reason = retryReason(error, upstream);
    if (upstream.kind === "peer" && reason && !error.retry && error.hop !== "busy") {
      this.#reportStale(upstream, error);
    }
    if (failover.reason !== "switching") failover.reason = reason ?? failover.reason;
    failover.wasDropped ||= error.hop === "dropped";
    // If the route table has changed meanwhile, route the request again instead of trying the old route's
    // other upstreams. Those may be stopping, or may have new access restrictions.
    if (reason && !this.options.context.routes.isCurrent(route)) failover.reason = "rerouted";
    else if (this.#takeNext(failover)) return;
    this.#leave();
    const { wasDropped } = failover;
    error.retry = failover.reason &&
      { hostPort: route.hostPort, workload: workloadOf(route), reason: failover.reason, wasDropped };
    throw error;
  }

  /**
   * Switches the request to the next upstream: a fallback of the current route, or else another replica.
   * Returns false if all upstreams were tried.
   */
  #takeNext(failover: Failover): boolean {
    const { fallbacks, replica } = this.route;
    const fallback = fallbacks?.[failover.fallback++];
    if (fallback !== undefined) {
      this.upstream = fallback;
      return true;
    }
    failover.fallback = 0;
    const other = replica?.service.instead(replica, failover.replicas);
    if (other !== undefined) this.#take(other);
    return other !== undefined;
  }

  #reportStale({ node }: PeerUpstream, error: HttpError): void {
    const { id, hostPort } = this.route;
    const isRefused = error.cause instanceof MembershipRefused;
    const reason = error.hop === "not-here" || error.hop === "protected"
      ? "not-here"
      : isRefused
      ? "refused"
      : "unreachable";
    const cause = error.cause instanceof Error ? `: ${error.cause.message}` : "";
    this.options.context.stale.report({ id, hostPort, node, reason, detail: error.message + cause });
  }

  /**
   * Called after each change of the route table, while the request is connecting, or while a request with a
   * safe method (such as GET) waits for another node's response. If the route has moved away from the
   * upstream, the upstream may be unresponsive. A connection attempt is then aborted at once, and a wait for
   * the response gets only a short grace period.
   */
  routesChanged(): void {
    const { context: { deadlines, limits }, owner } = this.options;
    if (this.#connecting) {
      if (this.#isWithdrawn()) this.#connecting.abort(rerouted(this.route.hostPort, workloadOf(this.route)));
    } else if (this.#isElsewhere()) {
      this.#hasMoved = true;
      owner.deadlineMs = Math.min(owner.deadlineMs, deadlines.nowMs + limits.elsewhereGraceMs);
    }
  }

  /**
   * Reports whether the upstream was removed from the routes, and so must get no new request. Local workloads
   * are compared by id, because a workload that wakes up may change its address.
   */
  #isWithdrawn(): boolean {
    const { routes, workloads } = this.options.context;
    const { upstream, route: { id, hostPort } } = this;
    if (upstream.kind === "tcp") {
      return !routes.lookupLocal(hostPort, id) && !workloads.of(upstream.hostname).held;
    }
    const route = routes.byId(hostPort, id);
    return route === undefined || !leadsTo(route, upstream);
  }

  /** Reports whether the upstream's node is unreachable, or the request is now routed to another node. */
  #isElsewhere(): boolean {
    const { context: { routes }, currentRoute } = this.options;
    const { id, hostPort, replica } = this.route;
    // A replica that was removed from the service may still complete requests in flight, as long as there is
    // a route to the replica.
    const route = (replica && routes.byId(hostPort, id)) ?? currentRoute?.();
    return route === undefined ? routes.isLost(hostPort, id) : !leadsTo(route, this.upstream);
  }

  /**
   * Reports whether the response is an event stream. If so, marks the connection as long-lived, so that a
   * drain does not wait for the response.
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
    this.connection = undefined; // Forget the connection, so that a later disconnect of the client does not close it while it is in the pool.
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
    if (this.#endTimer === undefined) this.#passEndAfter(graceMs);
  }

  #passEndAfter(graceMs: number): void {
    const { owner } = this.options;
    const { deadlineMs } = owner;
    this.#endTimer = setTimeout(() => {
      // If the connection's idle deadline has been extended, data has flowed in the meantime. Wait for
      // another grace period before forwarding the client's half-close.
      if (owner.deadlineMs !== deadlineMs) return this.#passEndAfter(graceMs);
      this.#isEndDue = true;
      this.sending.then(this.#closeWrite);
    }, graceMs);
  }

  /**
   * Aborts the request to the upstream, because the client has disconnected or the client's connection is
   * being closed.
   */
  abort(): void {
    this.#clientError ??= CLIENT_GONE;
    this.#connecting?.abort();
    this.connection?.close();
    this.#leave();
  }

  /**
   * Aborts the proxied request, because the upstream's response headers did not arrive before the deadline.
   */
  timeOut(): void {
    this.#timeout = this.#delivery === "streaming" && !this.#sink!.isBlocked
      ? new HttpError(408, "the request body did not arrive in time")
      : new HttpError(
        504,
        "the workload did not respond in time; to wait longer, raise its response_timeout",
      );
    this.connection?.close();
  }

  /** Restarts the response timeout, because the request is making progress. */
  touch(): void {
    const { context, owner } = this.options;
    owner.deadlineMs = context.deadlines.nowMs +
      (this.route.responseTimeoutMs ?? context.limits.responseTimeoutMs);
  }

  readonly #closeWrite = (): void => {
    // A failure means that the upstream disconnected, which the pending read reports.
    this.connection?.conn.closeWrite().catch(() => {});
  };
}

function leadsTo(route: ChosenRoute, upstream: Upstream): boolean {
  return route.upstream === upstream || candidates(route).some((each) => keyOf(each) === keyOf(upstream));
}

/** Returns why a request that has failed on an upstream may succeed later; undefined if waiting would not help. */
function retryReason(error: HttpError, upstream: Upstream): Retry["reason"] | undefined {
  if (error.hop === "asleep" || error instanceof UpstreamFull) return undefined;
  if (error.hop === "busy") return "switching";
  const isRefused = error.hop === "closed" || error.hop === "dropped" || error.hop === "no-sandbox" ||
    error.cause instanceof MembershipRefused;
  return upstream.kind === "tcp" || isRefused ? "refused" : "switching";
}

/**
 * Converts the `Hypercore-Hop` header of a response to an error. The header is the {@linkcode HttpError.hop}
 * of another node's proxy that could not deliver the request. An unknown value counts as `unreachable`.
 */
function refusalOf(hop: HopRefusal): Undelivered {
  if (hop === "not-here") {
    return new Undelivered(503, "the workload no longer runs on the node that the request was routed to", {
      hop,
    });
  }
  if (hop === "protected") {
    return new Undelivered(503, "the nodes disagree about the password or allow list of this route", { hop });
  }
  if (hop === "asleep" || hop === "busy") {
    const reason = `the workload is not ${
      hop === "busy" ? "ready" : "awake"
    }, and its node cannot serve it now`;
    return new Undelivered(503, reason, { hop, retryAfterSeconds: 5 });
  }
  const reason = hop === "closed" ? "does not accept connections" : "cannot be reached on its node";
  return new Undelivered(502, `the workload ${reason}`, { hop: hop === "dropped" ? hop : "closed" });
}

const CONTENT_TYPE = "content-type", EVENT_STREAM = "text/event-stream";

/**
 * Reports whether a response whose head is in `buffer` is an event stream (HTML standard §9.2), which may be
 * idle indefinitely.
 */
function isEventStream(response: ResponseHead, buffer: Uint8Array): boolean {
  for (let i = 0; i < response.count; i++) {
    if (!equalsIgnoreCase(buffer, response.nameStart(i), response.nameEnd(i), CONTENT_TYPE)) continue;
    const start = response.valueStart(i);
    const end = start + EVENT_STREAM.length;
    return end <= response.valueEnd(i) && equalsIgnoreCase(buffer, start, end, EVENT_STREAM);
  }
  return false;
}
