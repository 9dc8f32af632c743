import {
  accept,
  type Accepting,
  closeAll,
  type Connection,
  isPeerFailure,
  Opening,
  stopAccepting,
} from "../accepting.ts";
import type { WorkerContext } from "../context.ts";
import { listenTls } from "../../../runtime/deno/no_delay.ts";
import { closeQuietly, writeAll } from "../sink.ts";
import type { Relays } from "../relay/relays.ts";
import { HopConnection, type StreamCount } from "./hop_connection.ts";
import type { WindowBudget } from "./mux/windows.ts";
import { Source } from "../source.ts";
import { whenFree } from "../when_free.ts";
import type { HopIdentity } from "./contract.ts";
import { UnauthenticatedConnections } from "../../../gossip/net/unauthenticated_connections.ts";
import {
  checkClaim,
  CLAIM_ACCEPTED,
  CLAIM_REFUSED,
  claimLength,
  encodeGreeting,
  HOP_ALPN,
  NONCE_BYTES,
} from "./protocol.ts";

export interface HopListenerOptions {
  context: WorkerContext;
  relays: Pick<Relays, "serveHop">;
  /** Maximum number of connections in this worker. The same limit applies to the total number of streams on these connections. */
  maxConnections: number;
  /** Maximum number of unauthenticated connections in this worker. */
  maxOpenings: number;
  /** Budget for the growth of flow-control windows, shared by all sessions of the worker. */
  budget: WindowBudget;
}

/** An authenticated peer. The secret is proved, but any holder of the secret can claim any node id. */
interface Claimant {
  node: string;
  secret: string;
}

/** Accepts connections from other nodes' proxies on the hop port, in one worker. */
export class HopListener {
  #identity?: HopIdentity;
  #accepting: Accepting[] = [];
  /** Open connections, each with its peer; the peer is undefined before authentication. */
  readonly #connections = new Map<Connection, Claimant | undefined>();

  readonly #openings: UnauthenticatedConnections;
  readonly #streams: StreamCount;

  constructor(private readonly options: HopListenerOptions) {
    this.#openings = new UnauthenticatedConnections(options.maxOpenings);
    this.#streams = { open: 0, most: options.maxConnections };
  }

  /**
   * Sets the identity of this node and the fingerprint of its certificate. Ends the connections of revoked nodes and of
   * removed secrets. Throws an Error and changes nothing if a listener cannot be opened or the certificate is not usable.
   */
  async setIdentity(identity: HopIdentity, fingerprint: string): Promise<void> {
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

  #endIfInvalid(connection: HopConnection, { node, secret }: Claimant): void {
    const { secrets, revoked = [] } = this.#identity!;
    if (revoked.includes(node)) return connection.close();
    if (secrets.includes(secret)) return;
    connection.drain();
    // The peer may be a revoked node with a false id, which could prolong a drain for ever.
    if (revoked.length > 0) connection.closeAfter(this.options.context.limits.shutdownGraceMs);
  }

  async #listen(identity: HopIdentity, fingerprint: string): Promise<Accepting[]> {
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
      const member = await this.#member(conn, source, fingerprint);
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

  /**
   * Authenticates a peer: sends the greeting and verifies the peer's claim of membership. Returns the peer's node id and the secret
   * that it used; undefined if the claim is invalid or names a revoked node.
   */
  async #member(
    conn: Deno.Conn,
    source: Source,
    serverFingerprint: string,
  ): Promise<Claimant | undefined> {
    const { counters } = this.options.context;
    const nonce = crypto.getRandomValues(new Uint8Array(NONCE_BYTES));
    await writeAll(conn, encodeGreeting(nonce));
    let length: number | undefined;
    while (length === undefined || source.buffered < length) {
      const added = await source.fill();
      if (added === 0 && source.ended) {
        // A peer that only fetches the certificate sends nothing.
        if (source.buffered > 0) counters.hopsRefused++;
        return undefined;
      }
      length = claimLength(source.buffer.subarray(source.start, source.end));
      if (length === 0) break;
    }
    const claim = source.buffer.subarray(source.start, source.start + length!);
    const peer = await checkClaim(claim, { nonce, serverFingerprint }, this.#identity?.secrets ?? []);
    const member = peer && this.#identity?.revoked?.includes(peer.node) ? undefined : peer;
    source.start += length!;
    if (!member) counters.hopsRefused++;
    await writeAll(conn, Uint8Array.of(member ? CLAIM_ACCEPTED : CLAIM_REFUSED));
    return member;
  }
}

/** Serializes the properties that the listeners use. If the result changes, the listeners must be replaced. */
function describe({ bindHosts, port, certificate }: HopIdentity): string {
  return JSON.stringify([bindHosts, port, certificate]);
}
