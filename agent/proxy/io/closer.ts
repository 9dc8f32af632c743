import { BoundConn } from "../../../runtime/deno/connect_from.ts";
import { endpointsOf, SocketScan } from "../../../runtime/deno/socket_scan.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { writeAll } from "../../../runtime/lib/streams.ts";
import { MuxStream } from "../hop/mux/stream.ts";
import type { ProxyLimits } from "../limits.ts";
import { FairPool, type PoolSlot } from "./fair_pool.ts";
import type { Counters } from "../telemetry/counters.ts";
import { addressOf, closeQuietly, isSecure, type NetConn, type WriteHalf } from "./conn.ts";
import type { Deadlines, Watched } from "./deadlines.ts";

/**
 * Maximum number of closing connections per worker that wait for pending writes. At the limit, the client
 * with the most such connections has its oldest connection closed forcibly.
 */
export const MAX_ENDING = 1024;
/**
 * Maximum number of connections that are queued to be closed forcibly at the next periodic check of
 * deadlines. At the limit, the whole queue is closed immediately.
 */
export const MAX_COLLECTED = 256;
/**
 * Number of file descriptors to check per turn of the event loop, while searching for the sockets of the
 * connections to close.
 */
const SCAN_STEP = 256;

export interface CloserOptions {
  deadlines: Deadlines;
  limits: Pick<ProxyLimits, "lingerTimeoutMs" | "lingerTotalMs" | "lingerBytes">;
  counters: Counters;
}

/**
 * Closes accepted connections. After `close()`, Deno keeps the socket of a TLS connection open until a
 * pending handshake or write completes, so an unresponsive client could hold a file descriptor indefinitely.
 * Pending writes therefore get a short time to complete, and then the socket is shut down with `shutdown(2)`.
 */
export class Closer implements Watched {
  deadlineMs = Infinity;
  readonly #ending = new Map<Watched, PoolSlot | undefined>();
  readonly #slots = new FairPool(MAX_ENDING);
  /**
   * Connections to close forcibly in the next scan of the file descriptors, by local and remote address. They stay open until then.
   */
  readonly #doomed = new Map<string, WriteHalf<NetConn>>();
  /** Connections to close forcibly in the current scan of the file descriptors, by local and remote address. */
  readonly #sought = new Map<string, WriteHalf<NetConn>>();
  #scan?: SocketScan;
  #isBlind = false;
  #timer?: ReturnType<typeof setTimeout>;

  constructor(private readonly options: CloserOptions) {}

  /** Whether any closing connection is still waiting for the last writes to complete. */
  get isBusy(): boolean {
    return this.#ending.size > 0;
  }

  /**
   * Closes a connection gracefully: writes `last`, if given, and waits for pending writes to complete. After `lingerTimeoutMs`, the
   * connection is closed forcibly.
   */
  end(conn: WriteHalf<NetConn> | MuxStream, last?: Uint8Array): void {
    if (conn instanceof MuxStream) return conn.end();
    if (!isSecure(conn) && last === undefined) return closeQuietly(conn);
    const { deadlines, limits } = this.options;
    const ending: Watched = {
      deadlineMs: deadlines.nowMs + limits.lingerTimeoutMs,
      onDeadline: () => {
        this.#ended(ending);
        this.cut(conn);
      },
    };
    const client = addressOf(conn.remoteAddr);
    this.#ending.set(
      ending,
      this.#slots.take({ client, workload: "" }, { isIdle: true, evict: ending.onDeadline }),
    );
    deadlines.add(ending);
    finish(conn, last).finally(() => {
      if (this.#ended(ending)) closeQuietly(conn);
    });
  }

  /**
   * Closes a connection without waiting for pending writes: a plain connection immediately, a TLS connection within one sweep
   * interval of {@linkcode Deadlines}.
   */
  cut(conn: WriteHalf<NetConn> | MuxStream): void {
    if (conn instanceof MuxStream || !isSecure(conn) || this.#isBlind) return closeQuietly(conn);
    this.options.counters.cut++;
    this.#cutSoon(conn);
    if (this.#doomed.size >= MAX_COLLECTED) this.#cutAll();
  }

  /**
   * Resets a plain TCP connection (RST) within one sweep interval of {@linkcode Deadlines}, so that the peer
   * does not mistake truncated data for complete data. A TLS connection is closed forcibly, and any other
   * kind of connection is closed normally.
   */
  reset(conn: { close(): void }): void {
    if (conn instanceof BoundConn) return conn.reset();
    if ("handshake" in conn) return this.cut(conn as Deno.TlsConn);
    const isPlain = "remoteAddr" in conn;
    if (!isPlain || this.#isBlind) closeQuietly(conn);
    else this.#cutSoon(conn as WriteHalf<NetConn>);
  }

  #cutSoon(conn: WriteHalf<NetConn>): void {
    this.#doomed.set(endpointsOf(conn), conn);
    if (this.deadlineMs !== Infinity) return;
    // Move this object to the end of the list of deadlines, so that each periodic check reaches it last. It
    // can then close the connections that timed out earlier in the same check, without waiting for the next
    // one.
    this.options.deadlines.remove(this);
    this.options.deadlines.add(this);
    this.deadlineMs = -Infinity;
  }

  onDeadline(): void {
    this.deadlineMs = Infinity;
    if (this.#sought.size > 0) return; // a scan of the file descriptors is still in progress; the next scan starts when it finishes
    this.#seek();
    this.#step();
  }

  /** Closes all remaining connections immediately. */
  stop(): void {
    for (const { onDeadline } of this.#ending.keys()) onDeadline();
    this.#cutAll();
    this.options.deadlines.remove(this);
    this.#isBlind = true;
  }

  /** Stops tracking a connection that was being closed. Returns false if it was no longer tracked. */
  #ended(ending: Watched): boolean {
    this.options.deadlines.remove(ending);
    this.#ending.get(ending)?.release();
    return this.#ending.delete(ending);
  }

  #cutAll(): void {
    clearTimeout(this.#timer);
    while (this.#sought.size > 0 || this.#doomed.size > 0) {
      if (this.#sought.size === 0) this.#seek();
      this.#look(Infinity);
      this.#giveUp();
    }
    this.deadlineMs = Infinity;
  }

  #step(): void {
    if (this.#sought.size > 0 && !this.#look(SCAN_STEP)) {
      this.#timer = setTimeout(() => this.#step(), 0);
      return;
    }
    this.#giveUp();
    if (this.#doomed.size === 0) return;
    this.#seek();
    this.#step();
  }

  /**
   * Starts a scan of the file descriptors for the sockets of all connections that are to be closed forcibly.
   */
  #seek(): void {
    for (const [endpoints, conn] of this.#doomed) this.#sought.set(endpoints, conn);
    this.#doomed.clear();
    try {
      this.#scan ??= new SocketScan();
      this.#scan.begin(this.#sought);
    } catch (error) {
      this.#isBlind = true;
      const reason = reasonOf(error);
      console.error(`proxy: cannot force TLS connections of unresponsive clients to close: ${reason}`);
    }
  }

  /**
   * Continues the scan of this process's file descriptors for up to `descriptors` entries, and closes the
   * sockets of the connections in `#sought`. Returns whether the scan is complete.
   */
  #look(descriptors: number): boolean {
    if (this.#isBlind || this.#scan === undefined) return true;
    return this.#scan.step(descriptors, (endpoints) => {
      closeQuietly(this.#sought.get(endpoints)!);
      this.#sought.delete(endpoints);
    });
  }

  /**
   * Closes the connections whose sockets the scan of this process's file descriptors did not find. Their
   * clients have already disconnected.
   */
  #giveUp(): void {
    for (const conn of this.#sought.values()) closeQuietly(conn);
    this.#sought.clear();
  }
}

async function finish(conn: WriteHalf, last: Uint8Array | undefined): Promise<void> {
  try {
    if (last !== undefined) await writeAll(conn, last);
    await conn.closeWrite();
  } catch {
    // The client has disconnected.
  }
}

/**
 * Returns the callback that limits a lingering close, which discards the rest of a request after an early response. The callback
 * receives the number of bytes read so far and returns whether to continue reading. Each call postpones the deadline of `owner`.
 */
export function lingerBound(
  { deadlines, limits }: Pick<CloserOptions, "deadlines" | "limits">,
  owner: { deadlineMs: number },
): (bytes: number) => boolean {
  const untilMs = deadlines.nowMs + limits.lingerTotalMs;
  const touch = () => owner.deadlineMs = deadlines.nowMs + limits.lingerTimeoutMs;
  touch();
  return (bytes) => {
    touch();
    return bytes < limits.lingerBytes && deadlines.nowMs < untilMs;
  };
}
