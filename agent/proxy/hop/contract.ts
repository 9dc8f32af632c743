/** Credentials with which a node authenticates to the proxies of other nodes. Plain data, because they are sent to every worker. */
export interface HopIdentity {
  /** This node's id, which its peers compare with their revoked nodes. At most 64 characters of printable ASCII. */
  node: string;
  /**
   * This node's certificate and key, PEM. Requirements for the certificate:
   *
   * - It is self-signed, version 3, and no CA (`CA:FALSE`, or no basic constraints).
   * - It has {@linkcode HOP_SERVER_NAME} as a DNS subject alternative name.
   * - Its validity period tolerates a clock skew of years. Peers check this period in addition to the pinned fingerprint.
   */
  certificate: { cert: string; key: string };
  /**
   * One `hopSecret` per active cluster key, the primary first. Outgoing connections use the first secret,
   * incoming ones may use any.
   */
  secrets: readonly string[];
  /** Ids of the revoked nodes. Connections with them are closed and refused. */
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
   * - `refused`: the node rejected this node's credentials.
   */
  reason: "not-here" | "unreachable" | "refused";
  /** Detail for the log. */
  detail: string;
}

/** Part of the `Proxy` interface for connections to the proxies of other nodes. */
export interface HopEnd {
  /**
   * Sets or replaces this node's identity for connections between nodes. Connections that were authenticated with a removed cluster
   * key are drained; if any node is revoked, they are closed after `shutdownGraceMs`. If the port cannot be opened, throws an Error
   * that names it, and the previous identity stays in use.
   */
  setHop(identity: HopIdentity): Promise<void>;
}
