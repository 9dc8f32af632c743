/** A workload that belongs to at least one private network. It is plain JSON. */
export interface NetworkMember {
  id: string;
  networks: readonly string[];
  /** Host names that it shares with the other replicas of its service, in lower case. */
  names: readonly string[];
  /** Default host name of a replica, which its successors have too. It resolves like the id, and has the same form. */
  hostname?: string;
  /** Application of a replica; empty for other workloads, like `service` and `revision`. */
  application: string;
  service: string;
  /** Key of the revision that started it, which begins with its number. */
  revision: string;
  /**
   * What it has in common with its successors: `APPLICATION/SERVICE`. For other workloads `NAME/NAME`, which stays if an update makes an
   * application of them, or the id if they have no name.
   */
  owner: string;
  /** Number of the replica within its service, from 1. */
  slot: number;
  /**
   * Whether the rollout has selected it for new connections, has not, or has removed its service. One that is `withheld` gets only those
   * of others that are moving in, because a proxy would bring clients whose writes an undone move loses.
   */
  role: "selected" | "standby" | "removed" | "withheld";
  /** Milliseconds since the epoch. */
  createdAtMs: number;
  /** Highest rank first. Stored as `copies` for the next agent, so the name must stay. */
  copies: readonly MemberInstance[];
  /** Set while its owner serves or is switching. A member that has vanished during a switch has no `copies`. */
  isAwaited?: boolean;
}

/** A node's instance of a {@linkcode NetworkMember}. */
export interface MemberInstance {
  nodeId: string;
  /** Address of the container as the node has published it, not validated; empty if there is none. */
  address: string;
  /** An instance is ready if it sleeps, or runs and passes its health check. */
  status: "ready" | "running" | "down" | "stopping";
  /** Whether the node's agent is reachable. Containers keep running without it. */
  isLive: boolean;
}
