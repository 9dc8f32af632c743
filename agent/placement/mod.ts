import type { NodeBackups } from "../backups/mod.ts";
import { ClusterMoves } from "../moves/cluster_moves.ts";
import { Mover } from "../moves/mover.ts";
import { TransferCalls, VolumeReceiver } from "../moves/volume_receiver.ts";
import type { SharedParts } from "../node/cluster_parts.ts";
import { PolicyNodes } from "../placement/cluster_policies.ts";
import type { RecordSync } from "../records/record_sync.ts";
import { ClusterPolicies } from "./cluster_policies.ts";
import { FolderRecords } from "./folder_records.ts";
import { LocalNode } from "./local_node.ts";
import { Locks } from "./locks.ts";
import { Placer } from "./placer.ts";
import { RequestFinder } from "./request_finder.ts";
import { Spreading } from "./spreading.ts";
import { Uniqueness } from "./uniqueness.ts";
import { VolumeNodes } from "./volume_nodes.ts";

/** Components that select nodes for workloads, start the workloads there, and move them. */
export interface ClusterPlacement {
  local: LocalNode;
  locks: Locks;
  uniqueness: Uniqueness;
  policies: ClusterPolicies;
  folders: FolderRecords;
  placer: Placer;
  mover: Mover;
  moves: ClusterMoves;
  transfers: TransferCalls;
}

/** Creates the components for the placement of workloads. */
export function clusterPlacement(
  parts: SharedParts,
  { backups: { lostVolumes, custody }, recordSync }: { backups: NodeBackups; recordSync: RecordSync },
): ClusterPlacement {
  const local = new LocalNode({ ...parts, lostVolumes, receiver: new VolumeReceiver({ ...parts, custody }) });
  const locks = new Locks(parts);
  const policies = new ClusterPolicies({
    ...parts,
    gate: parts.policyGate,
    nodes: new PolicyNodes(parts),
    requests: new RequestFinder(parts),
  });
  const uniqueness = new Uniqueness({ ...parts, locks });
  const volumes = new VolumeNodes(parts);
  const { nodeId, records, apps, core, schedules } = parts;
  const folders = new FolderRecords({
    nodeId,
    records,
    recordSync,
    locks,
    exists: (owner) =>
      owner !== "" && (apps.names.has(owner) || (core.named(owner) ?? schedules.find(owner)) !== undefined),
  });
  const spreading = new Spreading(parts);
  const placer = new Placer({ ...parts, local, spreading, policies, uniqueness, volumes, folders });
  const moves = new ClusterMoves({ ...parts, local, locks, placer });
  const mover = new Mover(moves);
  const transfers = new TransferCalls(parts);
  return { local, locks, uniqueness, policies, folders, placer, mover, moves, transfers };
}
