import {
  accept,
  type Accepting,
  closeAll,
  type Connection,
  isPeerFailure,
  Opening,
  stopAccepting,
} from "../io/accepting.ts";
import type { WorkerContext } from "../context.ts";
import { listenTls } from "../../../runtime/deno/no_delay.ts";
import { closeQuietly } from "../io/sink.ts";
import type { Relays } from "../relay/relays.ts";
import { Shares } from "../shares.ts";
import { HopConnection } from "./hop_connection.ts";
import type { WindowBudget } from "./mux/windows.ts";
import { Source } from "../io/source.ts";
import { whenFree } from "../when_free.ts";
import type { HopSettings } from "./contract.ts";
import { UnauthenticatedConnections } from "../../../gossip/net/unauthenticated_connections.ts";
import { type BeginHandshake, shakeHands } from "./handshake.ts";
import { HOP_ALPN } from "./protocol.ts";

export interface HopListenerOptions {
  context: WorkerContext;
  relays: Pick<Relays, "serveHop">;
  beginHandshake: BeginHandshake;
  /** Maximum number of connections in this worker. The same limit applies to the total number of streams on these connections. */
  maxConnections: number;
  /** Maximum number of unauthenticated connections in this worker. */
  maxOpenings: number;
  /** Budget for the growth of flow-control windows, shared by all sessions of the worker. */
  budget: WindowBudget;
}

/** A node that has proved its membership, and the value of {@linkcode HopSettings.keysId} before it did. */
interface Member {
  node: string;
  keysId: string | undefined;
}

/** Accepts connections from other nodes' proxies on the hop port, in one worker. */
export class HopListener {
  #identity?: HopSettings;
  #accepting: Accepting[] = [];
  /** Open connections, each with its peer; the peer is undefined before authentication. */
  readonly #connections = new Map<Connection, Member | undefined>();

  readonly #openings: UnauthenticatedConnections;
  readonly #streams: Shares;

  constructor(private readonly options: HopListenerOptions) {
    this.#openings = new UnauthenticatedConnections(options.maxOpenings);
    this.#streams = new Shares(options.maxConnections, options.context.total);
  }

  /**
   * Sets the identity of this node and the fingerprint of its certificate. Closes the connections of revoked nodes.
   * Throws an Error and changes nothing if a listener cannot be opened or the certificate is not usable.
   */
  async setIdentity(identity: HopSettings, fingerprint: string): Promise<void> {
    const before = this.#identity;
    if (!before || describe(before) !== describe(identity)) {
      const accepting = await this.#listen(identity, fingerprint);
      // New listeners accept connections before the old ones close.
      const old = this.#accepting;
      this.#accepting = accepting;
      await stopAccepting(old);
    }
    this.#identity = identity;
    for (const [connection, peer] of this.#connections) {
      if (connection instanceof HopConnection) this.#endIfInvalid(connection, peer!);
    }
  }

  /** Stops accepting connections, waits up to `graceMs` for requests in flight, then closes all connections. */
  async stop(graceMs: number): Promise<void> {
    const accepting = this.#accepting;
    this.#accepting = [];
    for (const connection of this.#connections.keys()) connection.drain();
    await stopAccepting(accepting);
    await closeAll(this.#connections, graceMs);
  }

  #endIfInvalid(connection: HopConnection, member: Member): void {
    const { keysId, revoked = [] } = this.#identity!;
    if (revoked.includes(member.node)) connection.close();
    else if (keysId !== member.keysId) connection.drain();
  }

  async #listen(identity: HopSettings, fingerprint: string): Promise<Accepting[]> {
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
        listeners.push(await whenFree(() => listenTls(options)));
      }
    } catch (error) {
      for (const listener of listeners) closeQuietly(listener);
      throw error;
    }
    return listeners.map((listener) => accept(listener, (conn) => this.#serve(conn, fingerprint)));
  }

  async #serve(conn: Deno.Conn, fingerprint: string): Promise<void> {
    const { context, relays, maxConnections, budget } = this.options;
    if (this.#connections.size >= maxConnections) {
      context.counters.hopsRefused++;
      return context.closer.end(conn);
    }
    const opening = new Opening(conn, context);
    this.#connections.set(opening, undefined);
    const opened = this.#openings.add((conn.remoteAddr as Deno.NetAddr).hostname, () => {
      context.counters.hopsRefused++;
      opening.close();
    });
    const source = new Source(conn, context.buffers);
    let connection: HopConnection | undefined;
    try {
      const { alpnProtocol } = await (conn as Deno.TlsConn).handshake();
      if (alpnProtocol !== HOP_ALPN) return;
      const member = await this.#member(conn, fingerprint);
      if (!member || opening.isClosed) return;
      opened();
      const client = { address: "", hostPort: 0, secure: true, hop: { node: member.node } };
      const streams = this.#streams;
      connection = new HopConnection(conn, source, { context, relays, client, budget, streams });
      this.#connections.set(connection, member);
      opening.done();
      this.#connections.delete(opening);
      // The keys may have changed or the listener closed in the meantime.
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
  async #member(conn: Deno.Conn, fingerprint: string): Promise<Member | undefined> {
    const keysId = this.#identity?.keysId;
    using handshake = this.options.beginHandshake({ role: "server", fingerprint });
    const end = await shakeHands(conn, handshake);
    // A peer that only fetches the certificate closes the connection.
    if (end.kind === "failed") this.options.context.counters.hopsRefused++;
    return end.kind === "done" ? { node: end.peerId, keysId } : undefined;
  }
}

/** Serializes the properties that the listeners use. If the result changes, the listeners must be replaced. */
function describe({ bindHosts, port, certificate }: HopSettings): string {
  return JSON.stringify([bindHosts, port, certificate]);
}
