import { HANDSHAKE_TIMEOUT_MS } from "./handshake/exchange.ts";

/** Limits for connections between nodes. */
export interface PeerLimits {
  /** Maximum number of unauthenticated connections. At the limit, one of them is evicted, see `UnauthenticatedConnections`. */
  pending: number;
  /** Timeout for a connection's first byte, in milliseconds. */
  firstByteMs: number;
  /** Timeout for TLS and mutual authentication, in milliseconds. */
  handshakeMs: number;
  /**
   * Timeout for the authentication of a joining node or of a bulk data stream, in milliseconds. After the
   * timeout, the connection is closed.
   */
  enrolMs: number;
  /** Maximum number of authenticated connections from all nodes; further ones are refused. */
  connections: number;
  /**
   * Maximum number of authenticated connections per node; at the limit the oldest is evicted. A node uses at most two, but
   * stale ones may remain after a network failure.
   */
  connectionsPerPeer: number;
  /** Maximum number of concurrent calls per connection; further ones are queued by the caller. */
  streamsPerConnection: number;
  /** Maximum size of a message, in bytes. A larger message fails with `resource_exhausted`. */
  messageBytes: number;
  /** Maximum size of all headers of a call, in bytes. */
  headerBytes: number;
  /** Maximum deadline that a caller may request, in milliseconds. */
  deadlineMs: number;
  /**
   * Idle timeout after which the server closes a connection without calls, in milliseconds. Longer than
   * `clientIdleMs`, so that the client closes the connection first.
   */
  serverIdleMs: number;
  /** Interval of the server's keepalive pings, in milliseconds. */
  serverPingMs: number;
  /**
   * Timeout for the response to a server's keepalive ping, in milliseconds. It is long, so that a caller that
   * is merely busy does not lose its calls and have to repeat them.
   */
  serverPingTimeoutMs: number;
  /** Timeout for the response to a client's keepalive ping, in milliseconds. */
  pingTimeoutMs: number;
  /** How long a stopping server waits for calls in flight to complete, in milliseconds. */
  drainMs: number;
  /**
   * Maximum number of open connections to other nodes, one per node. At the limit, the least recently used idle connection is
   * evicted.
   */
  openPeers: number;
  /** Idle timeout after which a client closes a connection without calls, in milliseconds. */
  clientIdleMs: number;
  /** Time without received data after which a client sends a keepalive ping, in milliseconds. */
  clientPingMs: number;
  /** Default deadline of a unary call, including the time to connect, in milliseconds. */
  callMs: number;
}

/** Default limits of connections between nodes. */
export const PEER_LIMITS: Readonly<PeerLimits> = {
  pending: 192,
  firstByteMs: 5_000,
  handshakeMs: HANDSHAKE_TIMEOUT_MS,
  enrolMs: 10_000,
  connections: 2_048,
  connectionsPerPeer: 4,
  streamsPerConnection: 256,
  messageBytes: 16 << 20,
  headerBytes: 16 << 10,
  deadlineMs: 24 * 3_600_000,
  serverIdleMs: 5 * 60_000,
  serverPingMs: 30_000,
  serverPingTimeoutMs: 30_000,
  pingTimeoutMs: 5_000,
  drainMs: 500,
  openPeers: 256,
  clientIdleMs: 2 * 60_000,
  clientPingMs: 10_000,
  callMs: 15_000,
};
