import { stoppedSandbox } from "../e2b/errors.ts";
import { enterRelay } from "../e2b/relay.ts";
import { MembershipRefused } from "../hop/dialer.ts";
import { MuxStream, SessionLost } from "../hop/mux/stream.ts";
import { type HopSessions, keyOfPeer } from "../hop/sessions.ts";
import { Http2WorkloadConn } from "../http2/workload_conn.ts";
import { HttpError, Undelivered } from "../http_error.ts";
import type { BufferPool } from "../io/buffers.ts";
import { closeQuietly, type Conn, type WriteHalf } from "../io/conn.ts";
import type { Deadlines, Watched } from "../io/deadlines.ts";
import { Source } from "../io/source.ts";
import type { ProxyLimits } from "../limits.ts";
import { FairPool, type PoolSlot, type PoolUser } from "../io/fair_pool.ts";
import { type Attempt, LocalWorkload, type LocalWorkloads } from "../sleep/local_workloads.ts";
import type { PeerUpstream, RelayedSandboxPort, Upstream } from "../types.ts";

export interface UpstreamPoolOptions {
  limits: ProxyLimits;
  buffers: BufferPool;
  deadlines: Deadlines;
  hops: HopSessions;
  workloads: LocalWorkloads;
}

/**
 * Error message for a request that cannot get a connection to an upstream, or whose connection is evicted,
 * because the request's client or workload already uses the largest share of the pool.
 */
export const UPSTREAM_FULL = "the workload has reached its connection limit";

/** Thrown if a request cannot get a slot in the pool of connections to an upstream. */
export class UpstreamFull extends Undelivered {
  constructor() {
    super(503, UPSTREAM_FULL);
  }
}

interface ConnectOptions {
  poolUser: PoolUser;
  signal?: AbortSignal;
  isHttp2?: boolean;
  relayed?: RelayedSandboxPort;
}

/** Connections to one upstream address. */
interface Target {
  /** Idle connections, reused in LIFO order so that surplus connections reach their idle timeout. */
  readonly idle: UpstreamConnection[];
  /** Pool slots of all connections to this address, including connections that are still being opened. */
  readonly slots: FairPool;
  retired: boolean;
  /** Usage counters of the workload at this address; unused if the address is another node's proxy. */
  readonly workload: LocalWorkload;
}

/** A connection to an upstream; serves one request at a time. */
export class UpstreamConnection implements Watched {
  deadlineMs = Infinity;
  readonly conn: WriteHalf;
  readonly source: Source;
  /** Whether the connection has already served a request. If so, the upstream may have closed it in the meantime. */
  reused = false;
  closed = false;
  /** Whether the current response is long-lived, such as an event stream. */
  isLasting = false;
  /**
   * The connection's slot in the upstream's pool. The slot is charged to the client and workload of the
   * latest request.
   */
  slot?: PoolSlot;
  /** Whether the connection was evicted to free a pool slot for another client or workload. */
  isEvicted = false;
  /** The port that the connection leads to, if the upstream is the relay of a sandbox. */
  relayed?: RelayedSandboxPort;

  constructor(
    conn: Conn,
    readonly target: Target,
    private readonly pool: UpstreamPool,
    buffers: BufferPool,
  ) {
    this.conn = conn;
    this.source = new Source(conn, buffers, "responses");
  }

  /** Closes the connection when the idle timeout expires. */
  onDeadline(): void {
    this.close();
  }

  /**
   * Closes an idle connection when the pending read completes, which means that the upstream has disconnected
   * or sent unexpected data. Has no effect if the connection is in use again.
   */
  readonly onIdleRead = (): void => {
    if (this.deadlineMs !== Infinity) this.close();
  };

  /** Whether the connection can serve another request. */
  get isReusable(): boolean {
    return !(this.conn instanceof MuxStream) || this.conn.isReusable;
  }

  /** Reports whether a request may have failed only because the upstream had already closed the idle connection. */
  isStale(failure: unknown): boolean {
    return this.reused || (failure instanceof SessionLost && failure.wasKept);
  }

  /**
   * Closes the connection immediately; pending reads and writes reject. Buffered data is kept, because a request in progress may
   * still parse or forward it.
   */
  close(): void {
    if (this.closed) return;
    this.closed = true;
    const isIdle = this.deadlineMs !== Infinity;
    this.pool.forget(this);
    closeQuietly(this.conn);
    if (isIdle) this.source.release();
  }

  /** Returns the connection to the pool, or closes it if it cannot be reused. */
  release(): void {
    this.pool.park(this);
  }

  /** Marks the current response as long-lived, such as an event stream. Drains do not wait for it. */
  last(): void {
    this.pool.setLasting(this, true);
  }
}

/** Occupies the pool slot of an upstream connection, starting with the attempt to open the connection. */
class UpstreamOccupant {
  constructor(private state: AbortController | UpstreamConnection) {}

  opened(connection: UpstreamConnection): void {
    this.state = connection;
  }

  evict(): void {
    if (this.state instanceof AbortController) return this.state.abort(new UpstreamFull());
    this.state.isEvicted = true;
    this.state.close();
  }
}

/** Connection pool for upstreams, with limits per upstream. */
export class UpstreamPool {
  readonly #targets = new Map<string, Target>();
  readonly #byUpstream = new WeakMap<Upstream, Target>();

  constructor(private readonly options: UpstreamPoolOptions) {
    options.hops.onGoingAway = () => this.#closeUseless();
  }

  /**
   * Removes an idle connection to an upstream from the pool and returns it; undefined if there is none. With `fresh`, returns only
   * a connection that was used recently.
   */
  takeIdle(
    upstream: Upstream,
    { fresh, relayed }: { fresh: boolean; relayed?: RelayedSandboxPort },
  ): UpstreamConnection | undefined {
    const { idle } = this.#target(upstream);
    while (idle.length > 0 && !idle[idle.length - 1].isReusable) idle[idle.length - 1].close();
    const at = idle.findLastIndex((each) =>
      each.relayed?.port === relayed?.port && each.relayed?.id === relayed?.id
    );
    if (at < 0 || (fresh && !this.#isFresh(idle[at]))) return undefined;
    const conn = at === idle.length - 1 ? idle.pop()! : idle.splice(at, 1)[0];
    if (conn.conn instanceof MuxStream) conn.conn.askIfSilent();
    conn.reused = true;
    conn.deadlineMs = Infinity;
    conn.target.workload.inUse++;
    return conn;
  }

  /**
   * Reports whether an idle connection was used recently enough for a request that cannot be retried. The
   * upstream may already have closed an older connection. Streams to other nodes always qualify, because a
   * node drains a stream before closing it.
   */
  #isFresh({ conn, deadlineMs }: UpstreamConnection): boolean {
    const { deadlines, limits: { upstreamIdleTimeoutMs, upstreamFreshMs } } = this.options;
    return conn instanceof MuxStream ||
      deadlines.nowMs + upstreamIdleTimeoutMs - deadlineMs < upstreamFreshMs;
  }

  /**
   * Opens a connection to an upstream. If `isHttp2` is set, drains wait for the connection only while requests are in progress.
   * Rejects with the reason of `signal` if it aborts first. Other failures throw {@linkcode Undelivered}:
   *
   * - 502: the workload is unreachable, or its node does not accept this node as a member
   * - 503: the workload's node is unreachable, or the connection limit is reached
   * - 504: the connection attempt timed out
   */
  async connect(
    upstream: Upstream,
    { poolUser, signal, isHttp2 = false, relayed }: ConnectOptions,
  ): Promise<UpstreamConnection> {
    const target = this.#target(upstream);
    const { limits, workloads } = this.options;
    const timeout = new AbortController();
    const opening = new UpstreamOccupant(timeout);
    if (target.slots.size >= target.slots.max) target.idle[0]?.close();
    const slot = target.slots.take(poolUser, opening);
    if (slot === undefined) throw new UpstreamFull();
    target.workload.inUse++;
    const timeoutMs = upstream.kind === "tcp"
      ? workloads.timeoutMs(target.workload, upstream.port)
      : limits.connectTimeoutMs;
    const timer = setTimeout(() => timeout.abort(), timeoutMs);
    const stop = () => timeout.abort();
    signal?.addEventListener("abort", stop, { once: true });
    try {
      const dialed = await this.#dial(upstream, { signal: timeout.signal, client: poolUser.client });
      if (relayed) await enterRelay(dialed, relayed, timeout.signal);
      const conn = isHttp2 && upstream.kind === "tcp"
        ? new Http2WorkloadConn(dialed, (isBusy) => this.setLasting(upstreamConn, !isBusy))
        : dialed;
      const upstreamConn = new UpstreamConnection(conn, target, this, this.options.buffers);
      upstreamConn.slot = slot;
      upstreamConn.relayed = relayed;
      opening.opened(upstreamConn);
      this.options.deadlines.add(upstreamConn);
      return upstreamConn;
    } catch (error) {
      slot.release();
      workloads.leave(target.workload);
      signal?.throwIfAborted();
      if (relayed && error instanceof HttpError && error.hop === "no-sandbox") {
        throw stoppedSandbox(relayed.id);
      }
      if (timeout.signal.reason instanceof UpstreamFull) throw timeout.signal.reason;
      if (error instanceof HttpError) throw error;
      const options = { cause: error };
      const isPeer = upstream.kind === "peer";
      if (timeout.signal.aborted) {
        const who = isPeer ? "the workload's node" : "the workload";
        throw new Undelivered(504, `${who} did not accept the connection in time`, {
          ...options,
          hop: target.workload.held ? "asleep" : "unreachable",
        });
      }
      if (error instanceof MembershipRefused) {
        throw new Undelivered(
          502,
          "the workload's node does not accept this node as a cluster member",
          options,
        );
      }
      if (isPeer) throw new Undelivered(503, "the workload's node cannot be reached", options);
      if (!(error instanceof Deno.errors.ConnectionRefused)) {
        throw new Undelivered(502, "the workload cannot be reached", options);
      }
      throw new Undelivered(502, "the workload does not accept connections", { cause: error, hop: "closed" });
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener("abort", stop);
    }
  }

  /**
   * Removes all upstreams that are not in `upstreams`. Idle connections to removed upstreams are closed
   * immediately, and busy connections after the current request.
   */
  retain(upstreams: Iterable<Upstream>): void {
    const kept = new Set<Target>();
    const peers: PeerUpstream[] = [];
    for (const upstream of upstreams) {
      kept.add(this.#target(upstream));
      if (upstream.kind === "peer") peers.push(upstream);
    }
    for (const [key, target] of this.#targets) if (!kept.has(target)) this.#retire(key, target);
    this.options.hops.retain(peers);
  }

  /**
   * Returns a connection to the pool. Closes the connection instead if it has unread bytes, if the upstream
   * was removed, or if too many connections are idle.
   */
  park(conn: UpstreamConnection): void {
    const { target, source } = conn;
    const { limits, deadlines } = this.options;
    if (conn.closed) return;
    if (
      target.retired || !conn.isReusable || source.hasUnread || source.ended || source.isReading ||
      target.idle.length >= limits.maxIdleUpstreamConnections
    ) return conn.close();
    conn.deadlineMs = deadlines.nowMs + limits.upstreamIdleTimeoutMs;
    this.#leave(conn);
    target.idle.push(conn);
    // Start reading while the connection is idle, so that the pool notices if the upstream disconnects.
    source.readAhead().then(conn.onIdleRead, conn.onIdleRead);
  }

  forget(conn: UpstreamConnection): void {
    this.options.deadlines.remove(conn);
    conn.slot?.release();
    const at = conn.target.idle.indexOf(conn);
    if (at >= 0) conn.target.idle.splice(at, 1);
    else this.#leave(conn);
  }

  /** Sets whether a connection is long-lived, so that drains do not wait for it. */
  setLasting(conn: UpstreamConnection, isLasting: boolean): void {
    if (conn.closed || conn.isLasting === isLasting) return; // A closed connection is no longer counted, so there is nothing to update.
    conn.isLasting = isLasting;
    this.options.workloads.setLasting(conn.target.workload, isLasting);
  }

  #leave(conn: UpstreamConnection): void {
    this.options.workloads.leave(conn.target.workload, conn);
    conn.isLasting = false;
  }

  /** Closes the idle connections to a workload of this node. */
  closeIdle(workload: LocalWorkload): void {
    for (const target of this.#targets.values()) {
      if (target.workload === workload) { for (const conn of target.idle.slice()) conn.close(); }
    }
  }

  #closeUseless(): void {
    for (const { idle } of this.#targets.values()) {
      for (const conn of idle.slice()) if (!conn.isReusable) conn.close();
    }
  }

  /** Connects to a workload of this node, or opens a stream to another node, where `agent/proxy/hop/listener.ts` serves it. */
  async #dial(upstream: Upstream, attempt: Attempt): Promise<Conn> {
    if (upstream.kind === "peer") return await this.options.hops.open(upstream, attempt.signal);
    const conn = await this.options.workloads.connect(upstream, { ...attempt, isRequest: true });
    conn.setNoDelay(true);
    return conn;
  }

  #target(upstream: Upstream): Target {
    const known = this.#byUpstream.get(upstream);
    if (known && !known.retired) return known;
    const key = keyOf(upstream);
    const workload = upstream.kind === "tcp" ? this.options.workloads.of(upstream.hostname) : undefined;
    let target = this.#targets.get(key);
    // A sleeping workload can wake up with another address, and its old address can then belong to a
    // different workload. The pooled connections still lead to the first workload, so they must not be
    // reused.
    if (target !== undefined && workload !== undefined && target.workload !== workload) {
      this.#retire(key, target);
      target = undefined;
    }
    if (target === undefined) {
      const slots = new FairPool(this.options.limits.maxUpstreamConnections);
      this.#targets.set(
        key,
        target = { idle: [], slots, retired: false, workload: workload ?? new LocalWorkload(0) },
      );
    }
    this.#byUpstream.set(upstream, target);
    return target;
  }

  #retire(key: string, target: Target): void {
    target.retired = true;
    this.#targets.delete(key);
    for (const conn of target.idle.slice()) conn.close();
  }
}

/** Returns the connection-pool key of an upstream. All workloads on the same remote node share one key. */
export function keyOf(upstream: Upstream): string {
  return upstream.kind === "peer" ? keyOfPeer(upstream) : `${upstream.hostname} ${upstream.port}`;
}
