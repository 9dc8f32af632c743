import type { VmSpawnRequest, WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";

/** A workload that can fail over, as its node has stored it. */
export interface StoredCopy {
  /** The workload as its node would publish it: without secrets. Its generation may be outdated. */
  state: WorkloadState;
  /** The complete spawn request. */
  request: VmSpawnRequest;
}

/** What a node has stored about its workloads. */
export interface StoredNode {
  name: string;
  /** Whether its agent was stopped gracefully and may return. Such a node has not failed, and its containers may still run. */
  hasLeft: boolean;
  /** At least one copy, by workload id. A copy is the same object until it changes. */
  copies: ReadonlyMap<string, StoredCopy>;
}

/** The records on which failover depends. They are on the disks of all members. Implemented in `../request_records.ts`. */
export interface StoredRequests {
  /** Returns the ids of all nodes that have stored requests, and possibly of some that no longer have any. */
  nodeIds(): Iterable<string>;
  /** Returns undefined if the node has stored no requests. */
  ofNode(nodeId: string): StoredNode | undefined;
  /** Returns the template of a replica in the desired or the serving revision of its application; undefined if it is in neither. */
  templateOf(application: string, id: string): VmSpawnRequest | undefined;
  /** Reports whether a workload's volumes have backups. Its state tells that only some seconds after each start. */
  hasBackups(state: WorkloadState): boolean;
  /** Returns the ids of all members that were not revoked, whether or not they take part in gossip. */
  memberIds(): Iterable<string>;
}

/** {@linkcode StoredRequests} of a node without records. */
export const NO_REQUESTS: StoredRequests = {
  nodeIds: () => [],
  ofNode: () => undefined,
  templateOf: () => undefined,
  hasBackups: () => false,
  memberIds: () => [],
};
