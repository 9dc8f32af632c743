import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { CreateOptions } from "../../runtime/engine.ts";
import type { OnBehalf } from "../peer/on_behalf.ts";
import type { Lock, LockConflict } from "../placement/locks.ts";

/** A workload that is being moved, with the properties that its new copy needs. */
export interface Movable {
  id: string;
  nodeId: string;
  nodeName: string;
  generation: number;
  createdAtMs: number;
  restarts: number;
  /** Same for all workloads of a group; see `groupKey`. */
  groupKey: string;
}

/** A workload of a group that is being moved. */
export interface Member extends Movable {
  /** Name for messages. */
  name: string;
  /** Ids of the members that must be healthy before it starts. */
  awaitedIds: readonly string[];
}

/** The operations on the cluster of which moves consist. */
export interface MoveOperations {
  /**
   * Locks a workload with its group, to prevent concurrent moves. `holder` describes this move; other callers receive it with their refusal.
   */
  lock(groupKey: string, holder: string): Promise<Lock | LockConflict>;
  /** Returns a workload by id or name. Throws if it does not exist or cannot be moved. */
  find(idOrName: string): Movable;
  /**
   * Returns the workloads of a workload's group on its node, dependencies first; none if it has no group. Throws if one of
   * them cannot be moved.
   */
  members(workload: Movable, request: VmSpawnRequest): Member[];
  /**
   * Returns a node by name or id. `refusal` is the reason why the node accepts no workloads, if any. Throws `not-found` if the node
   * is unknown.
   */
  node(node: string): { id: string; name: string; refusal?: string };
  /** Reports whether a workload was stopped permanently. */
  isStopped(id: string): boolean;
  /** Returns the generation of a workload's copy on its node; undefined if that copy has ended or is being stopped. */
  generation(workload: Pick<Movable, "id" | "nodeId">): number | undefined;
  /** Returns the workloads of a node. */
  on(nodeId: string): Movable[];
  /** Returns the complete spawn request of a workload, including secrets. */
  request(workload: Movable, options: MoveOptions): Promise<VmSpawnRequest>;
  /**
   * Transfers the volumes of a workload to another node, and starts a new copy there. `onTry` receives the name of each node that
   * is tried.
   */
  place(request: VmSpawnRequest, options: PlaceMoved): Promise<Target>;
  /** Moves a workload with its volumes back to `workload.nodeId`, even if that node is cordoned. */
  putBack(
    request: VmSpawnRequest,
    options: MoveOptions & { workload: Movable; companions?: readonly Moved[] },
  ): Promise<void>;
  /** Starts a workload on the node to which its volumes have moved with its group, unless it runs there already. */
  follow(companion: Moved, options: MoveOptions & { nodeId: string }): Promise<void>;
  /**
   * Waits until the new copies of a group's workloads are healthy or, without a health check, have run for `minUptimeMs`. Returns the
   * reason if one does not. A few restarts are tolerated, because a workload may start before another one that it needs.
   */
  groupHealthFailure(members: readonly Member[], options: WatchOptions): Promise<string | undefined>;
  /** Waits until a new copy receives requests. Returns the reason if it is unhealthy or ends before, otherwise undefined. */
  healthFailure(id: string, options: WatchOptions): Promise<string | undefined>;
  /**
   * Watches a new copy for `minUptimeMs`, unless it has a health check. Returns the reason if its process ends in this time,
   * otherwise undefined.
   */
  crash(workload: Movable, options: WatchOptions): Promise<string | undefined>;
  /**
   * Stops a node's copy of a workload if the copy's generation is lower than `generation`. Returns whether the workload itself was
   * stopped permanently in the meantime.
   */
  evict(
    workload: Pick<Movable, "id" | "nodeId">,
    options: MoveOptions & { generation: number },
  ): Promise<boolean>;
  cordon(node: string, cordoned: boolean, options: OnBehalf): Promise<void>;
}

/** A member of a group, with its complete request. */
export interface Moved extends Member {
  request: VmSpawnRequest;
}

/** The node on which a move has started a new copy. */
export interface Target {
  id: string;
  name: string;
  /** Whether the node has taken over the workload's volumes. The old copy has then stopped for good. */
  tookVolumes: boolean;
}

/** Options of a move. */
export interface MoveOptions extends OnBehalf {
  signal: AbortSignal;
  /** Time that a workload without a health check must run on the new node, milliseconds; `MIN_UPTIME_MS` by default. */
  minUptimeMs?: number;
  /** Called if the move is canceled while its new copy is not healthy yet. Reports whether that copy stays; by default it does not. */
  keepsNewCopy?: () => boolean;
}

/** Options for watching the new copy on the node `nodeId`. */
export interface WatchOptions {
  nodeId: string;
  minUptimeMs: number;
  signal: AbortSignal;
}

/** Options of {@linkcode MoveOperations.place}. */
export interface PlaceMoved extends MoveOptions {
  workload: Movable;
  /** The other workloads of its group. The node must have room for them, and takes their volumes too. */
  companions?: readonly Moved[];
  /** Id of the target node; undefined if any node is allowed. */
  to: string | undefined;
  onTry: (nodeName: string) => void;
  onPull?: CreateOptions["onPull"];
}
