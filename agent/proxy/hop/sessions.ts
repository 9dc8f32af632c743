import { untilAborted } from "../../../runtime/lib/async.ts";
import type { BufferPool } from "../io/buffers.ts";
import type { Closer } from "../io/closer.ts";
import type { Deadlines, Watched } from "../io/deadlines.ts";
import { Source } from "../io/source.ts";
import type { ProxyLimits } from "../limits.ts";
import type { PeerUpstream } from "../types.ts";
import type { Dialled, HopDialer } from "./dialer.ts";
import type { HopPeer } from "./handshake.ts";
import type { HopMembers } from "./members.ts";
import { MAX_STREAMS, MuxSession } from "./mux/session.ts";
import type { MuxStream } from "./mux/stream.ts";
import type { WindowBudget } from "./mux/windows.ts";

/**
 * Threshold for opening an additional session with a node. One is opened when the least busy session has this
 * many streams times the number of open sessions, or {@linkcode MAX_STREAMS} - 1 streams if that is less.
 */
export const STREAMS_BEFORE_NEXT = 64;

/**
 * Maximum number of attempts to open a session for a new stream. Several attempts may be needed, because a
 * session can close before the stream is opened. If all attempts fail, the request gets 502.
 */
export const MAX_DIALS = 3;
/**
 * Delay before retrying after an additional session to another node's proxy could not be opened, in
 * milliseconds.
 */
const AHEAD_RETRY_MS = 1_000;

export interface HopSessionsOptions {
  dialer: HopDialer;
  members: Pick<HopMembers, "has">;
  limits: ProxyLimits;
  buffers: BufferPool;
  deadlines: Deadlines;
  closer: Pick<Closer, "end">;
  budget: WindowBudget;
  /** Monotonic clock, milliseconds. */
  now: () => number;
}

const REVOKED = "the node or its certificate was revoked";

/**
 * State that a pool of sessions with other nodes' proxies shares with each of its {@linkcode Peer} objects.
 */
interface Shared {
  /**
   * Maps every open session to the remote node. Includes sessions with nodes that were removed from the
   * routes.
   */
  readonly nodeOf: Map<KeptSession, HopPeer>;
  onGoingAway(): void;
}

/**
 * Pool of one worker's multiplexed sessions with the proxies of other nodes. Each request uses a stream, so
 * only the first request to a node waits for a handshake.
 */
export class HopSessions {
  /**
   * Called when another node's proxy announces that it will close a session. The callback must close that
   * session's idle streams, which the pool of upstream connections keeps for reuse.
   */
  onGoingAway = () => {};
  readonly #peers = new Map<string, Peer>();
  readonly #shared: Shared = { nodeOf: new Map(), onGoingAway: () => this.onGoingAway() };

  constructor(private readonly options: HopSessionsOptions) {}

  /**
   * Opens a stream to a node's proxy. Throws the errors of {@linkcode HopDialer.dial}, or the abort reason of
   * `signal`.
   */
  async open(upstream: PeerUpstream, signal: AbortSignal): Promise<MuxStream> {
    const key = keyOfPeer(upstream);
    const peer = this.#peers.getOrInsertComputed(key, () => new Peer(upstream, this.options, this.#shared));
    return await peer.open(signal);
  }

  /** Removes all nodes that are not in `upstreams`. Sessions with removed nodes close after their last stream. */
  retain(upstreams: Iterable<PeerUpstream>): void {
    const kept = new Set<string>();
    for (const upstream of upstreams) kept.add(keyOfPeer(upstream));
    for (const [key, peer] of this.#peers) {
      if (kept.has(key)) continue;
      this.#peers.delete(key);
      peer.retire();
    }
  }

  /**
   * Closes all sessions, including open streams, with nodes that are no longer members or whose certificate
   * has changed.
   */
  closeRevoked(): void {
    for (const [{ session }, node] of this.#shared.nodeOf) {
      if (!this.options.members.has(node)) session.fail(new Error(REVOKED));
    }
  }

  /**
   * Closes all sessions, including open streams, that were opened from a local address that this node no
   * longer has.
   */
  closeFrom(address: string): void {
    for (const { session, localHost } of this.#shared.nodeOf.keys()) {
      if (localHost === address) session.fail(new Error("this node has another address now"));
    }
  }
}

/**
 * Returns the connection-pool key of a node's proxy. The key includes the node id, because a session
 * authenticates only that one node, even if another node later uses the same address.
 */
export function keyOfPeer({ node, hostname, port }: PeerUpstream): string {
  return `peer ${node} ${hostname} ${port}`;
}

/** The multiplexed connections (sessions) to one other node's proxy. */
class Peer {
  readonly #sessions = new Set<KeptSession>();
  #dialling?: Promise<KeptSession>;
  #isRetired = false;
  #notAheadUntilMs = 0;

  constructor(
    private readonly upstream: PeerUpstream,
    private readonly options: HopSessionsOptions,
    private readonly shared: Shared,
  ) {}

  async open(signal: AbortSignal): Promise<MuxStream> {
    for (let dialled = 0;;) {
      const kept = this.#leastBusy();
      if (kept) {
        if (this.#isBusy(kept)) this.#dialAhead();
        return kept.open();
      }
      signal.throwIfAborted();
      if (dialled === MAX_DIALS) throw new Error("the node ends each connection at once");
      const { session } = await untilAborted(this.#dial(), signal);
      // Count this attempt towards `MAX_DIALS` only if the new session has free streams. A session that other
      // waiting requests have already filled is not a failed one, and a burst of requests must not make later
      // requests fail.
      if (session.streams < MAX_STREAMS) dialled++;
    }
  }

  retire(): void {
    this.#isRetired = true;
    for (const kept of this.#sessions) kept.retire();
  }

  #leastBusy(): KeptSession | undefined {
    let best: KeptSession | undefined;
    for (const kept of this.#sessions) {
      if (kept.session.isOpen && (!best || kept.session.streams < best.session.streams)) best = kept;
    }
    return best;
  }

  #isBusy({ session: { streams } }: KeptSession): boolean {
    return streams >= Math.min(STREAMS_BEFORE_NEXT * this.#sessions.size, MAX_STREAMS - 1);
  }

  /** Opens a new session to the other node's proxy. Concurrent calls share one attempt. */
  #dial(): Promise<KeptSession> {
    return this.#dialling ??= this.#dialForAll().finally(() => this.#dialling = undefined);
  }

  /**
   * Opens an additional session to the other node's proxy in the background, before a request needs it. After
   * a failure, the next attempt is delayed by {@linkcode AHEAD_RETRY_MS}.
   */
  #dialAhead(): void {
    const { deadlines } = this.options;
    if (deadlines.nowMs < this.#notAheadUntilMs) return;
    this.#dial().catch(() => this.#notAheadUntilMs = deadlines.nowMs + AHEAD_RETRY_MS);
  }

  async #dialForAll(): Promise<KeptSession> {
    const { dialer, limits } = this.options;
    const timeout = new AbortController();
    const timer = setTimeout(() => timeout.abort(), limits.connectTimeoutMs);
    try {
      return this.#keep(await dialer.dial(this.upstream, timeout.signal));
    } finally {
      clearTimeout(timer);
    }
  }

  #keep({ conn, peer }: Dialled): KeptSession {
    const { nodeOf, onGoingAway } = this.shared;
    // Checks the membership again, because the node may have been revoked during the handshake.
    if (!this.options.members.has(peer)) {
      this.options.closer.end(conn);
      throw new Error(REVOKED);
    }
    const kept = new KeptSession(conn, this.options, {
      onEnd: () => {
        this.#sessions.delete(kept);
        nodeOf.delete(kept);
      },
      onGoingAway,
    });
    nodeOf.set(kept, peer);
    if (this.#isRetired) kept.retire();
    this.#sessions.add(kept);
    return kept;
  }
}

/** A pooled session that closes after an idle timeout, or when the remote node is removed. */
class KeptSession implements Watched {
  deadlineMs = Infinity;
  readonly session: MuxSession;
  #isRetired = false;
  #isGoing = false;

  constructor(
    private readonly conn: Deno.Conn,
    private readonly options: HopSessionsOptions,
    private readonly callbacks: { onEnd(): void; onGoingAway(): void },
  ) {
    const { buffers, deadlines, now, budget, limits } = options;
    this.session = new MuxSession({
      conn,
      buffers,
      source: new Source(conn, buffers),
      deadlines,
      now,
      silenceMs: limits.hopSilenceMs,
      budget,
      onChange: this.#onChange,
    });
    deadlines.add(this);
    this.session.run();
    this.deadlineMs = deadlines.nowMs + limits.upstreamIdleTimeoutMs;
  }

  /** Local IP address of the session's connection. */
  get localHost(): string {
    return (this.conn.localAddr as Deno.NetAddr).hostname;
  }

  open(): MuxStream {
    this.deadlineMs = Infinity;
    return this.session.open();
  }

  /**
   * Lets the open streams of this session to another node's proxy finish, and then closes it. Called when
   * that node was removed or has changed.
   */
  retire(): void {
    this.#isRetired = true;
    this.#onChange();
  }

  /** Closes the session when the idle timeout expires. */
  onDeadline(): void {
    this.session.fail(new Error("the connection was idle for too long"));
  }

  readonly #onChange = () => {
    const { closer, deadlines, limits } = this.options;
    const { failure, streams, isGoingAway } = this.session;
    if (failure) {
      deadlines.remove(this);
      closer.end(this.conn); // Close the connection with `closer`, which can force it. A plain `close()` would leave the socket open as long as a write is pending on a blocked link.
      this.callbacks.onEnd();
      return;
    }
    if (isGoingAway && !this.#isGoing) {
      this.#isGoing = true;
      this.callbacks.onGoingAway();
    }
    if (streams === 0) {
      const isOver = isGoingAway || this.#isRetired;
      this.deadlineMs = isOver ? -Infinity : deadlines.nowMs + limits.upstreamIdleTimeoutMs;
    }
  };
}
