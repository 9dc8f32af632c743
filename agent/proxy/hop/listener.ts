import { UnauthenticatedConnections } from "../../../gossip/net/unauthenticated_connections.ts";
import { listenTls } from "../../../runtime/deno/listeners.ts";
import type { ClientInfo, WorkerContext } from "../context.ts";
import { Http1Connection } from "../http1/connection.ts";
import {
  accept,
  type Accepting,
  closeAll,
  type Connection,
  isPeerFailure,
  Opening,
  PooledConnection,
  stopAccepting,
  whenFree,
} from "../io/accepting.ts";
import type { Closer } from "../io/closer.ts";
import { closeQuietly, type WriteHalf } from "../io/conn.ts";
import type { Watched } from "../io/deadlines.ts";
import { preferNewest } from "../io/prefer_newest.ts";
import { Source } from "../io/source.ts";
import { FairPool } from "../io/fair_pool.ts";
import type { HopSettings } from "../types.ts";
import { admitMember, type HopPeer } from "./handshake.ts";
import type { HopMembers } from "./members.ts";
import { MuxSession } from "./mux/session.ts";
import type { MuxStream } from "./mux/stream.ts";
import type { WindowBudget } from "./mux/windows.ts";
import { HOP_ALPN } from "./protocol.ts";

export interface HopListenerOptions {
  context: WorkerContext;
  members: HopMembers;
  /** Number of workers that share the port. */
  workers: number;
  /** Maximum number of connections in this worker. The same limit applies to the total number of streams on these connections. */
  maxConnections: number;
  /** Maximum number of unauthenticated connections in this worker. */
  maxOpenings: number;
  /** Budget for the growth of flow-control windows, shared by all sessions of the worker. */
  budget: WindowBudget;
}

/**
 * Another node that has proved its cluster membership on a connection. `keys` are the cluster keys that the
 * local node had when the handshake began; see {@linkcode HopSettings.keys}.
 */
interface Member extends HopPeer {
  keys: HopSettings["keys"];
}

/**
 * Accepts, in one worker, the connections on which the proxies of other nodes forward requests to this node.
 */
export class HopListener {
  #identity?: HopSettings;
  #accepting: Accepting[] = [];
  /** The open connections, each with the peer node. The peer is undefined until it is authenticated. */
  readonly #connections = new Map<Connection, Member | undefined>();

  readonly #openings: UnauthenticatedConnections;
  readonly #streams: FairPool;

  constructor(private readonly options: HopListenerOptions) {
    this.#openings = new UnauthenticatedConnections(options.maxOpenings);
    this.#streams = new FairPool(options.maxConnections, options.context.total);
  }

  /**
   * Sets the identity of this node and the members. Closes the connections of revoked nodes.
   * Throws an Error and changes nothing if a listener cannot be opened or the certificate is not usable.
   */
  async setIdentity(identity: HopSettings): Promise<void> {
    const before = this.#identity;
    const isSame = before !== undefined && describe(before) === describe(identity);
    const listeners = isSame ? undefined : await this.#listen(identity);
    this.#identity = identity;
    this.options.members.set(identity);
    if (listeners) {
      // Start accepting on the new listeners before closing the old ones, so that no connection is refused.
      const old = this.#accepting;
      this.#accepting = listeners.map((listener) => accept(listener, (conn) => this.#serve(conn)));
      await stopAccepting(old);
    }
    for (const [connection, peer] of this.#connections) {
      if (connection instanceof HopConnection) this.#endIfInvalid(connection, peer!);
    }
  }

  /** Stops accepting connections, waits up to `graceMs` for requests in flight, then closes all connections. */
  async stop(graceMs: number): Promise<void> {
    await this.stopListening();
    await closeAll(this.#connections, graceMs);
  }

  get hasConnections(): boolean {
    return this.#connections.size > 0;
  }

  /** Stops accepting connections, and drains the open ones. */
  async stopListening(): Promise<void> {
    const accepting = this.#accepting;
    this.#accepting = [];
    for (const connection of this.#connections.keys()) connection.drain();
    await stopAccepting(accepting);
  }

  #endIfInvalid(connection: HopConnection, member: Member): void {
    if (!this.options.members.has(member)) connection.close();
    else if (this.#identity!.keys?.join() !== member.keys?.join()) connection.drain();
  }

  async #listen(identity: HopSettings): Promise<Deno.Listener<Deno.Conn>[]> {
    const { bindHosts, port, certificate } = identity;
    const listeners: Deno.Listener<Deno.Conn>[] = [];
    try {
      for (const hostname of bindHosts) {
        const options = {
          hostname,
          port,
          reusePort: true,
          ...certificate,
          alpnProtocols: [HOP_ALPN],
        };
        listeners.push(await whenFree(() => listenTls(options, [preferNewest(this.options.workers)])));
      }
    } catch (error) {
      for (const listener of listeners) closeQuietly(listener);
      throw error;
    }
    return listeners;
  }

  async #serve(conn: Deno.Conn): Promise<void> {
    const { context, maxConnections, budget } = this.options;
    if (this.#connections.size >= maxConnections) {
      context.counters.hopsRefused++;
      return context.closer.end(conn);
    }
    const opening = new Opening(conn, context);
    this.#connections.set(opening, undefined);
    const opened = this.#openings.add((conn.remoteAddr as Deno.NetAddr).hostname, () => {
      context.counters.hopsRefused++;
      opening.close();
      // Remove the evicted connection at once. Its handshake may still be waiting for the other node's
      // certificate, and must not count toward the connection limit meanwhile.
      this.#connections.delete(opening);
    });
    const source = new Source(conn, context.buffers);
    let connection: HopConnection | undefined;
    try {
      const { alpnProtocol } = await (conn as Deno.TlsConn).handshake();
      if (alpnProtocol !== HOP_ALPN) return;
      const member = await this.#member(conn);
      if (!member || opening.isClosed) return;
      opened();
      const client = { address: "", hostPort: 0, secure: true, hop: { node: member.node } };
      const streams = this.#streams;
      connection = new HopConnection(conn, source, { context, client, budget, streams });
      this.#connections.set(connection, member);
      opening.done();
      this.#connections.delete(opening);
      // The listener may have closed during the handshake, so drain the connection in that case. The
      // cluster's keys may have changed too, which `#endIfInvalid` checks below.
      if (this.#accepting.length === 0) connection.drain();
      const running = connection.run();
      this.#endIfInvalid(connection, member);
      await running;
    } catch (error) {
      if (!isPeerFailure(error)) context.notices.fault(error);
    } finally {
      opened();
      opening.done();
      this.#connections.delete(opening);
      if (connection) {
        this.#connections.delete(connection);
      } else {
        if (!opening.isClosed) context.closer.end(conn);
        source.release();
      }
    }
  }

  /** Performs the server's side of the handshake. Returns undefined if the peer does not prove its membership. */
  async #member(conn: Deno.Conn): Promise<Member | undefined> {
    const own = this.#identity!;
    const { members: { certificateOf }, context } = this.options;
    const peer = await admitMember(conn, { own, certificateOf });
    if (peer === undefined) context.counters.hopsRefused++;
    return peer && { ...peer, keys: own.keys };
  }
}

/**
 * Serializes the settings of the proxy's listeners for other nodes: addresses, port and certificate. If the
 * result changes, the listeners must be replaced.
 */
function describe({ bindHosts, port, certificate }: HopSettings): string {
  return JSON.stringify([bindHosts, port, certificate]);
}

/** Delay before a drained connection is closed, in milliseconds. Requests that are still in flight can arrive during this time. */
const SETTLE_MS = 10;

export interface HopConnectionOptions {
  context: WorkerContext;
  client: ClientInfo;
  /** Budget for the growth of flow-control windows, shared by all sessions of the worker. */
  budget: WindowBudget;
  /** Pool of the streams of all sessions of the worker. */
  streams: FairPool;
}

/**
 * An authenticated connection from another node's proxy. Each stream on the connection carries HTTP/1.1
 * requests.
 */
export class HopConnection implements Connection, Watched {
  deadlineMs = Infinity;
  /**
   * The open streams of this connection, each with the object that serves it. Those objects are drained when
   * this connection is drained.
   */
  readonly #served = new Map<MuxStream, Pick<Connection, "drain">>();
  readonly #session: MuxSession;
  #isDraining = false;
  /**
   * Whether the grace period after this side's GOAWAY has expired. From then on, this side closes idle
   * streams itself instead of waiting for the peer to do so.
   */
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
   * Drains the connection when the idle timeout expires. When the grace period of a drain expires, closes the
   * idle streams that the peer has left open.
   */
  onDeadline(): void {
    if (!this.#isDraining) return this.drain();
    this.#isDue = true;
    for (const connection of this.#served.values()) connection.drain();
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
    const occupant = new PooledConnection(counters);
    // Take a slot in the pool of streams, which is shared fairly among clients. For now, count the forwarding
    // node as the client, because the real client and the workload are unknown until the first request
    // arrives.
    const slot = occupant.slot = streams.take({ client: client.hop!.node, workload: "" }, occupant);
    if (slot === undefined) {
      counters.hopsRefused++;
      return false;
    }
    if (!this.#isDraining) this.deadlineMs = Infinity;
    this.#serve(stream, occupant).finally(() => {
      slot.release();
      if (this.#isClosed) return;
      if (this.#isDraining) this.#endSoon();
      else if (this.isIdle) this.#touch();
    });
    return true;
  }

  async #serve(stream: MuxStream, occupant: PooledConnection): Promise<void> {
    const { context, client } = this.options;
    const { slot } = occupant;
    const source = new Source(stream, context.buffers);
    try {
      await this.#awaitRequest(stream, source, occupant);
      const connection = new Http1Connection(stream, source, { context, client: { ...client, slot } });
      occupant.connection = connection;
      this.#served.set(stream, connection);
      if (this.#isDue) connection.drain();
      await connection.run();
    } catch (error) {
      if (!isPeerFailure(error)) context.notices.fault(error);
    } finally {
      this.#served.delete(stream);
    }
  }

  /** Waits for the first bytes of the request that another node's proxy sends on a new stream. */
  async #awaitRequest(stream: MuxStream, source: Source, occupant: PooledConnection): Promise<void> {
    const opening = occupant.connection = new Opening(stream, this.options.context);
    this.#served.set(stream, opening);
    if (this.#isDue) opening.drain();
    try {
      await source.fill();
    } catch (error) {
      source.release();
      throw error;
    } finally {
      opening.done();
    }
  }
}
