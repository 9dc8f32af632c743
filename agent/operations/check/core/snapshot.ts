/**
 * The state of a cluster as one node sees it, from which the consequences of a node's loss are derived.
 *
 * @module
 */
import type { BackupDamage } from "../../../../proto/gen/hypercore/v1/backup_pb.ts";
import type { VmSpawnRequest, WorkloadState } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { NodeProbe } from "../../../../proto/gen/hypercore/v1/loss_pb.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { divergedFrom, endsWithTime } from "../../../../runtime/volumes/names.ts";
import type { Headcount } from "../../../cluster/core/rank.ts";
import { TAG } from "../../../cluster/core/tags.ts";
import { isReplaced } from "../../../storage/volumes/core/epochs.ts";
import type { MirrorCopy, Register, Voter } from "../../../storage/volumes/core/register.ts";
import { groupsOf } from "../../../spec/service_groups.ts";
import { allocatedMib, reservedMilliCpus } from "../../../spec/resources.ts";
import { mirrorsInSync } from "../../../storage/volumes/core/mirroring.ts";
import { type NodeReach, reachOf } from "../../../storage/volumes/core/node_reach.ts";
import type { Home } from "../../../storage/volumes/home_node_records.ts";
import type { Stamp } from "../../../../runtime/mirror/stamp.ts";
import type { PortAccess } from "../../../../proto/gen/hypercore/v1/port_access_pb.ts";
import type { Block } from "../../../../runtime/network/foreign_firewalls/blocks.ts";
import type { ProbeReport } from "../../connectivity/survey.ts";
import type { Condition } from "../../../cluster/core/liveness/conditions.ts";

export { someOf } from "../../../../runtime/lib/wording/repeats.ts";

/** The state of a cluster at one point in time. */
export interface Snapshot {
  /** Time of this snapshot of the cluster state, in milliseconds since the Unix epoch. */
  nowMs: number;
  headcount: Headcount;
  /** Members, and former members that something still refers to, by id. */
  nodes: ReadonlyMap<string, NodeInfo>;
  /** Workloads that have not ended, and replicas that no node reports. */
  workloads: readonly WorkloadInfo[];
  /** Named volumes that exist. */
  volumes: readonly VolumeInfo[];
  /** The volumes of global services, whose replicas never fail over, and so are not among `workloads`. */
  globalVolumes?: readonly VolumeInfo[];
  /** Volumes whose data `node lost` has discarded. Absent if there are none. */
  discarded?: readonly Pick<Register, "name" | "discardedAtMs">[];
  /** Status of the offsite backups; absent if no offsite target is set. */
  offsite?: { everyMs: number; completeAtMs?: number; problem: string; isLate: boolean };
  /**
   * Set if the nodes were not probed. Predictions of what a node's failure would cause then assume that all
   * nodes have the images, and use the same `--quorum` as the local node.
   */
  unprobed?: { needsNoMajority: boolean };
  /**
   * The volumes of the applications that are down, by application name. Only set if a recovery plan needs
   * them.
   */
  downApplications?: ReadonlyMap<string, readonly { id: string; name: string }[]>;
  /** Which ports are closed to public addresses. */
  portAccess?: readonly PortAccess[];
  /** The home node of each application, to which its services fail back. Absent if no application has one. */
  homes?: readonly (Pick<Home, "application" | "nodeId" | "isLost" | "groups"> & {
    project?: { folder: string };
  })[];
}

/** A node of a {@linkcode Snapshot}. */
export interface NodeInfo {
  id: string;
  name: string;
  isSelf?: boolean;
  /** The node's reachability. `left` means that its agent was stopped gracefully. */
  life: "live" | "unreachable" | "left" | "revoked";
  tags: Readonly<Record<string, string>>;
  version: string;
  isCordoned: boolean;
  /** The fault conditions that the node reports. Absent if nothing is heard from its agent. */
  conditions?: readonly Condition[];
  /**
   * The capabilities that the node announces through gossip, such as `runtime:vm/qemu`. Absent if unknown.
   */
  capabilities?: readonly string[];
  /**
   * Resources that are not allocated to workloads. Once the node has responded to a probe, the memory that is
   * actually in use is excluded too.
   */
  free: Resources;
  /**
   * The node's response to the health probe of `hypercore check`. Absent if the node was not asked or did not
   * respond.
   */
  probe?: Omit<NodeProbe, "$typeName" | "nowMs"> & {
    /**
     * Minimum amount by which the node's clock is ahead of the checking node's clock, in milliseconds.
     * Negative if it is behind.
     */
    clockOffsetMs: number;
  };
  /** Why the node did not respond to the probe. */
  probeFailure?: string;
  /** Results of the node's network probes. Absent if the node was not asked or did not respond. */
  packets?: ProbeReport;
  /** The required traffic that the node's firewall blocks. Absent if unknown. */
  blocks?: readonly Block[];
  /**
   * The version stamps that say how recent the node's copies of mirrored volumes are, by copy id. Absent if
   * the node was not asked or cannot tell.
   */
  stamps?: ReadonlyMap<string, Stamp | undefined>;
  /** Whether the node has responded that it cannot store a new volume copy. */
  refusesCopies?: boolean;
}

/** CPU and memory. */
export interface Resources {
  milliCpus: number;
  memoryMib: number;
}

/** A workload of a {@linkcode Snapshot}. */
export interface WorkloadInfo {
  /** The workload's display name, or else its id. */
  name: string;
  /** Id of the node that runs the workload. Absent for a replica that no node reports. */
  nodeId?: string;
  state: WorkloadState;
  /**
   * The request with which another node can start the workload. Unless `isComplete` is set, this is only the
   * truncated version that nodes publish to each other.
   */
  request: VmSpawnRequest;
  isComplete: boolean;
  /** Whether the workload runs with an earlier value of one of its secrets. */
  hasOutdatedSecret?: boolean;
  /** Memory that the workload uses, excluding the page cache, in MiB. Absent if its node did not respond. */
  usedMemoryMib?: number;
  /** Whether the workload's image was loaded from an archive, so that no registry has it. */
  hasLoadedImage: boolean;
  /**
   * Whether the workload's application has mirrored volumes. If so, several nodes keep the workload's
   * image instead of one.
   */
  isProtected?: boolean;
  /**
   * Whether the workload is a replica for which neither the service nor the application says how many copies
   * its volumes should have.
   */
  lacksCopies?: boolean;
  /**
   * The workload's own volumes, plus the volumes of the workloads on the same node that must move together
   * with it.
   */
  volumes: readonly VolumeInfo[];
  /**
   * Id of the node with the host directories that tie the workload to that node. Absent if the workload
   * mounts no such directories.
   */
  directoryNodeId?: string;
  /**
   * If all host directories that tie the workload to a node are managed directories of one application, the
   * name of that application.
   */
  directoryOwner?: string;
  /**
   * Id of the unreachable node from which the workload has failed over. Set only until the workload has
   * started.
   */
  formerNodeId?: string;
  /** Whether an older instance serves while this instance does not, as during a move. */
  hasPredecessor?: boolean;
  /**
   * The unfinished move that brought the workload to its node. Absent if there is none, or if that node was
   * not asked.
   */
  move?: ReceivedMove;
  /** Why nodes would not admit the workload, by node id. Includes only the nodes that were asked. */
  refusals?: Map<string, string>;
  /** Returns a function that tells why the placement policy refuses a node, or undefined if it does not. Expensive. */
  judge?: () => (nodeId: string) => string | undefined;
}

/**
 * A move with volumes in which the receiving node has complete copies, and is waiting for the sending node to
 * commit or abort.
 */
export interface ReceivedMove {
  /** Id of the workload. */
  id: string;
  /** Id of the sending node. */
  from: string;
  volumeIds: string[];
  /** Time at which the volumes were copied for the move, in milliseconds since the Unix epoch. */
  atMs: number;
}

/** A volume of a {@linkcode Snapshot}. */
export interface VolumeInfo {
  /**
   * The volume's register: the majority-agreed record of its primary and its copies. If a transaction is in
   * progress, this is the value after the transaction, so it may not be committed yet.
   */
  register: Register;
  /**
   * The nodes that store the volume's backups. `timesMs` has the backup times in milliseconds since the Unix
   * epoch, and is absent if the node did not respond.
   */
  places: readonly { nodeId: string; timesMs?: readonly number[]; damage?: BackupDamage }[];
  /**
   * Time of the volume's data in the newest offsite backup, in milliseconds since the Unix epoch. Absent if
   * there is none.
   */
  offsiteAtMs?: number;
}

/**
 * Returns the times of a volume's backups that would remain if the nodes in `without` were lost. Omits
 * backups of data that a restore has replaced.
 */
export function backupTimes({ register, places }: VolumeInfo, without: ReadonlySet<string>): number[] {
  return places.flatMap(({ nodeId, timesMs = [] }) => without.has(nodeId) ? [] : timesMs)
    .filter((atMs) => !isReplaced(register, atMs));
}

/** Returns whether a volume's name marks it as old data that a restore has set aside. */
export function isReplacedData({ register: { name } }: VolumeInfo): boolean {
  return endsWithTime(name) && divergedFrom(name) === undefined;
}

/** Returns the mirrors of a volume that could take over now. */
export function liveMirrors({ nodes }: Pick<Snapshot, "nodes">, register: Register): MirrorCopy[] {
  return mirrorsInSync(register).filter(({ nodeId }) => nodes.get(nodeId)?.life === "live");
}

/** Returns the reachability of the nodes, which is needed to judge the state of their volume copies. */
export function reachIn({ nodes }: Pick<Snapshot, "nodes">): NodeReach {
  return reachOf(
    Array.from(nodes.values(), ({ id, life, isSelf, tags }) => ({ id, life, isSelf, header: { tags } })),
  );
}

/**
 * Returns whether one of a volume's voters can still vote. Its node must be live, and must still have the
 * same voter id, which changes if the node loses its stored votes.
 */
export function isLiveVoter({ nodes }: Pick<Snapshot, "nodes">, { id, nodeId }: Voter): boolean {
  const node = nodes.get(nodeId);
  return node?.life === "live" && node.tags[TAG.voter] === id;
}

/**
 * Returns the resources that these workloads occupy on a node: their reservations, or their actual memory use
 * if that is higher.
 */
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
  return replica
    ? commandLine`hypercore backup ${replica.application}`
    : commandLine`hypercore volume backup ${volume}`;
}

/** Formats a duration, rounded up: `45s`, `15m`, `26h`, `9d`. */
export function durationText(ms: number): string {
  const seconds = Math.ceil(ms / 1000);
  if (seconds < 120) return `${seconds}s`;
  if (seconds < 3 * 3600 && seconds % 3600 !== 0) return `${Math.ceil(seconds / 60)}m`;
  return seconds < 3 * 86_400 ? `${Math.ceil(seconds / 3600)}h` : `${Math.ceil(seconds / 86_400)}d`;
}

export function liveNodes({ nodes }: Snapshot): NodeInfo[] {
  return [...nodes.values()].filter(({ life }) => life === "live");
}
