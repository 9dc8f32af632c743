import { sleep } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { ClientInfo, WorkerContext } from "../context.ts";
import { joinBytes } from "../http1/bytes.ts";
import { moveContent } from "../http1/content.ts";
import { ResponseHead } from "../http1/head.ts";
import { HttpError, rerouted } from "../http_error.ts";
import { lingerBound } from "../io/closer.ts";
import type { Watched } from "../io/deadlines.ts";
import { ChunkingSink, type ContentSink } from "../io/sink.ts";
import { ownResponse } from "../own_responses.ts";
import { newCookie } from "../routing/replica_set.ts";
import { workloadOf } from "../routing/route_table.ts";
import { mayWait, Wait } from "../routing/waiting.ts";
import { CAUSES, RequestTally } from "../telemetry/request_tally.ts";
import { Exchange } from "../upstream/exchange.ts";
import { grpcFailure, isGrpc } from "./grpc_status.ts";
import { loggedHttp2Request, responseHeaders, type RoutedRequest, routeRequest } from "./head.ts";

/**
 * Maximum wait for the first body byte of a request without Content-Length, in milliseconds. If neither data nor the end of the
 * body arrives in this time, the body is sent chunked.
 */
const EMPTY_BODY_WAIT_MS = 2;
/**
 * Maximum size of a request body that is sent to another node together with the request head, in bytes. This
 * equals one HTTP/2 frame. A larger body needs one more round trip.
 */
const MAX_WHOLE_BYTES = 16 * 1024;
/**
 * Maximum amount of an unread request body that Deno's server buffers, in bytes. This is the server's
 * flow-control window.
 */
const WINDOW_BYTES = 1024 ** 2;
/**
 * Number of event-loop turns to wait for the reset of a stream. Deno reports resets with a delay; the longest observed delay was
 * two turns.
 */
const RESET_TURNS = 5;
/** Status 205 (Reset Content). A Response object with this status cannot have a body. */
const RESET_CONTENT = 205;
const HSTS = "strict-transport-security";

export interface Http2StreamOptions {
  context: WorkerContext;
  client: ClientInfo;
  /** Whether the connection has reached the limit on concurrent streams. */
  isCrowded: boolean;
  /** Returns the error response to a request for an HTTP/2 workload, which this connection cannot serve. */
  refuseHttp2(): HttpError;
  /** Called once, when both the HTTP/2 request and its response have ended. */
  onEnd(outcome: { isReset: boolean }): void;
}

/**
 * An HTTP/2 request that is forwarded to the upstream as HTTP/1.1. Trailers and interim responses are
 * dropped, because Request and Response cannot carry them. gRPC needs trailers, so `passthrough.ts` handles
 * gRPC instead.
 */
export class Http2Stream implements Watched {
  deadlineMs = Infinity;
  readonly #context: WorkerContext;
  readonly #response = new ResponseHead();
  readonly #tally: RequestTally;
  #exchange?: Exchange;
  #wait?: Wait;
  #requestBody?: RequestBody;
  #responseBody?: ResponseBody;
  /** Idle timeout of the request and its response, milliseconds. */
  #idleTimeoutMs = 0;
  #isReset = false;
  #aborted = false;
  #ended = false;
  #lingering?: PromiseWithResolvers<void>;

  constructor(private readonly request: Request, private readonly options: Http2StreamOptions) {
    this.#context = options.context;
    this.#tally = new RequestTally(this.#context, options.client);
    this.#tally.start();
    if (this.#context.accessLog !== undefined) this.#tally.request = loggedHttp2Request(request, options);
  }

  /** Forwards the request, and resolves as soon as the response head is known. Never rejects. */
  async respond(): Promise<Response> {
    this.#context.deadlines.add(this);
    this.request.signal.addEventListener("abort", this.#onReset);
    try {
      return await this.#forward().catch((error) => this.#repeat(error));
    } catch (error) {
      this.#exchange?.abort();
      if (error instanceof HttpError) return await this.#answer(error);
      if (!this.#aborted && !this.#requestBody?.ended) this.#context.notices.fault(error);
      this.#end();
      return new Response(null, { status: 500 }); // The client has disconnected, so nobody sees this response.
    }
  }

  /** Aborts the upstream request, because the client has disconnected or reset the stream. */
  abort(): void {
    this.#aborted = true;
    this.#wait?.end();
    this.#exchange?.abort();
    this.#responseBody?.abandon();
    this.#lingering?.resolve();
  }

  onDeadline(): void {
    this.deadlineMs = Infinity;
    if (this.#lingering) return this.#lingering.resolve();
    if (this.#tally.status === 0) return this.#exchange?.timeOut();
    this.#tally.broke(CAUSES.stalled);
    this.#responseBody?.fail("the stream was idle for too long");
    this.#exchange?.abort();
  }

  readonly #onReset = () => {
    if (this.#ended) return;
    this.#isReset = true;
    this.abort();
  };

  /**
   * Holds a failed request until the workload is available again, then retries it. Rethrows the error if the
   * request may not wait.
   */
  #repeat(error: unknown): Promise<Response> {
    if (!mayWait(error) || this.#aborted) throw error;
    if (error.retry.isHttp2) throw this.options.refuseHttp2();
    const { request: { url, headers, body }, options } = this;
    const client = loggedHttp2Request(this.request, options).clientAddress;
    const bodyBytes = body
      ? Math.min(Number(headers.get("content-length") ?? Infinity) || 0, WINDOW_BYTES)
      : 0;
    const bytes = url.length + [...headers].join().length + bodyBytes;
    options.client.slot?.assign(client, error.retry.workload);
    this.#wait = new Wait(this.#context.waiting, { client, bytes });
    return this.#wait.repeat(error, () => this.#forward());
  }

  async #forward(): Promise<Response> {
    const { request, options: { isCrowded } } = this;
    if (isCrowded) throw new HttpError(503, "the connection has reached its stream limit");
    if (request.body) this.#requestBody ??= new RequestBody(request.body);
    const found = routeRequest(request, this.options, this.#tally.id);
    const routed = found instanceof Promise ? await found : found;
    this.#tally.service = workloadOf(routed.route);
    if (routed.route.isHttp2) throw this.options.refuseHttp2();
    this.#idleTimeoutMs = routed.route.idleTimeoutMs ?? this.#context.limits.idleTimeoutMs;
    const length = await this.#bodyLength(routed.contentLength);
    const { route, contentLength } = routed;
    const whole = route.upstream.kind === "peer" && contentLength > 0 && contentLength <= MAX_WHOLE_BYTES
      ? await this.#requestBody!.whole(contentLength, EMPTY_BODY_WAIT_MS)
      : undefined;
    this.#throwIfAborted();
    if (request.body && !this.#context.routes.isCurrent(route)) {
      throw rerouted(route.hostPort, workloadOf(route));
    }
    const hasBody = length === "chunked" || (length ?? 0) > 0;
    this.#context.counters.bytesIn += routed.head(route.upstream, route, length).length +
      (whole?.length ?? 0);
    const exchange = this.#exchange = new Exchange({
      context: this.#context,
      route,
      client: routed.client,
      currentRoute: routed.currentRoute,
      requestHead: (upstream, to) => {
        const head = routed.head(upstream, to, length);
        return whole ? joinBytes([head, whole]) : head;
      },
      isHead: request.method === "HEAD",
      isSafe: !hasBody && ["GET", "HEAD", "OPTIONS"].includes(request.method),
      upgrade: false,
      sendBody: hasBody && !whole ? (sink) => this.#sendBody(sink, contentLength) : undefined,
      owner: this,
      response: this.#response,
    });
    const headEnd = await exchange.respond();
    this.#tally.responded(exchange);
    this.#throwIfAborted();
    return await this.#forwardResponse(exchange, headEnd, routed);
  }

  /** Returns the length of the request body for the HTTP/1.1 head, or `chunked`; undefined for no body. */
  async #bodyLength(announced: number): Promise<number | "chunked" | undefined> {
    if (announced >= 0) return announced;
    if (!this.#requestBody) return undefined;
    if (!await this.#requestBody.isEmpty(EMPTY_BODY_WAIT_MS)) return "chunked";
    await this.#throwIfReset();
    // Servers expect `Content-Length: 0` for methods that usually have a body (RFC 9110 §8.6).
    return ["POST", "PUT", "PATCH"].includes(this.request.method) ? 0 : undefined;
  }

  async #forwardResponse(
    exchange: Exchange,
    headEnd: number,
    { transportSecurity, responseEdits }: RoutedRequest,
  ): Promise<Response> {
    const { source } = exchange.connection!;
    const { status } = this.#response;
    if (status > 599) throw new HttpError(502, `the workload responded with status ${status}`);
    const headers = responseHeaders(this.#response, source.buffer, responseEdits);
    const cookie = newCookie(exchange.route, this.request.headers.get("cookie") ?? "");
    if (cookie) headers.append("set-cookie", cookie);
    if (transportSecurity && !headers.has(HSTS)) headers.set(HSTS, transportSecurity);
    if (exchange.followsEvents()) this.#idleTimeoutMs = Infinity;
    source.start = headEnd;
    const framing = exchange.framing();
    this.#tally.status = status;
    this.#touch();
    if (framing.kind === "none" || status === RESET_CONTENT) {
      if (!exchange.sent) await this.#linger(exchange.sending);
      if (framing.kind === "none" && exchange.sent) exchange.finish();
      else exchange.abort();
      if (status === RESET_CONTENT) headers.delete("content-length");
      this.#end();
      return new Response(null, { status, headers });
    }
    if (framing.kind === "length" && framing.bytes <= source.buffered && exchange.sent) {
      // The response is complete: release the upstream connection before the client reads it.
      const content = source.buffer.slice(source.start, source.start + framing.bytes);
      source.start += framing.bytes;
      this.#tally.sent(framing.bytes);
      exchange.finish();
      this.#end();
      return new Response(content, { status, headers });
    }
    const body = this.#responseBody = new ResponseBody(this.#onReset);
    this.#forwardBody(exchange, body);
    return new Response(body.stream, { status, headers });
  }

  /** Forwards the response body. Never rejects. */
  async #forwardBody(exchange: Exchange, body: ResponseBody): Promise<void> {
    const { limits } = this.#context;
    try {
      await moveContent(exchange.connection!.source, exchange.framing(), body, {
        limits,
        raw: false,
        maxBytes: Infinity,
        onProgress: (bytes) => {
          this.#tally.sent(bytes);
          this.#touch();
        },
      });
      if (!exchange.sent) await this.#linger(exchange.sending);
      // Discard the rest of the request, which the upstream did not read: some clients read the response only
      // after they have sent the whole request.
      if (!exchange.sent) {
        exchange.drop(); // Close the connection to the workload first. Otherwise the workload could receive a body from which the discarded parts are missing.
        await this.#discardRequest();
      }
      exchange.finish();
      body.end();
    } catch (error) {
      if (!this.#aborted) this.#tally.broke(CAUSES.broken);
      exchange.abort();
      body.fail(reasonOf(error));
    } finally {
      this.#end();
    }
  }

  async #sendBody(sink: ContentSink, contentLength: number): Promise<void> {
    const { counters, limits } = this.#context;
    const body = this.#requestBody!;
    const chunking = contentLength < 0 ? new ChunkingSink(sink) : undefined;
    const out = chunking ?? sink;
    let total = 0;
    await sink.flush();
    for (let chunk = await body.read(); chunk; chunk = await body.read()) {
      total += chunk.length;
      counters.bytesIn += chunk.length;
      if (total > limits.maxBodyBytes) throw new HttpError(413, "the body is too large");
      await out.write(chunk);
      await sink.flush();
      if (this.#tally.status === 0) this.#exchange?.touch();
      else this.#touch();
    }
    if (contentLength >= 0 && total !== contentLength) {
      throw new HttpError(400, "the body does not match its Content-Length");
    }
    if (chunking) {
      await this.#throwIfReset();
      await chunking.end();
    }
  }

  /** Returns a response that the proxy itself generates. */
  async #answer(error: HttpError): Promise<Response> {
    const { headers, method } = this.request;
    this.#tally.answered(error);
    if (isGrpc(headers.get("content-type") ?? "")) {
      this.#end();
      return new Response(null, { status: 200, headers: Object.fromEntries(grpcFailure(error)) });
    }
    const { body, ...head } = await ownResponse(error, headers.get("accept") ?? "");
    this.#tally.sent(body.length);
    if (!this.#requestBody || this.#requestBody.ended || this.#aborted || method === "HEAD") {
      this.#end();
      return new Response(method === "HEAD" ? null : body, head);
    }
    const responseBody = this.#responseBody = new ResponseBody(this.#onReset);
    this.#finishAnswer(responseBody, body);
    return new Response(responseBody.stream, head);
  }

  /**
   * Sends a response while the client is still sending the request body. The response is completed only after
   * the request, because completing it earlier would reset the stream, which clients treat as a failure.
   */
  async #finishAnswer(body: ResponseBody, bytes: Uint8Array): Promise<void> {
    try {
      await body.write(bytes);
      await this.#discardRequest();
      body.end();
    } catch {
      body.abandon(); // Writing fails only if the client has disconnected, so give up on the response.
    } finally {
      this.#end();
    }
  }

  async #discardRequest(): Promise<void> {
    const read = this.#requestBody?.discard(lingerBound(this.#context, this));
    // Wait until the rest of the request body has been discarded. Ignore a read error, which means that the
    // client has reset the stream or disconnected.
    if (read) await this.#linger(read.catch(() => {}));
  }

  /** Waits for `until` to resolve, but gives up if the request body stalls for the linger timeout. */
  async #linger(until: Promise<void>): Promise<void> {
    const { deadlines, limits } = this.#context;
    const lingering = this.#lingering = Promise.withResolvers<void>();
    this.deadlineMs = deadlines.nowMs + limits.lingerTimeoutMs;
    until.then(lingering.resolve);
    await lingering.promise;
    this.#lingering = undefined;
  }

  #touch(): void {
    const { deadlines, limits } = this.#context;
    this.deadlineMs = deadlines.nowMs + (this.#lingering ? limits.lingerTimeoutMs : this.#idleTimeoutMs);
  }

  /**
   * Throws if the client has reset the stream. Must be called at the end of the request body to detect a truncated body: if the
   * client aborts an upload (CANCEL), Deno's server first ends the body normally and reports the reset shortly after.
   */
  async #throwIfReset(): Promise<void> {
    for (let turn = 0; turn < RESET_TURNS && !this.#aborted; turn++) {
      await sleep(0);
    }
    this.#throwIfAborted();
  }

  #throwIfAborted(): void {
    if (this.#aborted) throw new DOMException("The client is gone", "AbortError");
  }

  /**
   * Finishes this HTTP/2 stream: cancels its deadline, counts the request, and calls `onEnd`. Later calls
   * have no effect.
   */
  #end(): void {
    if (this.#ended) return;
    this.#ended = true;
    const exchange = this.#exchange;
    this.#exchange = undefined;
    this.#responseBody = undefined;
    const { deadlines } = this.#context;
    deadlines.remove(this);
    this.request.signal.removeEventListener("abort", this.#onReset);
    if (this.#tally.service !== undefined && this.#tally.isLogged) {
      this.#tally.request ??= loggedHttp2Request(this.request, this.options);
    }
    this.#tally.count(exchange);
    this.options.onEnd({ isReset: this.#isReset });
  }
}

/** Body of an HTTP/2 response, with backpressure: each write waits for the client's flow-control window. */
class ResponseBody implements ContentSink {
  readonly stream: ReadableStream<Uint8Array<ArrayBuffer>>;
  #controller!: ReadableStreamDefaultController<Uint8Array<ArrayBuffer>>;
  #wanted = Promise.withResolvers<void>();
  #ended = false;

  /**
   * Creates the body of an HTTP/2 response. `onCancel` is called when the client resets the stream or
   * disconnects.
   */
  constructor(onCancel: () => void) {
    // Avoids an unhandled rejection if the body fails while no write is pending.
    this.#wanted.promise.catch(() => {});
    this.stream = new ReadableStream(
      {
        start: (controller) => {
          this.#controller = controller;
        },
        pull: () => this.#wanted.resolve(),
        cancel: () => {
          this.abandon();
          onCancel();
        },
      },
      { highWaterMark: 0 },
    );
  }

  async write(bytes: Uint8Array): Promise<void> {
    await this.#wanted.promise;
    if (this.#ended) throw new DOMException("The client is gone", "AbortError");
    this.#wanted = Promise.withResolvers();
    this.#wanted.promise.catch(() => {});
    // Enqueue a copy of the bytes. The caller reuses its buffer, while the data may still be waiting for
    // space in the client's flow-control window.
    this.#controller.enqueue(bytes.slice());
  }

  flush(): undefined {}

  /** Completes the body. */
  end(): void {
    if (this.#ended) return;
    this.#end(new Error("the body has ended"));
    this.#controller.close();
  }

  /** Ends the body because the client has disconnected: a pending write rejects, and nothing more is sent. */
  abandon(): void {
    if (!this.#ended) this.#end(new DOMException("The client is gone", "AbortError"));
  }

  /** Resets the stream because the body cannot be completed, so that the client detects the truncation. */
  fail(reason: string): void {
    if (this.#ended) return;
    const error = new BrokenBody(reason);
    this.#end(error);
    this.#controller.error(error);
  }

  #end(error: Error): void {
    this.#ended = true;
    this.#wanted.reject(error);
  }
}

/**
 * Error that truncates a response body. Deno's server prints such errors to standard error; this class limits the output to one
 * line.
 */
class BrokenBody extends Error {
  [Symbol.for("Deno.customInspect")](): string {
    return `proxy: an HTTP/2 response was cut: ${this.message}`;
  }
}

/** Number of event-loop turns that Deno needs to make received data readable from the request body. */
const TURNS_TO_READ = 2;

/** Body of an HTTP/2 request. */
export class RequestBody {
  /** Whether nothing is left to read: the body is complete, or the client has reset the stream or disconnected. */
  ended = false;
  readonly #reader: ReadableStreamDefaultReader<Uint8Array>;
  /** Chunks of the request body that were read ahead, and that {@linkcode read} has not returned yet. */
  readonly #ahead: Promise<Uint8Array | undefined>[] = [];

  constructor(stream: ReadableStream<Uint8Array>) {
    this.#reader = stream.getReader();
  }

  /**
   * Reports whether the body is empty. Waits up to `waitMs` for the first byte or the end of the body. If neither arrives, the body
   * counts as non-empty. Data that arrived while the event loop was blocked is still considered.
   */
  async isEmpty(waitMs: number): Promise<boolean> {
    const chunks = await this.#peek(1, waitMs);
    return chunks !== undefined && chunks[0] === undefined;
  }

  /**
   * Returns the whole request body without consuming it, provided that it arrives within `waitMs` as a single
   * chunk of length `bytes`. Otherwise returns undefined.
   */
  async whole(bytes: number, waitMs: number): Promise<Uint8Array | undefined> {
    const [first, second] = await this.#peek(2, waitMs) ?? [];
    return first?.length === bytes && second === undefined ? first : undefined;
  }

  /**
   * Reads ahead in the request body, and returns at least the next `count` chunks without consuming them.
   * Returns undefined if they take longer than `waitMs`.
   */
  async #peek(count: number, waitMs: number): Promise<(Uint8Array | undefined)[] | undefined> {
    const ahead = this.#ahead;
    while (ahead.length < count) ahead.push(ahead.at(-1)?.then(() => this.#next()) ?? this.#next());
    const waited = Promise.withResolvers<undefined>();
    let turns = TURNS_TO_READ;
    const next = () => turns-- > 0 ? timer = setTimeout(next, 0) : waited.resolve(undefined);
    let timer = setTimeout(next, waitMs);
    try {
      return await Promise.race([Promise.all(ahead), waited.promise]);
    } finally {
      clearTimeout(timer);
    }
  }

  /** Returns the next chunk; undefined at the end. Rejects if the client resets the stream or disconnects. */
  read(): Promise<Uint8Array | undefined> {
    return this.#ahead.shift() ?? this.#next();
  }

  /**
   * Reads and discards the body until it ends or `goesOn` returns false. `goesOn` receives the number of bytes discarded so far.
   */
  async discard(goesOn: (bytes: number) => boolean): Promise<void> {
    let bytes = 0;
    while (!this.ended && goesOn(bytes)) bytes += (await this.read())?.length ?? 0;
  }

  async #next(): Promise<Uint8Array | undefined> {
    try {
      for (;;) {
        const { done, value } = await this.#reader.read();
        if (done) this.ended = true;
        if (done || value.length > 0) return value;
      }
    } catch (error) {
      this.ended = true;
      throw error;
    }
  }
}
