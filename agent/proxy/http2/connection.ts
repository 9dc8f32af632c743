import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { ClientInfo, WorkerContext } from "../context.ts";
import { HttpError } from "../http_error.ts";
import { closeQuietly, type NetConn, type WriteHalf } from "../io/conn.ts";
import type { Watched } from "../io/deadlines.ts";
import { Source } from "../io/source.ts";
import { tunnel } from "../io/tunnel.ts";
import { PREFACE } from "./frames.ts";
import { passSettings } from "./opening.ts";
import { Http2Stream } from "./stream.ts";
import { StreamSlots } from "./stream_slots.ts";
import { Http2WorkloadConn } from "./workload_conn.ts";
import type { Connection } from "../io/accepting.ts";

const RESET_WINDOW_MS = 10_000;

/** Reports whether the buffered data starts with the HTTP/2 preface (RFC 9113 §3.4); undefined if more data is needed. */
export function isHttp2Preface(source: Source): boolean | undefined {
  const count = Math.min(source.buffered, PREFACE.length);
  for (let i = 0; i < count; i++) {
    if (source.buffer[source.start + i] !== PREFACE[i]) return false;
  }
  return count === PREFACE.length ? true : undefined;
}

export interface Http2ConnectionOptions {
  context: WorkerContext;
  client: ClientInfo;
  /** Whether the proxy has already exchanged HTTP/2 settings with the client. */
  isGreeted?: boolean;
  /**
   * Error response to requests for HTTP/2 workloads, which this connection cannot serve. By default 421, after which clients can
   * retry on a new connection.
   */
  refusal?: HttpError;
}

/**
 * An HTTP/2 client connection. Its bytes are passed to a dedicated HTTP server of Deno that serves only this
 * connection, and {@linkcode Http2Stream} forwards each stream. `Deno.serve` cannot take over accepted
 * connections, and node:http2 of Deno 2.9 is not robust enough for a server.
 */
export class Http2Connection implements Connection, Watched {
  deadlineMs: number;
  readonly #context: WorkerContext;
  readonly #client: ClientInfo;
  readonly #refusal: HttpError;
  readonly #streams = new Set<Http2Stream>();
  /**
   * The connection's slots in the pool that limits the worker's HTTP/2 streams: one for each stream, and one
   * for the file descriptors of the internal `Deno.serve` server that handles this connection.
   */
  readonly #slots: StreamSlots;
  readonly #closing = new AbortController();
  #server?: Http2Server;
  /**
   * The proxy's connection to the internal `Deno.serve` server (`#server`) that handles this client's HTTP/2.
   */
  #inner?: Http2WorkloadConn;
  #served = false;
  #draining = false;
  /** Whether the requests in progress were aborted because draining the connection took too long. */
  #isOverdue = false;
  #resets = 0;
  #resetsSinceMs = 0;

  constructor(
    private readonly conn: WriteHalf<NetConn>,
    private readonly source: Source,
    private readonly options: Http2ConnectionOptions,
  ) {
    this.#context = options.context;
    this.#client = options.client;
    this.#slots = new StreamSlots(options, () => this.cut());
    this.#refusal = options.refusal ?? new HttpError(421, "the workload needs a connection of its own");
    this.deadlineMs = this.#context.deadlines.nowMs + this.#context.limits.headTimeoutMs;
  }

  get isIdle(): boolean {
    return this.#streams.size === 0;
  }

  /** Serves requests until either side closes the connection. */
  async run(): Promise<void> {
    const { deadlines, buffers } = this.#context;
    deadlines.add(this);
    try {
      this.#count();
      const server = await this.#open();
      if (!server) return;
      const conn = this.#inner = new Http2WorkloadConn(server.conn, () => {});
      const inner = new Source(conn, buffers);
      if (this.options.isGreeted) await passSettings(this.source, { conn, source: inner });
      if (this.#draining) this.#shutdown(server);
      await tunnel(
        { conn: this.conn, source: this.source },
        { conn, source: inner },
        () => {
          this.#count();
          // Restarts the idle timeout, because the last bytes of a response may still be in transit after the
          // stream has finished.
          if (this.#served && this.isIdle) this.deadlineMs = this.#idleDeadline();
        },
      );
      // The buffers are released only on success. After a failure, a write from one of the buffers may still
      // be pending.
      inner.release();
      this.source.release();
    } finally {
      this.#end();
      await this.#server?.close();
    }
  }

  /**
   * Drains the connection: sends GOAWAY, so that the client opens no new streams, and closes the connection
   * once the open streams have finished.
   */
  drain(): void {
    if (this.#draining) return;
    this.#draining = true;
    if (this.#server) this.#shutdown(this.#server);
  }

  /**
   * Closes the connection. Responses that are already written are still delivered. If the connection is
   * draining, requests that are still waiting for a workload first get 504.
   */
  close(): void {
    const { deadlines, limits } = this.#context;
    if (this.isIdle) this.#end();
    else if (this.#draining && !this.#isOverdue) {
      this.#isOverdue = true;
      this.deadlineMs = deadlines.nowMs + limits.lingerTimeoutMs;
      for (const stream of this.#streams) stream.onDeadline();
    } else this.cut();
  }

  cut(): void {
    if (this.#leave()) this.#context.closer.cut(this.conn);
  }

  /** Closes the connection once all pending writes are complete. */
  #end(): void {
    if (this.#leave()) this.#context.closer.end(this.conn);
  }

  /**
   * Aborts all HTTP/2 streams and cancels the connection's timeout, but leaves the client's connection open.
   * Returns false if this was already done.
   */
  #leave(): boolean {
    if (this.#closing.signal.aborted) return false;
    this.#closing.abort(new Deno.errors.Interrupted("the connection has been closed"));
    this.#context.deadlines.remove(this);
    this.#slots.close();
    for (const stream of this.#streams) stream.abort();
    if (this.#server) closeQuietly(this.#server.conn);
    return true;
  }

  /**
   * On a timeout, an idle connection is drained first, so that the client knows whether a request that it has
   * just sent was processed. The connection is closed at the next deadline if the client has not closed it by
   * then.
   */
  onDeadline(): void {
    if (this.isIdle && !this.#draining) this.drain();
    else this.close();
  }

  async #open(): Promise<Http2Server | undefined> {
    const { signal } = this.#closing;
    try {
      return this.#server = await openHttp2Server((request) => this.#serve(request), signal);
    } catch (error) {
      if (!signal.aborted) {
        console.error(`proxy: Cannot serve HTTP/2 to "${this.#client.address}": ${reasonOf(error)}`);
      }
      return undefined;
    }
  }

  #shutdown(server: Http2Server): void {
    server.shutdown().catch((error) => this.#context.notices.fault(error));
    if (this.isIdle) this.deadlineMs = this.#context.deadlines.nowMs + this.#context.limits.lingerTimeoutMs;
  }

  #serve(request: Request): Promise<Response> {
    this.#served = true;
    const stream = new Http2Stream(request, {
      context: this.#context,
      client: this.#client,
      isCrowded: this.#streams.size >= this.#context.limits.maxStreams,
      refuseHttp2: () => {
        this.drain(); // Drain this connection, so that the client opens a new one, which can be passed through to the HTTP/2 workload.
        return this.#refusal;
      },
      onEnd: ({ isReset }) => {
        this.#streams.delete(stream);
        this.#count();
        if (this.isIdle) this.deadlineMs = this.#idleDeadline();
        if (isReset) this.#countReset();
      },
    });
    this.#streams.add(stream);
    this.deadlineMs = Infinity;
    const response = stream.respond(); // Route the request before calling `#count`, which counts the stream against the workload that the routing has found.
    this.#count();
    return response;
  }

  /**
   * Reserves one slot in the proxy's connection pool for each open HTTP/2 stream. This includes streams whose
   * responses Deno's server is still buffering because the client is not reading.
   */
  #count(): void {
    const unsent = Math.min(this.#inner?.openStreams ?? 0, this.#context.limits.maxStreams);
    this.#slots.resize(1 + Math.max(this.#streams.size, unsent));
  }

  /**
   * Counts streams that the client resets, and closes the connection at the limit (rapid reset,
   * CVE-2023-44487).
   */
  #countReset(): void {
    const now = this.#context.now();
    if (now - this.#resetsSinceMs > RESET_WINDOW_MS) {
      this.#resetsSinceMs = now;
      this.#resets = 0;
    }
    if (++this.#resets > this.#context.limits.maxStreamResets) this.close();
  }

  #idleDeadline(): number {
    const { deadlines, limits } = this.#context;
    return deadlines.nowMs + (this.#draining ? limits.lingerTimeoutMs : limits.keepAliveTimeoutMs);
  }
}

/** Deno's HTTP server for a single HTTP/2 connection, and the proxy's end of that connection. */
interface Http2Server {
  conn: Deno.Conn;
  /** Shuts down gracefully: sends GOAWAY, completes the open streams, then closes the connection. */
  shutdown(): Promise<void>;
  /** Closes the connection and resolves once the server has ended. */
  close(): Promise<void>;
}

/**
 * Starts an HTTP server and opens the only connection to it. The server's Unix socket is in a private directory and is unlinked
 * before the function returns, so that no other process can reach the handler. Throws if no socket can be created, for example
 * without free file descriptors.
 */
async function openHttp2Server(
  handler: (request: Request) => Promise<Response>,
  signal: AbortSignal,
): Promise<Http2Server> {
  const prefix = "hypercore-h2-";
  // Falls back to /dev/shm, which is in memory, if the disk is full.
  const dir = await Deno.makeTempDir({ prefix }).catch(() => Deno.makeTempDir({ prefix, dir: "/dev/shm" }));
  let server: Deno.HttpServer | undefined;
  try {
    const path = `${dir}/s`;
    server = Deno.serve({ path, automaticCompression: false, onListen: () => {} }, handler);
    // The environment variable DENO_SERVE_ADDRESS would override the Unix socket and expose this internal
    // server to the network, so fail in that case.
    if (server.addr.transport !== "unix") throw new Error("DENO_SERVE_ADDRESS is set");
    const conn = await Deno.connect({ transport: "unix", path });
    const opened = new OpenHttp2Server(conn, server);
    if (signal.aborted) closeQuietly(conn);
    signal.throwIfAborted();
    return opened;
  } catch (error) {
    await server?.shutdown();
    throw error;
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
}

class OpenHttp2Server implements Http2Server {
  #stopping?: Promise<void>;

  constructor(readonly conn: Deno.Conn, private readonly server: Deno.HttpServer) {}

  shutdown(): Promise<void> {
    return this.#stopping ??= this.server.shutdown();
  }

  async close(): Promise<void> {
    closeQuietly(this.conn);
    await this.shutdown();
  }
}
