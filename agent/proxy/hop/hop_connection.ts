import type { ClientInfo, WorkerContext } from "../context.ts";
import { Http1Connection } from "../http1/connection.ts";
import { type Connection, isPeerFailure, Occupying, Opening } from "../io/accepting.ts";
import type { Closer } from "../io/closer.ts";
import type { WriteHalf } from "../io/conn.ts";
import type { Watched } from "../io/deadlines.ts";
import { Source } from "../io/source.ts";
import type { Relays } from "../relay/relays.ts";
import { isRelayRequest } from "../relay/request.ts";
import type { Shares } from "../shares.ts";
import { MuxSession } from "./mux/session.ts";
import type { MuxStream } from "./mux/stream.ts";
import type { WindowBudget } from "./mux/windows.ts";

/** Delay before a drained connection is closed, in milliseconds. Requests that are still in flight can arrive during this time. */
const SETTLE_MS = 10;

export interface HopConnectionOptions {
  context: WorkerContext;
  relays: Pick<Relays, "serveHop">;
  client: ClientInfo;
  /** Budget for the growth of flow-control windows, shared by all sessions of the worker. */
  budget: WindowBudget;
  /** Pool of the streams of all sessions of the worker. */
  streams: Shares;
}

/**
 * An authenticated connection from another node's proxy. Each of its streams carries HTTP/1.1 requests or one relayed connection.
 */
export class HopConnection implements Connection, Watched {
  deadlineMs = Infinity;
  /**
   * Open streams, each with the handler to drain when this connection is drained. Undefined for relayed connections, which are not
   * drained.
   */
  readonly #served = new Map<MuxStream, Pick<Connection, "drain"> | undefined>();
  readonly #session: MuxSession;
  #isDraining = false;
  /** Whether the grace period of the drain has expired. From then on, this side closes idle streams itself. */
  #isDue = false;
  #isClosed = false;
  #timer?: ReturnType<typeof setTimeout>;

  constructor(
    private readonly conn: WriteHalf<Deno.Conn>,
    source: Source,
    private readonly options: HopConnectionOptions,
  ) {
    const { context: { deadlines, limits, now }, budget } = options;
    this.#session = new MuxSession({
      conn,
      buffers: options.context.buffers,
      source,
      deadlines,
      now,
      silenceMs: limits.hopSilenceMs,
      budget,
      onStream: (stream) => this.#take(stream),
      onChange: () => this.#onChange(),
    });
  }

  get isIdle(): boolean {
    return this.#served.size === 0;
  }

  /** Serves streams until either side closes the connection. */
  async run(): Promise<void> {
    this.options.context.deadlines.add(this);
    this.#touch();
    await this.#session.run();
  }

  /**
   * Drains the connection: tells the peer to open no more streams (GOAWAY), and closes the connection once all streams have ended.
   * Idle streams are closed by the peer, because only the peer knows whether it has just sent a request on them.
   */
  drain(): void {
    if (this.#isDraining) return;
    this.#isDraining = true;
    this.#session.goAway();
    this.#touch();
  }

  /** Closes the connection immediately. */
  close(): void {
    this.#close((closer) => closer.cut(this.conn));
  }

  /**
   * Drains the connection when its idle timeout expires. If a drain's grace period expires, closes the idle streams that the peer
   * has left open.
   */
  onDeadline(): void {
    if (!this.#isDraining) return this.drain();
    this.#isDue = true;
    for (const connection of this.#served.values()) connection?.drain();
    this.#touch();
    this.#endWhenOver();
  }

  #touch(): void {
    const { deadlines, limits } = this.options.context;
    if (this.#isDraining) this.deadlineMs = deadlines.nowMs + limits.firstRequestGraceMs;
    else this.deadlineMs = this.isIdle ? deadlines.nowMs + limits.keepAliveTimeoutMs : Infinity;
  }

  #onChange(): void {
    const { failure, isAcknowledged } = this.#session;
    if (failure) this.#end();
    else if (isAcknowledged) this.#endSoon();
  }

  #endSoon(): void {
    this.#timer ??= setTimeout(() => {
      this.#timer = undefined;
      this.#endWhenOver();
    }, SETTLE_MS);
  }

  #endWhenOver(): void {
    const { isAcknowledged, isQuiet } = this.#session;
    if ((isAcknowledged || this.#isDue) && this.isIdle && isQuiet) this.#end();
  }

  /** Closes the connection once all pending writes are complete. */
  #end(): void {
    this.#close((closer) => closer.end(this.conn));
  }

  /** Closes the connection. Idempotent. The callback `how` closes the socket, either gracefully or immediately. */
  #close(how: (closer: Closer) => void): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    const { closer, deadlines } = this.options.context;
    clearTimeout(this.#timer);
    deadlines.remove(this);
    how(closer);
    this.#session.fail(new Error("the connection has been closed"));
  }

  #take(stream: MuxStream): boolean {
    const { streams, client, context: { counters } } = this.options;
    const occupant = new Occupying(counters);
    // The first request names the client and the workload.
    const place = occupant.place = streams.take({ client: client.hop!.node, workload: "" }, occupant);
    if (place === undefined) {
      counters.hopsRefused++;
      return false;
    }
    if (!this.#isDraining) this.deadlineMs = Infinity;
    this.#serve(stream, occupant).finally(() => {
      place.release();
      if (this.#isClosed) return;
      if (this.#isDraining) this.#endSoon();
      else if (this.isIdle) this.#touch();
    });
    return true;
  }

  async #serve(stream: MuxStream, occupant: Occupying): Promise<void> {
    const { context, relays, client } = this.options, { place } = occupant;
    const source = new Source(stream, context.buffers);
    try {
      if (await this.#isRelay(stream, source, occupant)) {
        this.#served.set(stream, undefined);
        stream.isPatient = true;
        place!.release(); // relayed connections have their own pool
        await relays.serveHop(source);
      } else {
        const connection = new Http1Connection(stream, source, { context, client: { ...client, place } });
        occupant.connection = connection;
        this.#served.set(stream, connection);
        if (this.#isDue) connection.drain();
        await connection.run();
      }
    } catch (error) {
      if (!isPeerFailure(error)) context.notices.fault(error);
    } finally {
      this.#served.delete(stream);
    }
  }

  /** Waits for the first data of a stream. Reports whether the stream carries a relayed connection instead of HTTP. */
  async #isRelay(stream: MuxStream, source: Source, occupant: Occupying): Promise<boolean> {
    const opening = occupant.connection = new Opening(stream, this.options.context);
    this.#served.set(stream, opening);
    if (this.#isDue) opening.drain();
    try {
      await source.fill();
      return source.buffered > 0 && isRelayRequest(source.buffer[source.start]);
    } catch (error) {
      source.release();
      throw error;
    } finally {
      opening.done();
    }
  }
}
