import { uint32At } from "../../../runtime/lib/elements.ts";
import { joinBytes } from "../http1/bytes.ts";
import { HttpError } from "../http_error.ts";
import { REQUEST_ID } from "../telemetry/access_log.ts";
import {
  encodeHeaders,
  encodeNumbers,
  encodeSettings,
  ErrorCode,
  Flag,
  type Frame,
  FrameType,
  Http2Error,
  readSettings,
  Setting,
} from "./frames.ts";
import { grpcFailure, grpcTrailers, isGrpc } from "./grpc_status.ts";
import { type HeaderBlock, HeaderReader } from "./header_reader.ts";
import { encodeFields, type HeaderField, type HeaderLimits } from "./hpack.ts";

const NOTHING = new Uint8Array(0);

/** Routes the requests of an HTTP/2 connection that is passed through. */
export interface RequestRouter {
  /**
   * Returns the rewritten request head for the workload. Returns undefined if this connection's upstream no longer serves the
   * workload; the client must then reconnect. Throws {@linkcode HttpError} if the request is refused.
   */
  route(fields: readonly HeaderField[]): HeaderField[] | undefined;
}

export interface PassthroughCoreOptions {
  limits: HeaderLimits & { maxStreams: number };
  router: RequestRouter;
  /** Monotonic clock, milliseconds. */
  now: () => number;
  /** Called at the end of each request. Its status is 0 if it was reset before a response. */
  onResponse: (stream: PassthroughStream) => void;
}

/** An HTTP/2 request that the proxy passes through to a workload, and the state of its response. */
export interface PassthroughStream {
  readonly startedMs: number;
  /** When the head of the workload's response arrived. */
  respondedMs?: number;
  /** Value of the `X-Request-Id` field that the workload gets. */
  readonly id: string;
  /** The response that the proxy has sent in place of the workload. */
  refusal?: HttpError;
  /** Whether the connection to the workload was lost during the response. */
  isCut?: boolean;
  /** Head of the request. */
  readonly fields: readonly HeaderField[];
  /** Length of the response body received so far, bytes. */
  bytes: number;
  readonly isGrpc: boolean;
  /** Status of the response; 0 until the response head has arrived. */
  status: number;
  isRequestDone: boolean;
  isResponseDone: boolean;
}

/**
 * Forwards the frames between an HTTP/2 client and one workload. Streams, flow control and pings are
 * end-to-end; the proxy rewrites the heads, and refuses requests for other workloads.
 */
export class PassthroughCore {
  readonly #streams = new Map<number, PassthroughStream>();
  readonly #requests: HeaderReader;
  readonly #responses: HeaderReader;
  #replies: Uint8Array[] = [];
  #lastStream = 0;
  #isGoingAway = false;
  /**
   * Whether the workload has acknowledged the client's first settings. The proxy drops this acknowledgement, because the proxy has
   * already sent one to the client.
   */
  #isAcknowledged = false;
  /** Highest stream id that the workload accepts, as announced in the workload's GOAWAY frame. */
  #mostStream = Infinity;

  constructor(private readonly options: PassthroughCoreOptions) {
    this.#requests = new HeaderReader(options.limits);
    this.#responses = new HeaderReader(options.limits);
  }

  get openStreams(): number {
    return this.#streams.size;
  }

  /** Removes and returns the proxy's own pending frames for the client. */
  takeReplies(): Uint8Array {
    const replies = joinBytes(this.#replies);
    this.#replies = [];
    return replies;
  }

  /** Sends GOAWAY: the client opens no more streams on this connection, and retries unprocessed requests on another one. */
  goAway(code: number = ErrorCode.None): void {
    if (this.#isGoingAway) return;
    this.#isGoingAway = true;
    this.#replies.push(encodeNumbers(FrameType.GoAway, 0, this.#lastStream, code));
  }

  /**
   * Handles the loss of the workload's connection: responds with `error` to all requests that have no response yet, ends incomplete
   * responses with an error, and sends GOAWAY.
   */
  fail(error: HttpError): void {
    for (const [id, stream] of this.#streams) {
      if (stream.status < 200) this.#refuse(id, stream, error);
      else {
        this.#cut(id, stream);
        stream.isCut = !stream.isResponseDone;
        this.options.onResponse(stream);
      }
    }
    this.#streams.clear();
    this.goAway();
  }

  /** Processes a client's frame. Returns the bytes to send to the workload instead; undefined to forward the frame unchanged. */
  fromClient(frame: Frame): Uint8Array | undefined {
    const { type, flags, stream: id, payload } = frame;
    if (this.#requests.takes(frame)) {
      const block = this.#requests.add(frame);
      return block ? this.#request(block) : NOTHING;
    }
    const stream = this.#streams.get(id);
    switch (type) {
      case FrameType.Data:
        if (!stream) return this.#discard(payload.length);
        if ((flags & Flag.EndStream) !== 0) this.#requestDone(id, stream);
        return undefined;
      case FrameType.Reset:
        if (!stream) return NOTHING;
        this.#end(id, stream);
        return undefined;
      case FrameType.WindowUpdate:
        return id === 0 || stream ? undefined : NOTHING;
      case FrameType.Settings:
        if ((flags & Flag.Ack) !== 0) return undefined;
        return encodeSettings([...forwardedSettings(payload), [Setting.EnablePush, 0]]);
      case FrameType.Ping:
      case FrameType.GoAway:
        return undefined;
      case FrameType.PushPromise:
        throw new Http2Error(ErrorCode.Protocol, "a client cannot push");
      default:
        return NOTHING;
    }
  }

  /** Processes a workload's frame. Returns the bytes to send to the client instead; undefined to forward the frame unchanged. */
  fromWorkload(frame: Frame): Uint8Array | undefined {
    const { type, flags, stream: id, payload } = frame;
    if (this.#responses.takes(frame)) {
      const block = this.#responses.add(frame);
      return block ? this.#response(block) : NOTHING;
    }
    const stream = this.#streams.get(id);
    switch (type) {
      case FrameType.Data:
        if (stream) stream.bytes += payload.length;
        if (stream && (flags & Flag.EndStream) !== 0) this.#responseDone(id, stream);
        return undefined;
      case FrameType.Reset:
        if (stream) this.#end(id, stream);
        return undefined;
      case FrameType.Settings:
        if ((flags & Flag.Ack) === 0) return encodeSettings(this.#offered(payload));
        if (this.#isAcknowledged) return undefined;
        this.#isAcknowledged = true;
        return NOTHING;
      case FrameType.GoAway:
        if (payload.length < 8) throw new Http2Error(ErrorCode.FrameSize, "a GOAWAY frame is too short");
        this.#mostStream = uint32At(payload, 0);
        for (const id of this.#streams.keys()) if (id > this.#mostStream) this.#streams.delete(id);
        return undefined;
      case FrameType.Ping:
      case FrameType.WindowUpdate:
        return undefined;
      case FrameType.PushPromise:
        throw new Http2Error(ErrorCode.Protocol, "the workload pushes without permission");
      default:
        return NOTHING;
    }
  }

  /** Handles a request's head or trailers. */
  #request({ stream: id, isEnd, fields }: HeaderBlock): Uint8Array {
    const known = this.#streams.get(id);
    if (known) {
      if (!fields) throw new Http2Error(ErrorCode.EnhanceYourCalm, "the trailers are too long");
      if (isEnd) this.#requestDone(id, known);
      return encodeHeaders(id, encodeFields(fields), isEnd);
    }
    if (id <= this.#lastStream || this.#isGoingAway || id > this.#mostStream) return NOTHING;
    const { router, limits, now } = this.options;
    const contentType = fields?.find(([name]) => name === "content-type")?.[1] ?? "";
    const givenId = fields?.find(([name]) => name === REQUEST_ID)?.[1];
    const stream = {
      id: givenId ?? crypto.randomUUID(),
      startedMs: now(),
      fields: fields ?? [],
      bytes: 0,
      isGrpc: isGrpc(contentType),
      status: 0,
      isRequestDone: isEnd,
      isResponseDone: false,
    };
    try {
      if (!fields) throw new HttpError(431, "the header fields are too long or too many");
      const routed = router.route(fields);
      if (!routed) {
        this.goAway();
        return NOTHING;
      }
      this.#lastStream = id;
      if (this.#streams.size >= limits.maxStreams) {
        this.#replies.push(encodeNumbers(FrameType.Reset, id, ErrorCode.RefusedStream));
        return NOTHING;
      }
      this.#streams.set(id, stream);
      if (givenId === undefined) routed.push([REQUEST_ID, stream.id]);
      return encodeHeaders(id, encodeFields(routed), isEnd);
    } catch (error) {
      if (!(error instanceof HttpError)) throw error;
      this.#lastStream = id;
      this.#refuse(id, stream, error);
      return NOTHING;
    }
  }

  /** Handles a response's head or trailers, or an interim response. */
  #response({ stream: id, isEnd, fields }: HeaderBlock): Uint8Array {
    const stream = this.#streams.get(id);
    if (!stream) return NOTHING; // The client has reset the stream.
    if (!fields) {
      throw new Http2Error(ErrorCode.EnhanceYourCalm, "the workload's response headers are too long");
    }
    if (stream.status < 200) stream.status = Number(fields.find(([name]) => name === ":status")?.[1] ?? 0);
    stream.respondedMs ??= this.options.now();
    if (isEnd) this.#responseDone(id, stream);
    return encodeHeaders(id, encodeFields(fields), isEnd);
  }

  /**
   * Responds with an error. The response has no body, because a body would consume flow-control credit that the client has granted
   * to the workload.
   */
  #refuse(id: number, stream: PassthroughStream, error: HttpError): void {
    const head: HeaderField[] = stream.isGrpc
      ? [[":status", "200"], ...grpcFailure(error)]
      : [[":status", String(error.status)], ["content-length", "0"], ["cache-control", "no-store"]];
    this.#replies.push(encodeHeaders(id, encodeFields(head), true));
    if (!stream.isRequestDone) this.#replies.push(encodeNumbers(FrameType.Reset, id, ErrorCode.None));
    stream.status = error.status;
    stream.refusal = error;
    this.options.onResponse(stream);
  }

  /**
   * Terminates a stream whose response was cut off midway. The client would otherwise wait for the rest until
   * the connection closes.
   */
  #cut(id: number, { isGrpc, isRequestDone, isResponseDone }: PassthroughStream): void {
    if (isGrpc && !isResponseDone) {
      const error = new HttpError(502, "the workload closed the connection during its response");
      this.#replies.push(encodeHeaders(id, encodeFields(grpcTrailers(error)), true));
      if (isRequestDone) return;
    }
    const code = isGrpc || isResponseDone ? ErrorCode.None : ErrorCode.Internal;
    this.#replies.push(encodeNumbers(FrameType.Reset, id, code));
  }

  /** Restores the client's flow-control credit (WINDOW_UPDATE) for data that is discarded instead of forwarded. */
  #discard(bytes: number): Uint8Array {
    if (bytes > 0) this.#replies.push(encodeNumbers(FrameType.WindowUpdate, 0, bytes));
    return NOTHING;
  }

  /**
   * Returns the HTTP/2 settings from the workload's SETTINGS frame that the proxy forwards to the client. The
   * number of concurrent streams is capped at the proxy's limit.
   */
  #offered(payload: Uint8Array): [id: number, value: number][] {
    const { maxStreams } = this.options.limits;
    return forwardedSettings(payload).map(([id, value]) =>
      id === Setting.MaxConcurrentStreams ? [id, Math.min(value, maxStreams)] : [id, value]
    );
  }

  #requestDone(id: number, stream: PassthroughStream): void {
    stream.isRequestDone = true;
    if (stream.isResponseDone) this.#end(id, stream);
  }

  #responseDone(id: number, stream: PassthroughStream): void {
    stream.isResponseDone = true;
    if (stream.isRequestDone) this.#end(id, stream);
  }

  #end(id: number, stream: PassthroughStream): void {
    this.#streams.delete(id);
    this.options.onResponse(stream);
  }
}

/**
 * Returns the settings to forward from a SETTINGS frame. Omits the settings for header compression, server
 * push and frame size, which the proxy determines itself.
 */
function forwardedSettings(payload: Uint8Array): [id: number, value: number][] {
  const own: readonly number[] = [Setting.HeaderTableSize, Setting.EnablePush, Setting.MaxFrameSize];
  return readSettings(payload).filter(([id]) => !own.includes(id));
}
