/** Next step of a handshake. If `send` is present, that message is sent first. */
export type HandshakeStep =
  | { kind: "read"; send?: Uint8Array }
  /** The other node has proved that it is the member `peerId`. */
  | { kind: "done"; send?: Uint8Array; peerId: string }
  /** The connection must be closed. `by` is the side that refused it. */
  | { kind: "failed"; send?: Uint8Array; reason: string; by: "us" | "peer" };

/** This node's side of a connection between proxies. `fingerprint` is the SHA-256 of the server's certificate, hexadecimal. */
export type HandshakeSide =
  | { role: "client"; fingerprint: string; peerId: string }
  | { role: "server"; fingerprint: string };

/** One side of a handshake. The first call has no message; each further one has the next message of the other node. */
export type Handshake = (message?: Uint8Array) => Promise<HandshakeStep>;

/** Begins a handshake in which two nodes prove their membership. It runs in the main thread, so that workers need no keys for it. */
export type HopProver = (side: HandshakeSide) => Handshake;

/** What a node needs for connections with the proxies of other nodes. */
export interface HopIdentity extends HopSettings {
  prover: HopProver;
}

/** The part of {@linkcode HopIdentity} that is sent to every worker. */
export interface HopSettings {
  /**
   * This node's certificate and key, PEM. Requirements for the certificate:
   *
   * - It is self-signed, version 3, and no CA (`CA:FALSE`, or no basic constraints).
   * - It has {@linkcode HOP_SERVER_NAME} as a DNS subject alternative name.
   * - Its validity period tolerates a clock skew of years. Peers check this period in addition to the pinned fingerprint.
   */
  certificate: { cert: string; key: string };
  /**
   * Identifies the gossip keys in a cluster without enrolment, where they alone make a node a member. If it changes, the connections
   * from other nodes are drained, so that these prove their membership again.
   */
  keysId?: string;
  /** Ids of the nodes that are no longer members. Connections with them are closed. */
  revoked?: readonly string[];
  /** Address that this node has just lost. Its outgoing connections from there are closed, instead of waiting for their timeout. */
  lostAddress?: string;
  /** Listen addresses for connections from other nodes; `::` includes IPv4. */
  bindHosts: readonly string[];
  /** Listen port for connections from other nodes (hop port). It may differ per node, so it is announced to the members. */
  port: number;
}

/**
 * Upstream for a workload on another node: the proxy of that node, which forwards to local containers only. A
 * request therefore takes at most one hop.
 */
export interface PeerUpstream {
  kind: "peer";
  /** Id of the node that runs the workload. */
  node: string;
  /** Address of the node. */
  hostname: string;
  /** Hop port of the node. */
  port: number;
  /** SHA-256 of the node's certificate: hexadecimal, or base64url as in member tags. */
  fingerprint: string;
}

/** Report of a stale route: the workload could not be reached through the node in the route. */
export interface StaleRoute {
  id: string;
  hostPort: number;
  /** The node that the request was sent to. */
  node: string;
  /**
   * Cause of the failure:
   *
   * - `not-here`: the node does not run the workload.
   * - `unreachable`: the node cannot be reached, or cannot reach the workload.
   * - `refused`: the node does not take this one for a member.
   */
  reason: "not-here" | "unreachable" | "refused";
  /** Detail for the log. */
  detail: string;
}

/** Part of the `Proxy` interface for connections to the proxies of other nodes. */
export interface HopEnd {
  /**
   * Sets or replaces this node's identity for connections between nodes. If the port cannot be opened, throws an Error that
   * names it, and the previous identity stays in use.
   */
  setHop(identity: HopIdentity): Promise<void>;
}
