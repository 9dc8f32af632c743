/**
 * The state of a cluster as one node sees it, from which the consequences of a node's loss are derived.
 *
 * @module
 */
import type { BackupDamage } from "../../../../proto/gen/hypercore/v1/backup_pb.ts";
import type { VmSpawnRequest, WorkloadState } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { NodeProbe } from "../../../../proto/gen/hypercore/v1/loss_pb.ts";
import { divergedFrom, endsWithTime } from "../../../../runtime/volumes/names.ts";
import type { Headcount } from "../../../cluster/state/core/rank.ts";
import { TAG } from "../../../cluster/state/core/tags.ts";
import { isReplaced } from "../../../storage/volumes/core/epochs.ts";
import type { MirrorCopy, Register, Voter } from "../../../storage/volumes/core/register.ts";
import { groupsOf } from "../../../spec/service_groups.ts";
import { allocatedMib, reservedMilliCpus } from "../../../spec/resources.ts";
import { mirrorsInSync } from "../../../storage/volumes/core/mirroring.ts";
import { type NodeReach, reachOf } from "../../../storage/volumes/core/node_reach.ts";
import type { Home } from "../../../storage/volumes/home_node_records.ts";
import type { Stamp } from "../../../../runtime/mirror/stamp.ts";
import type { Block } from "../../../../runtime/network/firewall/blocks.ts";
import type { ProbeReport } from "../../connectivity/survey.ts";
import type { Condition } from "../../../cluster/state/core/liveness/conditions.ts";

export { someOf } from "../../../../runtime/lib/wording/repeats.ts";

/** A cluster at one moment. */
export interface Snapshot {
  /** Milliseconds since the epoch. */
  nowMs: number;
  headcount: Headcount;
  /** Members, and former members that something still refers to, by id. */
  nodes: ReadonlyMap<string, NodeInfo>;
  /** Workloads that have not ended, and replicas that no node reports. */
  workloads: readonly WorkloadInfo[];
  /** Named volumes that exist. */
  volumes: readonly VolumeInfo[];
  /** Volumes that `node lost` has removed with their data; none if absent. */
  discarded?: readonly Pick<Register, "name" | "discardedAtMs">[];
  /** The backups outside the cluster; absent if no target is set. */
  offsite?: { everyMs: number; completeAtMs?: number; problem: string; isLate: boolean };
  /** Set if a forecast must do without probes. It then assumes that the nodes have the images, and this node's `--quorum`. */
  unprobed?: { needsNoMajority: boolean };
  /** The volumes of the applications that are down, by application; absent unless a plan needs them. */
  downApplications?: ReadonlyMap<string, readonly { id: string; name: string }[]>;
  /** The homes of applications; none if absent. */
  homes?: readonly (Pick<Home, "application" | "nodeId" | "isLost" | "groups"> & {
    project?: { folder: string };
  })[];
}

/** A node of a {@linkcode Snapshot}. */
export interface NodeInfo {
  id: string;
  name: string;
  isSelf?: boolean;
  /** `left` if its agent was stopped gracefully. */
  life: "live" | "unreachable" | "left" | "revoked";
  tags: Readonly<Record<string, string>>;
  version: string;
  isCordoned: boolean;
  /** What it reports that it cannot do; absent if its agent is not heard. */
  conditions?: readonly Condition[];
  /** What its beacon announces, such as `runtime:vm/qemu`; absent if that is unknown. */
  capabilities?: readonly string[];
  /** What is not allocated to workloads. Once it has answered, also without the memory that is in use. */
  free: Resources;
  /** Its answer; absent if it was not asked, or has not answered. */
  probe?: Omit<NodeProbe, "$typeName" | "nowMs"> & {
    /** The least by which its clock is ahead of the asking node's, or behind it if negative, milliseconds. */
    clockOffsetMs: number;
  };
  /** Why it has not answered. */
  probeFailure?: string;
  /** Results of its probes of the network; absent if it was not asked, or has not answered. */
  packets?: ProbeReport;
  /** What its firewall drops; absent if that is unknown. */
  blocks?: readonly Block[];
  /** Stamps of its copies of mirrored volumes, by the id of the copy; absent if it was not asked, or cannot tell. */
  stamps?: ReadonlyMap<string, Stamp | undefined>;
  /** Whether it has answered that it cannot store a new copy. */
  refusesCopies?: boolean;
}

/** CPU and memory. */
export interface Resources {
  milliCpus: number;
  memoryMib: number;
}

/** A workload of a {@linkcode Snapshot}. */
export interface WorkloadInfo {
  /** Its name in lists, or else its id. */
  name: string;
  /** Absent for a replica that no node reports. */
  nodeId?: string;
  state: WorkloadState;
  /** The request with which another node can start it; only the published one unless `isComplete`. */
  request: VmSpawnRequest;
  isComplete: boolean;
  /** Measured without cached files; absent if its node has not answered. */
  usedMemoryMib?: number;
  /** Whether its image was loaded from an archive, so that no registry has it. */
  hasLoadedImage: boolean;
  /** Whether its application has copies, so that other nodes should keep its image. */
  isProtected?: boolean;
  /** Whether it is a replica for which neither its service nor its application sets a number of copies. */
  lacksCopies?: boolean;
  /** Its own, and the others of its group on the same node. */
  volumes: readonly VolumeInfo[];
  /** Id of the node with its pinned folders; absent if it has none. */
  directoryNodeId?: string;
  /** The application that has covered all its pinned folders. */
  directoryOwner?: string;
  /** Id of the unreachable node from which it has failed over; only until it has started. */
  formerNodeId?: string;
  /** The undecided move that has brought it to its node; absent if there is none, or that node was not asked. */
  move?: ReceivedMove;
  /** Why nodes would not admit it, by their id; only of those that were asked. */
  refusals?: Map<string, string>;
  /** Returns a function that tells why the placement policy refuses a node, or undefined if it does not. Expensive. */
  judge?: () => (nodeId: string) => string | undefined;
}

/** A move with volumes whose receiver has complete copies, and waits for the decision of the sender. */
export interface ReceivedMove {
  /** Id of the workload. */
  id: string;
  /** Id of the sender. */
  from: string;
  volumeIds: string[];
  /** Time of the copies, milliseconds since the epoch. */
  atMs: number;
}

/** A volume of a {@linkcode Snapshot}. */
export interface VolumeInfo {
  /** As it will be after a joint step in progress, so not always a chosen value. */
  register: Register;
  /** The nodes that store its backups, with their times in milliseconds since the epoch; absent for a node that has not answered. */
  places: readonly { nodeId: string; timesMs?: readonly number[]; damage?: BackupDamage }[];
  /** Time of its data in the newest offsite backup, milliseconds since the epoch; absent if there is none. */
  offsiteAtMs?: number;
}

/** Returns the times of the backups of a volume that can be reached without these nodes. Omits those of data that a restore has replaced. */
export function backupTimes({ register, places }: VolumeInfo, without: ReadonlySet<string>): number[] {
  return places.flatMap(({ nodeId, timesMs = [] }) => without.has(nodeId) ? [] : timesMs)
    .filter((atMs) => !isReplaced(register, atMs));
}

/** Reports whether a volume has the name under which a restore sets the replaced data aside. */
export function isReplacedData({ register: { name } }: VolumeInfo): boolean {
  return endsWithTime(name) && divergedFrom(name) === undefined;
}

/** Returns the mirrors of a volume that could take over now. */
export function liveMirrors({ nodes }: Pick<Snapshot, "nodes">, register: Register): MirrorCopy[] {
  return mirrorsInSync(register).filter(({ nodeId }) => nodes.get(nodeId)?.life === "live");
}

/** Returns the reach of the nodes, by which the states of their copies are judged. */
export function reachIn({ nodes }: Pick<Snapshot, "nodes">): NodeReach {
  return reachOf(
    Array.from(nodes.values(), ({ id, life, isSelf, tags }) => ({ id, life, isSelf, header: { tags } })),
  );
}

/** Reports whether a voter answers. */
export function isLiveVoter({ nodes }: Pick<Snapshot, "nodes">, { id, nodeId }: Voter): boolean {
  const node = nodes.get(nodeId);
  return node?.life === "live" && node.tags[TAG.voter] === id;
}

/** Returns what these workloads take of a node: their reservations, or the memory that they use if that is more. */
export function resourcesOf(
  workloads: readonly Pick<WorkloadInfo, "request" | "usedMemoryMib">[],
): Resources {
  const sum = { milliCpus: 0, memoryMib: 0 };
  for (const { request, usedMemoryMib = 0 } of workloads) {
    sum.milliCpus += reservedMilliCpus(request);
    sum.memoryMib += Math.max(allocatedMib(request), usedMemoryMib);
  }
  return sum;
}

/** Partitions workloads into the groups that must run on one node, because they share volumes. */
export function groupsAmong(workloads: readonly WorkloadInfo[]): WorkloadInfo[][] {
  return [
    ...workloads.filter(({ volumes }) => volumes.length === 0).map((workload) => [workload]),
    ...groupsOf(workloads, ({ volumes }) => volumes.map(({ register }) => register.id)).map(({ members }) =>
      members
    ),
  ];
}

/** Returns the name of a node, or its id if the snapshot lacks it. */
export function nodeName({ nodes }: Pick<Snapshot, "nodes">, id: string): string {
  return nodes.get(id)?.name ?? id;
}

/** Returns the command that backs up a workload's volume. `restore` of an application needs a backup of all its volumes. */
export function backupCommand({ replica }: Pick<WorkloadInfo["request"], "replica">, volume: string): string {
  return replica ? `hypercore backup ${replica.application}` : `hypercore volume backup ${volume}`;
}

/** Formats a duration, rounded up: `45s`, `15m`, `26h`, `9d`. */
export function durationText(ms: number): string {
  const seconds = Math.ceil(ms / 1000);
  if (seconds < 120) return `${seconds}s`;
  if (seconds < 3 * 3600 && seconds % 3600 !== 0) return `${Math.ceil(seconds / 60)}m`;
  return seconds < 3 * 86_400 ? `${Math.ceil(seconds / 3600)}h` : `${Math.ceil(seconds / 86_400)}d`;
}
