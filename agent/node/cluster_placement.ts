import { Locks } from "../placement/locks.ts";
import { ClusterPolicies, PolicyNodes } from "../placement/cluster_policies.ts";
import { FolderRecords } from "../placement/folder_records.ts";
import { LocalNode } from "../placement/local_node.ts";
import { Mover } from "../moves/mover.ts";
import { ClusterMoves } from "../moves/cluster_moves.ts";
import { Placer } from "../placement/placer.ts";
import { RequestFinder } from "../placement/request_finder.ts";
import { Spreading } from "../placement/spreading.ts";
import { Uniqueness } from "../placement/uniqueness.ts";
import { TransferCalls, VolumeReceiver } from "../moves/volume_receiver.ts";
import { VolumeNodes } from "../placement/volume_nodes.ts";
import type { RecordSync } from "../records/record_sync.ts";
import type { NodeBackups } from "./cluster_backups.ts";
import type { SharedParts } from "./cluster_parts.ts";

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
