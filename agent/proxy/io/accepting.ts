import { sleep } from "../../../runtime/lib/async.ts";
import { retry } from "../../../runtime/lib/retry.ts";
import type { WorkerContext } from "../context.ts";
import type { MuxStream } from "../hop/mux/stream.ts";
import type { Occupant, PoolSlot } from "./fair_pool.ts";
import type { Counters } from "../telemetry/counters.ts";
import { closeQuietly, type NetConn } from "./conn.ts";

/**
 * A listener with a running accept loop. `ended` resolves once the loop has stopped, shortly after the
 * listener is closed.
 */
export interface Accepting {
  listener: Deno.Listener<Deno.Conn>;
  ended: Promise<void>;
}

/** A client connection that the proxy has accepted. */
export interface Connection {
  readonly isIdle: boolean;
  run(): Promise<void>;
  /** Closes the connection after the current request. */
  drain(): void;
  /** Closes the connection immediately. */
  close(): void;
  /**
   * Closes a busy connection without responding to the pending requests. Absent if {@linkcode close} already
   * behaves that way.
   */
  cut?(): void;
}

/** Closes a connection that was evicted from the connection pool. */
export function evict(connection: Connection): void {
  if (connection.isIdle || connection.cut === undefined) connection.close();
  else connection.cut();
}

/**
 * A connection that occupies a slot in a connection pool. `connection` is replaced once the protocol is
 * known.
 */
export class PooledConnection implements Occupant {
  slot?: PoolSlot;
  connection?: Connection;

  constructor(private readonly counters: Pick<Counters, "evicted">) {}

  /**
   * Whether the connection is idle, so that a full connection pool may close it first. A connection also
   * counts as idle until its request has been routed to a workload. This way, clients that send their headers
   * slowly lose their connections, oldest first.
   */
  get isIdle(): boolean {
    return this.slot!.workload === "" || this.connection!.isIdle;
  }

  evict(): void {
    this.counters.evicted++;
    evict(this.connection!);
  }
}

/** Delay before a failed accept is retried, milliseconds. The usual cause of the failure is a lack of file descriptors. */
const ACCEPT_RETRY_MS = 50;

/**
 * Maximum time between closing a connection and the completion of the connection's requests, in milliseconds.
 * TLS connections take up to one sweep interval of `Deadlines`.
 */
const CLOSED_MS = 1_000;
const POLL_MS = 10;

/** Accepts connections and passes them to `serve` until the listener is closed. */
export function accept<C extends Deno.Conn>(listener: Deno.Listener<C>, serve: (conn: C) => void): Accepting {
  return { listener, ended: acceptAll(listener, serve) };
}

async function acceptAll<C extends Deno.Conn>(
  listener: Deno.Listener<C>,
  serve: (conn: C) => void,
): Promise<void> {
  for (;;) {
    try {
      serve(await listener.accept());
    } catch (error) {
      // The listener was closed by the proxy.
      if (error instanceof Deno.errors.BadResource || error instanceof Deno.errors.Interrupted) return;
      // The client disconnected before the accept, or there are no file descriptors left.
      await sleep(ACCEPT_RETRY_MS);
    }
  }
}

/** Closes listeners, and waits for the accept loops to exit, because a pending accept keeps the port open. */
export async function stopAccepting(accepting: Accepting[]): Promise<void> {
  for (const { listener } of accepting) closeQuietly(listener);
  await Promise.all(accepting.map(({ ended }) => ended));
}

/**
 * Waits up to `graceMs` for draining connections to close, then closes the rest. Waits briefly afterwards, so
 * that the aborted requests are counted and logged.
 */
export async function closeAll(
  connections: ReadonlyMap<Connection, unknown>,
  graceMs: number,
): Promise<void> {
  const poll = () => sleep(POLL_MS);
  const endMs = performance.now() + graceMs;
  while (connections.size > 0 && performance.now() < endMs) await poll();
  for (const connection of connections.keys()) connection.close();
  // Limit the wait by the number of polls instead of by the clock. If the process stalls, the time would
  // otherwise run out before the last responses are written.
  for (let left = CLOSED_MS / POLL_MS; connections.size > 0 && left > 0; left--) await poll();
}

/** An accepted connection whose protocol is not known yet. */
export class Opening implements Connection {
  deadlineMs: number;
  readonly isIdle = true;
  /** Whether the connection was closed because of a timeout, an eviction or a shutdown. */
  isClosed = false;

  constructor(
    private readonly conn: NetConn | MuxStream,
    private readonly context: Pick<WorkerContext, "deadlines" | "limits" | "closer">,
  ) {
    this.deadlineMs = context.deadlines.nowMs + context.limits.handshakeTimeoutMs;
    context.deadlines.add(this);
  }

  run(): Promise<void> {
    return Promise.resolve();
  }

  /**
   * Shortens the wait for the client's first request to a grace period. The connection is not closed at once,
   * because that request may already be in flight.
   */
  drain(): void {
    const { deadlines, limits } = this.context;
    this.deadlineMs = Math.min(this.deadlineMs, deadlines.nowMs + limits.firstRequestGraceMs);
  }

  done(): void {
    this.context.deadlines.remove(this);
  }

  close(): void {
    if (this.isClosed) return;
    this.isClosed = true;
    this.done();
    this.context.closer.cut(this.conn);
  }

  onDeadline(): void {
    this.close();
  }
}

/**
 * Reports whether an error ended a connection in an expected way: a disconnect, a timeout, a protocol violation by the peer, or a
 * close by the proxy itself. Any other error is a fault of the proxy.
 */
export function isPeerFailure(error: unknown): boolean {
  return error instanceof Deno.errors.ConnectionReset || error instanceof Deno.errors.BrokenPipe ||
    error instanceof Deno.errors.UnexpectedEof || error instanceof Deno.errors.BadResource ||
    error instanceof Deno.errors.Interrupted || error instanceof Deno.errors.InvalidData ||
    error instanceof Deno.errors.NotConnected || error instanceof Deno.errors.TimedOut;
}

/** Maximum number of attempts to bind a port, and the delay between them in milliseconds. */
const TRIES = 10, PAUSE_MS = 20;

/**
 * Binds a port. If the port is in use, retries for about 200 ms: a socket that was just closed can stay bound for a moment, because
 * a child process holds copies of all sockets between `fork(2)` and `exec(2)`. Throws the last exception of `bind`, such as
 * `Deno.errors.AddrInUse`.
 */
export async function whenFree<T>(bind: () => T): Promise<T> {
  return await retry(bind, {
    isRetryable: (error) => error instanceof Deno.errors.AddrInUse,
    maxAttempts: TRIES,
    pause: () => sleep(PAUSE_MS),
  });
}
