import { writeAll } from "../../../runtime/lib/streams.ts";
import type { ClientInfo, WorkerContext } from "../context.ts";
import { joinBytes } from "../http1/bytes.ts";
import { HttpError } from "../http_error.ts";
import type { Connection } from "../io/accepting.ts";
import { LARGE_BUFFER_BYTES, SMALL_BUFFER_BYTES } from "../io/buffers.ts";
import type { NetConn, WriteHalf } from "../io/conn.ts";
import type { Watched } from "../io/deadlines.ts";
import type { Source } from "../io/source.ts";
import type { ChosenRoute } from "../routing/replica_set.ts";
import { workloadOf } from "../routing/route_table.ts";
import { CAUSES, RequestTally } from "../telemetry/request_tally.ts";
import type { UpstreamConnection } from "../upstream/pool.ts";
import { type Frame, HEADER_BYTES, Http2Error, PREFACE, readFrame } from "./frames.ts";
import { PassthroughCore, type PassthroughStream, type RequestRouter } from "./passthrough_core.ts";
import { loggedFields } from "./passthrough_router.ts";
import { StreamSlots } from "./stream_slots.ts";

export interface Http2PassthroughOptions {
  context: Pick<
    WorkerContext,
    | "accessLog"
    | "closer"
    | "counters"
    | "deadlines"
    | "isTrustedProxy"
    | "areProxiesUnknown"
    | "limits"
    | "now"
    | "streams"
  >;
  client: ClientInfo;
  /** Connection to the workload; not shared with other clients. */
  upstream: UpstreamConnection;
  router: RequestRouter;
  route: ChosenRoute;
}

/** An HTTP/2 client connection that is passed through to a workload that speaks HTTP/2 itself. */
export class Http2Passthrough implements Connection, Watched {
  deadlineMs = Infinity;
  readonly #core: PassthroughCore;
  readonly #slots: StreamSlots;
  /**
   * Last queued write to the client. Writes are queued, because forwarded frames and the proxy's own frames must not be
   * interleaved.
   */
  #writing: Promise<void> = Promise.resolve();
  #isDraining = false;
  /** Whether the client has half-closed or closed the connection. */
  #isClientDone = false;
  #isWorkloadLost = false;
  #isClosed = false;

  constructor(
    private readonly conn: WriteHalf<NetConn>,
    private readonly source: Source,
    private readonly options: Http2PassthroughOptions,
  ) {
    const { context: { limits, now }, router } = options;
    this.#slots = new StreamSlots(options, () => this.close());
    this.#core = new PassthroughCore({ limits, router, now, onResponse: (stream) => this.#count(stream) });
  }

  get isIdle(): boolean {
    return this.#core.openStreams === 0;
  }

  /** Forwards until either side closes the connection. */
  async run(): Promise<void> {
    this.options.context.deadlines.add(this);
    try {
      await Promise.all([this.#forwardRequests(), this.#forwardResponses()]);
      // The buffers are released only on success. After a failure, a write from one of the buffers may still
      // be pending.
      this.source.release();
      this.options.upstream.source.release();
    } finally {
      this.#end();
    }
  }

  #count({ id, status, startedMs, respondedMs, fields, bytes, refusal, isCut }: PassthroughStream): void {
    const { context, client, route } = this.options;
    const tally = new RequestTally(context, client);
    Object.assign(tally, { id, status, startedMs, respondedMs, bytes });
    if (refusal) tally.answered(refusal);
    if (isCut) tally.broke(CAUSES.broken);
    // A refused request can be for another application, whose log must not name this connection's workload.
    const isForOther = tally.service !== undefined;
    tally.service ??= workloadOf(route);
    if (tally.isLogged) tally.request = loggedFields(fields, { context, client });
    tally.count(isForOther ? undefined : { route, sentMs: startedMs });
  }

  /**
   * Drains the connection: accepts no new streams, and closes the connection once the open streams have
   * finished.
   */
  drain(): void {
    if (this.#isDraining) return;
    this.#isDraining = true;
    this.#core.goAway();
    this.#reply().catch(() => {}); // Ignore a write error, because the pending read reports the disconnect.
    this.#touch();
  }

  /** Closes the connection immediately. */
  close(): void {
    if (this.#leave()) this.options.context.closer.cut(this.conn);
  }

  /**
   * On the idle timeout, drains the connection. If the client has not closed the connection by the next
   * deadline, closes it.
   */
  onDeadline(): void {
    if (this.#isDraining || this.#isClientDone) this.#end();
    else this.drain();
  }

  /** Closes the connection once all pending writes are complete. */
  #end(): void {
    if (this.#leave()) this.options.context.closer.end(this.conn);
  }

  #leave(): boolean {
    if (this.#isClosed) return false;
    this.#isClosed = true;
    this.options.context.deadlines.remove(this);
    this.#slots.close();
    this.options.upstream.close();
    return true;
  }

  async #forwardRequests(): Promise<void> {
    const { upstream: { conn }, context: { counters } } = this.options;
    await this.#toWorkload(PREFACE);
    this.source.start += PREFACE.length;
    try {
      await this.#pump(this.source, (frame) => this.#core.fromClient(frame), async (frames) => {
        await this.#toWorkload(frames);
        counters.bytesIn += frames.length;
      });
    } catch (error) {
      if (error instanceof Http2Error) this.#core.goAway(error.code);
      await this.#reply();
      throw error;
    }
    this.#isClientDone = true;
    if (this.isIdle || this.#isWorkloadLost) return this.#end();
    this.#touch();
    await conn.closeWrite().catch(() => {}); // Ignore an error, because the pending read reports a lost connection to the workload.
  }

  async #forwardResponses(): Promise<void> {
    const { upstream, context: { counters } } = this.options;
    let cause: unknown;
    try {
      await this.#pump(upstream.source, (frame) => this.#core.fromWorkload(frame), async (frames) => {
        await this.#toClient(frames);
        counters.bytesOut += frames.length;
      });
    } catch (error) {
      cause = error;
    }
    if (this.#isClosed) return;
    this.#isWorkloadLost = this.#isDraining = true;
    this.#core.fail(new HttpError(502, "the workload closed the connection before it responded", { cause }));
    await this.#reply();
    this.#touch();
  }

  /**
   * Forwards whole frames until `source` ends. `take` receives each frame, and may return bytes to send
   * instead of the frame.
   */
  async #pump(
    source: Source,
    take: (frame: Frame) => Uint8Array | undefined,
    write: (frames: Uint8Array) => Promise<void>,
  ): Promise<void> {
    for (;;) {
      const { buffer, start } = source;
      const parts: Uint8Array[] = [];
      let at = start;
      let unchangedFrom = start;
      for (let frame = readFrame(buffer, at, source.end); frame; frame = readFrame(buffer, at, source.end)) {
        const next = at + HEADER_BYTES + frame.payload.length;
        const replacement = take(frame);
        if (replacement) {
          parts.push(buffer.subarray(unchangedFrom, at), replacement);
          unchangedFrom = next;
        }
        at = next;
      }
      parts.push(buffer.subarray(unchangedFrom, at));
      this.#slots.resize(this.#core.openStreams);
      await this.#reply();
      const frames = joinBytes(parts.filter(({ length }) => length > 0));
      if (frames.length > 0) await write(frames);
      source.start = at;
      this.#touch();
      source.resize(at - start >= SMALL_BUFFER_BYTES / 2 ? LARGE_BUFFER_BYTES : SMALL_BUFFER_BYTES);
      const added = await source.fill();
      if (added === 0 && source.ended) return;
      if (added >= SMALL_BUFFER_BYTES / 2) await source.fillReady();
    }
  }

  /**
   * Sends the client the frames that the proxy generated itself, as opposed to frames forwarded from the
   * workload.
   */
  async #reply(): Promise<void> {
    const frames = this.#core.takeReplies();
    if (frames.length > 0) await this.#toClient(frames);
  }

  #toClient(frames: Uint8Array): Promise<void> {
    const write = this.#writing.then(() => writeAll(this.conn, frames));
    this.#writing = write.catch(() => {});
    return write;
  }

  async #toWorkload(frames: Uint8Array): Promise<void> {
    if (this.#isWorkloadLost) return;
    try {
      await writeAll(this.options.upstream.conn, frames);
    } catch {
      this.#isWorkloadLost = true; // no need to throw: the pending read from the workload reports the lost connection
    }
  }

  /**
   * Restarts the idle timeout. While streams are open, the timeout applies only if the client has half-closed
   * the connection.
   */
  #touch(): void {
    const { deadlines, limits } = this.options.context;
    if (this.isIdle) {
      const idleMs = this.#isDraining ? limits.lingerTimeoutMs : limits.keepAliveTimeoutMs;
      this.deadlineMs = deadlines.nowMs + idleMs;
    } else this.deadlineMs = this.#isClientDone ? deadlines.nowMs + limits.idleTimeoutMs : Infinity;
  }
}
