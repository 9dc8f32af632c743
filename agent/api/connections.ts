import type net from "node:net";
import { endpointsOf } from "../../runtime/lib/text.ts";
import { FairPool, type PoolSlot } from "../proxy/io/fair_pool.ts";
import { UnauthenticatedConnections } from "../../gossip/mod.ts";

/**
 * Fraction of the connection limit that is reserved for new connections, which have not presented a token
 * yet.
 */
const OPENING_FRACTION = 1 / 8;

export interface ConnectionsOptions {
  /** Maximum number of open connections. */
  max: number;
  /** Called for each connection to the API that is closed because too many connections are open. */
  onRefused?: () => void;
}

interface Connection {
  socket: net.Socket;
  /**
   * Stops counting the connection as unauthenticated. Call this once the client has presented a valid token.
   */
  opened(): void;
  evict(): void;
  /**
   * The connection's slot in the pool of authorized connections. Absent until the connection is authorized
   * and gets a slot.
   */
  slot?: PoolSlot;
}

/**
 * Tracks the open connections of an API port, and limits their number.
 *
 * At the limit, a new connection evicts an unauthenticated connection, chosen by {@linkcode
 * UnauthenticatedConnections}. The slots for authorized connections are divided fairly among client addresses
 * and tokens. An authorized connection that gets no slot is still served, but can be evicted as if it were
 * unauthenticated.
 */
export class Connections {
  readonly #options: ConnectionsOptions;
  readonly #openings: UnauthenticatedConnections;
  readonly #authorized: FairPool;
  /** Open connections, by the key that {@linkcode endpointsOf} returns. */
  readonly #open = new Map<string, Connection>();

  constructor(options: ConnectionsOptions) {
    this.#options = options;
    this.#openings = new UnauthenticatedConnections(options.max);
    this.#authorized = new FairPool(Math.ceil(options.max * (1 - OPENING_FRACTION)));
  }

  /** Adds a TCP connection. At the limit, evicts an unauthenticated connection or, if there is none, closes the new one. */
  add(socket: net.Socket): void {
    const { max, onRefused } = this.#options;
    const refuse = () => {
      onRefused?.();
      socket.destroy();
    };
    if (this.#open.size >= max && !this.#openings.evict()) return refuse();
    const endpoints = endpointsOf(socket);
    // An existing connection with the same endpoints is already closed, but its close event is still pending.
    this.#open.get(endpoints)?.socket.destroy();
    const gone = () => {
      connection.opened();
      connection.slot?.release();
      if (this.#open.get(endpoints) === connection) this.#open.delete(endpoints);
    };
    const evict = () => {
      // Free the evicted connection's slot now, without waiting for its close event.
      gone();
      refuse();
    };
    const connection: Connection = {
      socket,
      evict,
      opened: this.#openings.add(socket.remoteAddress ?? "", evict),
    };
    this.#open.set(endpoints, connection);
    socket.once("close", gone);
  }

  /**
   * Marks a connection as authorized by the token `name`. `socket` can be the TCP socket itself, or the TLS or HTTP/2 session socket
   * on top of it.
   */
  accepted(socket: net.Socket, name = ""): void {
    const connection = this.#open.get(endpointsOf(socket));
    if (connection === undefined) return;
    connection.slot ??= this.#authorized.take({
      client: connection.socket.remoteAddress ?? "",
      workload: name,
    }, connection);
    if (connection.slot !== undefined) connection.opened();
  }

  /** Closes all connections, or only those that the filter `which` accepts. */
  close(which: (socket: net.Socket) => boolean = () => true): void {
    for (const { socket } of this.#open.values()) if (which(socket)) socket.destroy();
  }
}
