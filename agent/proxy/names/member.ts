/** A workload that belongs to at least one private network. The object is plain JSON. */
export interface NetworkMember {
  id: string;
  networks: readonly string[];
  /** Lower-case host names that the workload shares with the other replicas of the same service. */
  names: readonly string[];
  /**
   * Default host name of a replica, which stays the same when the replica is replaced. It resolves like the
   * workload id, and has the same format.
   */
  hostname?: string;
  /** Name of the replica's application. Empty for standalone workloads, as are `service` and `revision`. */
  application: string;
  service: string;
  /** Key of the revision that started the replica. The key begins with the revision number. */
  revision: string;
  /**
   * Key that stays the same when the workload is replaced.
   * - For a replica, it is `APPLICATION/SERVICE`.
   * - For a standalone workload, it is `NAME/NAME`, which stays valid if an update turns the workload into an
   *   application.
   * - For a workload without a name, it is the id.
   */
  owner: string;
  /** Number of the replica within the service, starting at 1. */
  slot: number;
  /**
   * The replica's role in the rollout:
   *
   * - `selected`: gets new connections.
   * - `standby`: is not selected for new connections.
   * - `removed`: the service was removed.
   * - `withheld`: is being migrated from Docker, and gets connections only from other replicas with this
   *   role. Otherwise a reverse proxy in the same network would forward clients to it, whose writes are lost
   *   if the migration is rolled back.
   */
  role: "selected" | "standby" | "removed" | "withheld";
  /** When the workload was created, in milliseconds since the epoch. */
  createdAtMs: number;
  /**
   * The workload's instances on the nodes. There can be several after a partition; the one that would survive
   * (highest rank) comes first. The field is stored as `copies` for the next agent process, so it must not be
   * renamed.
   */
  copies: readonly MemberInstance[];
  /**
   * Set while the workload's service is serving or temporarily unavailable, so that connections may wait for
   * it. The workload stays listed even if it has no instances (`copies`) during a restart or move.
   */
  isAwaited?: boolean;
}

/**
 * One copy of a workload that belongs to a private network ({@linkcode NetworkMember}), as it runs on a
 * particular node.
 */
export interface MemberInstance {
  nodeId: string;
  /** IP address of the container, as the node has published it and not validated. Empty if there is none. */
  address: string;
  /**
   * Status of the instance. It is `ready` if it is sleeping, or if it is running and passes the health check.
   */
  status: "ready" | "running" | "down" | "stopping";
  /** Whether the agent on the instance's node is reachable. Containers keep running without an agent. */
  isLive: boolean;
}
