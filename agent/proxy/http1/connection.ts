import { writeAll } from "../../../runtime/lib/streams.ts";
import type { ClientInfo, WorkerContext } from "../context.ts";
import type { MuxStream } from "../hop/mux/stream.ts";
import { CAUSE_FIELD, HOP_READY } from "../hop/protocol.ts";
import { HttpError, malformed } from "../http_error.ts";
import type { NetConn, WriteHalf } from "../io/conn.ts";
import type { Watched } from "../io/deadlines.ts";
import { ChunkingSink, ConnectionSink, type ContentSink } from "../io/sink.ts";
import type { Source } from "../io/source.ts";
import { tunnel } from "../io/tunnel.ts";
import { lingerBound } from "../io/closer.ts";
import { encodeResponse, ownResponse } from "../own_responses.ts";
import { mayWait, Wait } from "../routing/waiting.ts";
import type { Admission } from "../rules/admission.ts";
import { workloadOf } from "../routing/route_table.ts";
import { escapeBytes, loggedRequest, REQUEST_ID } from "../telemetry/access_log.ts";
import { CAUSES, RequestTally } from "../telemetry/request_tally.ts";
import { Exchange } from "../upstream/exchange.ts";
import { CR, joinBytes, latin1, putBytes, splice } from "./bytes.ts";
import { moveContent } from "./content.ts";
import { RequestHead, ResponseHead } from "./head.ts";
import { REWRITE_SLACK_BYTES, rewriteRequest, rewriteResponse } from "./rewrite.ts";
import { Http1Router } from "./router.ts";
import type { Connection } from "../io/accepting.ts";

const CONSUMED = -1;
/**
 * Status codes with which the proxy rejects a well-formed request. After such a response, the connection can
 * serve the next request.
 */
const PARSED_REFUSALS = [401, 403, 404, 421];

type Phase = "idle" | "head" | "exchange" | "body" | "answered" | "linger";

/**
 * A copy of a request that is kept for retries. It has the head as the client sent it, plus the body if the
 * body is no longer in the connection's buffer.
 */
interface KeptRequest {
  buffer: Uint8Array;
  headEnd: number;
}

/**
 * An HTTP/1.x client connection. Forwards the client's requests one after another, and streams the bodies. A
 * read is always pending, so that a disconnect is detected while a request is being served.
 */
export class Http1Connection implements Connection, Watched {
  deadlineMs = Infinity;
  readonly #context: WorkerContext;
  readonly #client: ClientInfo;
  readonly #request = new RequestHead();
  readonly #response = new ResponseHead();
  #phase: Phase = "idle";
  #exchange?: Exchange;
  #kept?: KeptRequest;
  #wait?: Wait;
  #served = 0;
  #draining = false;
  #expired = false;
  /** Offset at which the current request head ends in the buffer; CONSUMED if the buffer no longer contains the head. */
  #requestEnd = CONSUMED;
  /** Whether the complete request body is sent to the upstream together with the head. */
  #isWhole = false;
  #accept = "";
  #closed = false;
  /**
   * Whether a write of the request body to the upstream is pending. That write may still read from the client
   * connection's input buffer, so the buffer must not be released.
   */
  #isMoving = false;
  readonly #tally: RequestTally;
  /** Idle timeout of the current request and its response, milliseconds. */
  #idleTimeoutMs = Infinity;
  readonly #router: Http1Router;

  constructor(
    private readonly conn: WriteHalf<NetConn> | MuxStream,
    private readonly source: Source,
    options: { context: WorkerContext; client: ClientInfo },
  ) {
    this.#context = options.context;
    this.#client = options.client;
    this.#tally = new RequestTally(options.context, options.client);
    this.#router = new Http1Router(options.context, options.client);
  }

  get isIdle(): boolean {
    return this.#phase === "idle";
  }

  /** Whether the connection closes after the current response. */
  get #isLast(): boolean {
    return this.#draining || this.#context.isRetiring === true;
  }

  /** Serves requests until either side closes the connection. */
  async run(): Promise<void> {
    this.#context.deadlines.add(this);
    try {
      for (let goesOn = true; goesOn;) {
        this.#begin();
        try {
          goesOn = await this.#forwardOne();
        } catch (error) {
          if (this.#requestEnd !== CONSUMED) {
            this.#tally.request ??= loggedRequest(this.#request, this.source.buffer);
          }
          goesOn = await this.#repeat(error).catch((last) => this.#fail(last));
        } finally {
          this.#count();
          this.#exchange = this.#kept = this.#wait = undefined;
        }
      }
    } finally {
      this.#end();
      if (!this.#isMoving) this.source.release();
    }
  }

  /**
   * Drains the connection, which then closes after the current request. A new connection stays open for a
   * grace period, because the first request may be in flight.
   */
  drain(): void {
    this.#draining = true;
    const { deadlines, limits: { firstRequestGraceMs } } = this.#context;
    if (this.isIdle && this.#served > 1) this.#end();
    else if (this.isIdle) this.deadlineMs = Math.min(this.deadlineMs, deadlines.nowMs + firstRequestGraceMs);
  }

  /** Closes the connection; responses that are already written are delivered. A request that waits for the workload gets 504. */
  close(): void {
    if (this.isIdle) this.#end();
    else if (this.#phase === "exchange" && this.#exchange?.connection?.closed === false) {
      this.#exchange.timeOut();
      this.#linger(); // Set a deadline for closing. A client that does not read could block the write of a 1xx response forever, and the request would never finish.
    } else this.cut();
  }

  /** Closes the connection without waiting for pending writes. HTTP/1.0 clients need a reset (RST) to detect a truncated response. */
  cut(): void {
    const how = this.#request.minor === 0 && this.#phase === "body" ? "reset" : "cut";
    if (this.#leave()) this.#context.closer[how](this.conn);
  }

  /** Closes the connection once all pending writes are complete. */
  #end(): void {
    if (this.#leave()) this.#context.closer.end(this.conn);
  }

  /**
   * Aborts the current request to the workload and removes the deadline, but leaves the client's connection
   * open. Returns false if this was already done.
   */
  #leave(): boolean {
    if (this.#closed) return false;
    this.#closed = true;
    this.#context.deadlines.remove(this);
    this.#exchange?.abort();
    this.#wait?.end();
    return true;
  }

  onDeadline(): void {
    this.deadlineMs = Infinity;
    if (this.#phase === "head") this.#expire();
    else if (this.#phase === "answered" && this.#exchange?.connection) {
      // The workload has responded and no longer reads the request body, so a write to it may be blocked.
      // Close the connection to the workload to make that write fail.
      this.#exchange.drop();
      this.#linger();
    } else {
      if (this.#phase === "body" && this.#tally.status !== 101) this.#tally.broke(CAUSES.stalled);
      this.close();
    }
  }

  #begin(): void {
    this.#tally.reset();
    this.#idleTimeoutMs = this.#context.limits.idleTimeoutMs;
    this.#requestEnd = CONSUMED;
    this.#isWhole = false;
    this.#accept = "";
  }

  /**
   * Holds a failed request until the workload is available again, then retries it. Rethrows the error if the
   * request may not wait. A request from another node's proxy never waits here, because it waits on the node
   * that the client connected to.
   */
  async #repeat(error: unknown): Promise<boolean> {
    if (!mayWait(error) || this.#client.hop || this.#closed) throw error;
    const { source } = this;
    const request = this.#request;
    const client = this.#router.clientAddress;
    const kept = this.#kept ??= this.#takeHead();
    const bodyBytes = request.chunked ? Infinity : Math.max(0, request.contentLength);
    const bytes = kept.buffer.length + Math.min(kept.headEnd + bodyBytes, source.buffer.length);
    this.#accept = acceptField(kept.buffer, kept.headEnd);
    this.#client.slot?.assign(client, error.retry.workload);
    this.#phase = "exchange";
    this.deadlineMs = Infinity; // Disable the connection's deadline, because waiting for the workload has its own timeout.
    // If the client half-closes the connection, keep waiting only for a request that has no side effects and
    // no body. A half-close looks like a disconnect, and a client that has disconnected may send the request
    // again, so it would run twice.
    const isSafe = request.isSafe && !request.hasBody;
    this.#wait = new Wait(this.#context.waiting, { client, bytes, source: isSafe ? undefined : source });
    return await this.#wait.repeat(
      error,
      () => this.#forwardOne(kept).finally(() => this.deadlineMs = Infinity),
    );
  }

  /**
   * Removes the head of a request that could not be routed from the connection's buffer, and returns a copy
   * for retries.
   */
  #takeHead(): KeptRequest {
    const buffer = this.source.buffer.slice(this.source.start, this.#requestEnd);
    this.source.start = this.#requestEnd;
    this.#requestEnd = CONSUMED;
    return { buffer, headEnd: buffer.length };
  }

  /** Sends an error response unless a response was started. Returns whether the connection can serve further requests. */
  async #fail(error: unknown): Promise<boolean> {
    if (this.#closed) return false;
    // A response has already begun, so no error response can be sent. For an HTTP/1.0 client, cut the
    // connection, so that the client notices that the response is truncated.
    if (this.#tally.status !== 0 && this.#request.minor === 0) this.cut();
    if (this.#tally.status !== 0 || !(error instanceof HttpError)) return false;
    if (this.#requestEnd !== CONSUMED) {
      this.#accept = acceptField(this.source.buffer, this.#requestEnd, this.source.start);
    }
    return await this.#answer(error);
  }

  /**
   * Forwards the next request on the connection, or retries the request `kept`. Returns whether the
   * connection can serve another request.
   */
  async #forwardOne(kept?: KeptRequest): Promise<boolean> {
    const { limits, counters, buffers, accessLog } = this.#context;
    const request = this.#request;
    const source = kept ? { buffer: kept.buffer, start: 0, end: kept.buffer.length } : this.source;
    const headEnd = kept?.headEnd ?? await this.#readHead();
    if (headEnd < 0 || this.#expired || this.#closed) return false;
    request.parse(source.buffer, source.start, headEnd, limits);
    const headBytes = headEnd - source.start;
    if (!kept) {
      if (accessLog !== undefined) this.#tally.request = loggedRequest(request, source.buffer);
      counters.bytesIn += headBytes;
      this.#requestEnd = headEnd;
    }
    const direct = this.#router.route(request, source.buffer);
    const admission = direct ? undefined : await this.#admit(source.buffer);
    const route = direct ?? admission!.route;
    const target = admission?.target;
    this.#tally.service = workloadOf(route);
    if (request.contentLength > limits.maxBodyBytes) throw new HttpError(413, "the body is too large");
    this.#idleTimeoutMs = route.idleTimeoutMs ?? this.#idleTimeoutMs;
    const pooled = buffers.takeSmall();
    const most = 2 * headBytes + (target?.length ?? 0) + this.#router.mostForwarding + REWRITE_SLACK_BYTES;
    const needed = kept ? most + source.end - headEnd : most;
    const out = needed <= pooled.length ? pooled : new Uint8Array(needed);
    // If the whole body is already buffered, it is sent with the head, so that both can be retried on another upstream.
    const isWhole = this.#isWhole = request.contentLength > 0 && !request.expectsContinue &&
      request.contentLength <= Math.min(source.end - headEnd, out.length - most);
    const hasBody = request.hasBody && !isWhole;
    const upgrade = request.upgrade && !hasBody && request.minor === 1;
    const forwarding = this.#router.forwarding(route.upstream, route);
    const keepsId = request.find(source.buffer, REQUEST_ID) !== undefined ||
      admission?.requestEdits?.removes(REQUEST_ID);
    const requestId = keepsId ? "" : this.#tally.id;
    const headLength = rewriteRequest(out, source.buffer, request, {
      forwarding,
      upgrade,
      target,
      requestId,
    });
    const bodyBytes = isWhole ? request.contentLength : 0;
    const length = headLength + bodyBytes;
    if (isWhole) putBytes(out, headLength, source.buffer, headEnd, headEnd + bodyBytes);
    // Save the client's original request line and headers. The next read may overwrite them, and a retry
    // needs them to apply the routing rules again.
    putBytes(out, length, source.buffer, source.start, headEnd);
    source.start = headEnd + bodyBytes;
    this.#requestEnd = CONSUMED;
    if (!kept) counters.bytesIn += bodyBytes;
    this.#phase = "exchange";
    const first = out.subarray(0, length);
    const exchange = this.#exchange = new Exchange({
      context: this.#context,
      route,
      client: this.#router.clientAddress,
      currentRoute: this.#client.hop ? undefined : admission?.currentRoute ?? this.#router.current,
      requestHead: (upstream, to) => {
        const other = this.#router.forwarding(upstream, to);
        return other === forwarding ? first : splice(first, request.forwardingAt, forwarding, other);
      },
      isHead: request.isHead,
      isSafe: request.isSafe && !request.hasBody,
      upgrade,
      sendBody: hasBody ? (sink) => this.#sendBody(sink) : undefined,
      onReady: hasBody && this.#client.hop ? () => writeAll(this.conn, HOP_READY) : undefined,
      onInterim: this.#passInterim,
      owner: this,
      response: this.#response,
    });
    if (!hasBody) this.#watch();
    try {
      const responseEnd = await exchange.respond();
      this.#tally.responded(exchange);
      if (this.#response.status >= 500 || this.#tally.isSlow) {
        this.#describe(out.subarray(length, length + headBytes));
      }
      this.#wait?.end();
      if (this.#closed) return false;
      return await this.#forwardResponse(exchange, responseEnd);
    } catch (error) {
      this.#describe(out.subarray(length, length + headBytes));
      if (this.#tally.status === 0) this.#accept = acceptField(out, headLength);
      if (mayWait(error) && !kept) {
        const buffer = joinBytes([
          out.subarray(length, length + headBytes),
          out.subarray(headLength, length),
        ]);
        this.#kept = { buffer, headEnd: headBytes };
      }
      throw error;
    } finally {
      exchange.drop();
      // Return the buffer to the pool only if no write of the request's headers can still be using it.
      if (exchange.isHeadFree) buffers.give(pooled);
    }
  }

  /** Extracts what the logs need from a copy of the request's head. Fast, successful requests skip this work. */
  #describe(saved: Uint8Array): void {
    if (this.#tally.request !== undefined || this.#client.hop) return;
    const head = new RequestHead();
    head.parse(saved, 0, saved.length, this.#context.limits);
    this.#tally.request = loggedRequest(head, saved);
  }

  /**
   * Applies the rules of the request's host name. No read is pending meanwhile, so the request head does not
   * move in the buffer.
   */
  async #admit(buffer: Uint8Array): Promise<Admission> {
    this.#phase = "exchange";
    this.deadlineMs = Infinity; // Disable the connection's deadline, because the password check has its own timeout.
    const admission = await this.#router.admit(this.#request, buffer);
    if (this.#closed) throw new DOMException("The client is gone", "AbortError");
    return admission;
  }

  /** Returns the offset after the next request head, or -1 if the client sends no more requests. */
  async #readHead(): Promise<number> {
    const { limits, deadlines } = this.#context;
    const { source } = this;
    this.#phase = "idle";
    const isFirst = this.#served++ === 0;
    if (this.#draining && !isFirst && !source.hasUnread) return -1;
    const firstMs = this.#draining ? limits.firstRequestGraceMs : limits.headTimeoutMs;
    this.deadlineMs = deadlines.nowMs + (isFirst ? firstMs : limits.keepAliveTimeoutMs);
    if (source.buffered === 0) await source.fill();
    // One empty line before a request is tolerated (RFC 9112 §2.2).
    if (source.buffer[source.start] <= CR) await source.skipEmptyLine();
    const headEnd = source.head(limits.maxHeadBytes, this.#onFirstByte);
    return typeof headEnd === "number" ? headEnd : await headEnd;
  }

  readonly #onFirstByte = () => {
    const { deadlines, limits } = this.#context;
    this.#phase = "head";
    this.#tally.start();
    this.deadlineMs = deadlines.nowMs + limits.headTimeoutMs;
  };

  async #sendBody(sink: ContentSink): Promise<void> {
    const { limits, counters } = this.#context;
    const request = this.#request;
    this.#isMoving = true;
    await moveContent(
      this.source,
      request.chunked ? { kind: "chunked" } : { kind: "length", bytes: request.contentLength },
      sink,
      {
        limits,
        raw: true,
        maxBytes: limits.maxBodyBytes,
        onProgress: (bytes) => {
          counters.bytesIn += bytes;
          this.#touch();
        },
      },
    );
    this.#isMoving = false;
    this.#watch();
  }

  /**
   * Keeps reading from the client while its request is served, to receive the next request or detect a
   * disconnect.
   */
  #watch(): void {
    this.source.readAhead().then(this.#onWatched, this.#onClientFailed);
  }

  readonly #onWatched = () => {
    // If the client has closed its sending side, tell the workload only after a grace period, because many
    // servers treat that as a disconnect. Skip the wait if the client is another node's proxy, which has
    // already waited.
    if (this.source.ended) {
      this.#exchange?.clientEnded(this.#client.hop ? 0 : this.#context.limits.halfCloseGraceMs);
    }
  };

  readonly #onClientFailed = () => this.#end();

  readonly #passInterim = async (response: ResponseHead, buffer: Uint8Array): Promise<void> => {
    if (this.#request.minor !== 0) await this.#sendHead(response, buffer, "");
  };

  /** Sends an informational (1xx) response, which has no body. */
  async #sendHead(response: ResponseHead, buffer: Uint8Array, connection: "" | "Upgrade"): Promise<void> {
    const most = this.#exchange!.connection!.source.buffered + REWRITE_SLACK_BYTES;
    const sink = new ConnectionSink(this.conn, this.#context.buffers, most);
    try {
      sink.filled = rewriteResponse(sink.buffer, buffer, response, { framing: "none", connection });
      this.#tally.sent(sink.filled);
      await sink.flush();
    } finally {
      sink.release();
    }
  }

  /** Forwards the response. Reports whether the client connection can be reused. */
  async #forwardResponse(exchange: Exchange, headEnd: number): Promise<boolean> {
    const { source } = exchange.connection!;
    const response = this.#response;
    const request = this.#request;
    if (response.status === 101) return await this.#forwardUpgrade(exchange, headEnd);
    const framing = exchange.framing();
    const isOld = request.minor === 0;
    const rechunk = framing.kind === "until-close" && !isOld;
    // Close the connection if the client sent `Expect: 100-continue` and gets a final response before it has
    // sent the body. The proxy could not tell whether the next bytes are that body or another request.
    const close = isOld || request.close || this.#isLast || (request.expectsContinue && !exchange.sent);
    const fields = this.#router.editResponse(exchange.route, response, source.buffer);
    const most = headEnd - source.start + fields.length + REWRITE_SLACK_BYTES;
    const sink = new ConnectionSink(this.conn, this.#context.buffers, most);
    this.#phase = "body";
    this.#touch();
    this.#tally.status = response.status;
    try {
      sink.filled = rewriteResponse(sink.buffer, source.buffer, response, {
        framing: rechunk ? "chunk" : (isOld && response.chunked) || response.status === 204 ? "none" : "keep",
        connection: close ? "close" : "",
        fields,
      });
      this.#tally.sent(sink.filled);
      source.start = headEnd;
      const chunking = rechunk ? new ChunkingSink(sink) : undefined;
      if (
        framing.kind === "length" && framing.bytes <= source.buffered && exchange.sent &&
        sink.fits(framing.bytes)
      ) {
        // The response is complete: release the upstream connection before writing to the client.
        const end = source.start + framing.bytes;
        const length = putBytes(sink.buffer, sink.filled, source.buffer, source.start, end);
        source.start = end;
        this.#tally.sent(framing.bytes);
        exchange.finish();
        const answer = sink.buffer.subarray(0, length);
        const written = await this.conn.write(answer);
        if (written < length) await writeAll(this.conn, answer.subarray(written));
      } else {
        if (exchange.followsEvents()) this.deadlineMs = this.#idleTimeoutMs = Infinity;
        await moveContent(source, framing, chunking ?? sink, {
          limits: this.#context.limits,
          raw: !isOld,
          maxBytes: Infinity,
          onProgress: (bytes) => {
            this.#tally.sent(bytes);
            this.#touch();
          },
        });
        await chunking?.end();
        if (!exchange.sent) {
          this.#phase = "answered"; // Wait for the rest of the request body, but give up if it stalls for `lingerTimeoutMs`.
          this.#touch();
          await exchange.sending;
        }
        exchange.finish();
      }
    } catch (error) {
      const isClientGone = sink.failed || this.#closed || this.source.ended;
      if (exchange.connection && !isClientGone) this.#tally.broke(CAUSES.broken);
      if (!(error instanceof HttpError) || sink.started) throw error;
      this.#tally.status = 0; // Clear the recorded response status. Nothing was sent to the client yet, so the error thrown below becomes the response.
      throw malformed(error);
    } finally {
      sink.release();
    }
    if (exchange.sent && !close && !this.#closed) return true;
    await this.#closeGently();
    return false;
  }

  async #forwardUpgrade(exchange: Exchange, headEnd: number): Promise<boolean> {
    const { conn, source } = exchange.connection!;
    this.#tally.status = 101;
    this.#phase = "body";
    await this.#sendHead(this.#response, source.buffer, "Upgrade");
    source.start = headEnd;
    this.deadlineMs = Infinity; // An upgraded connection may be idle indefinitely. TCP keep-alive detects lost clients.
    this.#isMoving = true;
    await tunnel({ conn: this.conn, source: this.source }, { conn, source }, (bytes, direction) => {
      if (direction === "in") this.#context.counters.bytesIn += bytes;
      else this.#tally.sent(bytes);
      // Zero bytes means that the workload has closed the connection. Set a deadline then, which gives the
      // client some time to read the last data and close too.
      if ((bytes === 0) === (this.deadlineMs === Infinity)) this.#linger();
    });
    this.#isMoving = false;
    exchange.finish();
    return false;
  }

  #linger(): void {
    this.deadlineMs = this.#context.deadlines.nowMs + this.#context.limits.lingerTimeoutMs;
  }

  #touch(): void {
    if (this.#phase === "exchange") this.#exchange?.touch();
    else if (this.#phase === "body") this.deadlineMs = this.#context.deadlines.nowMs + this.#idleTimeoutMs;
    else this.#linger();
  }

  /** Responds with 408 after the request head has timed out, then closes the connection. */
  #expire(): void {
    this.#expired = true;
    this.#tally.status = 0;
    this.#answer(new HttpError(408, "the request headers did not arrive in time")).finally(() => this.#end());
  }

  /** Sends a response that the proxy itself generates. Returns whether the connection can be reused. */
  async #answer(failure: HttpError): Promise<boolean> {
    const request = this.#request;
    const { status } = failure;
    const isParsed = status < 400 || PARSED_REFUSALS.includes(status) || status >= 502;
    const next = isParsed ? this.#nextRequest() : CONSUMED;
    const goesOn = next !== CONSUMED && !request.close && request.minor === 1 && !this.#isLast;
    if (goesOn) this.source.start = next;
    this.#tally.answered(failure);
    // Many servers react to a client that has left by closing the connection, which is not their fault.
    if (status === 502 && this.#exchange?.isAbandoned) this.#tally.cause = CAUSES.left;
    this.#phase = goesOn ? "body" : "linger";
    this.deadlineMs = Infinity; // Suspend the connection's timeout while the error page is rendered, because that delay is not the client's fault.
    const response = await ownResponse(failure, this.#accept);
    if (this.#client.hop && failure.hop) response.headers.set("Hypercore-Hop", failure.hop);
    if (this.#client.hop && status >= 500) response.headers.set(CAUSE_FIELD, escapeBytes(this.#tally.cause));
    if (!goesOn) response.headers.set("Connection", "close");
    const bytes = encodeResponse(response, { isHead: isParsed && request.isHead });
    this.#touch();
    try {
      this.#tally.sent(bytes.length);
      await writeAll(this.conn, bytes);
      if (!goesOn && !this.#expired) await this.#closeGently();
    } catch {
      return false; // The client has disconnected.
    }
    return goesOn;
  }

  /** Returns the offset at which the next request starts; CONSUMED if the current body was not received completely. */
  #nextRequest(): number {
    if (this.#requestEnd !== CONSUMED) return this.#request.next(this.#requestEnd, this.source.end);
    return this.#request.hasBody && !this.#isWhole ? CONSUMED : this.source.start;
  }

  #count(): void {
    if (this.#tally.request) this.#tally.request.clientAddress = this.#router.clientAddress;
    this.#tally.count(this.#exchange);
  }

  /** Lingering close: half-closes and discards further input, because a close with unread input would reset the connection. */
  async #closeGently(): Promise<void> {
    this.#count();
    this.#phase = "linger";
    const goesOn = lingerBound(this.#context, this);
    try {
      await this.conn.closeWrite();
      await this.source.discard(goesOn);
    } catch {
      // The client has disconnected.
    }
  }
}

/** Returns the value of the Accept field in a request head that ends at `end`; empty if absent. */
function acceptField(buffer: Uint8Array, end: number, start = 0): string {
  return /\r\naccept:[ \t]*([^\r]*)/i.exec(latin1(buffer, start, end))?.[1] ?? "";
}
