import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { volumeText } from "../../../../runtime/lib/wording/repeats.ts";
import { isAnonymous } from "../../../../runtime/volumes/generated_names.ts";
import { isServing } from "../../../cluster/core/instances.ts";
import { isMajority } from "../../../cluster/core/rank.ts";
import { TAG } from "../../../cluster/core/tags.ts";
import { exclusionOf } from "../../../cluster/state/constraints.ts";
import { ReplicaLimits } from "../../../scheduling/placement/core/replica_limits.ts";
import { isVm, needsKvm, providerOf } from "../../../spec/vm.ts";
import { majorityOf, type Register } from "../../../storage/volumes/core/register.ts";
import { DEFAULT_BACKUPS } from "../../../spec/backup_plan.ts";
import {
  maxReplicasPerNode,
  namedNode,
  pinnedHome,
  probedPath,
  unpinnedPaths,
  writtenDirectories,
} from "../../../spec/directories.ts";
import {
  copiesOf,
  isInSyncOn,
  isMirrored,
  minCopiesOf,
  mirrorsInSync,
} from "../../../storage/volumes/core/mirroring.ts";
import { type Absence, decideFailover, type FailoverDecision } from "../../../spec/failover.ts";
import { requestedVolumes } from "../../../spec/mounts.ts";
import { SUSPENDED } from "../../../spec/state_reasons.ts";
import { staysUntilExpiry } from "../../../spec/ttl.ts";
import { canHaveCopy } from "./lost_copies.ts";
import {
  backupCommand,
  backupTimes,
  groupsAmong,
  isLiveVoter,
  liveMirrors,
  type NodeInfo,
  type Resources,
  resourcesOf,
  type Snapshot,
  someOf,
  type VolumeInfo,
  type WorkloadInfo,
} from "./snapshot.ts";
import { adviseNodeLost } from "../../../spec/advice.ts";
import { type ImageVersion, mountedImages } from "../../../spec/mounted_images.ts";
import { HOW_TO_UNTIE, tieText } from "../../../spec/home/home_text.ts";

/**
 * What happens to a workload when a node dies, from best to worst:
 *
 * - `serves`: replicas on other nodes keep serving its requests
 * - `returns`: another node restarts it with the mirrors of its volumes, or its own node restarts it once the
 *   volumes have `min_copies` again
 * - `waits`: it is down until the node comes back or an operator acts
 * - `lost`: no other node has its data
 */
export const OUTCOMES = ["serves", "returns", "waits", "lost"] as const;

/** Why a workload would not restart automatically, and how to change that. */
export interface Blocker {
  reason: string;
  /**
   * Alternative wording of `reason` for when the node has already died. `reason` itself is worded as a
   * forecast. Absent if both would be the same.
   */
  reasonNow?: string;
  remedy: string;
  /** Ids of the nodes that are the cause of this blocker: if they fail, the workload cannot fail over. */
  blamed?: readonly string[];
}

/**
 * The predicted effect of a node's death on a workload. If the workload would restart on another node (the
 * outcome `returns`), `reason` is set only if it would have to download its image, or would lack some files.
 */
export interface PredictedOutcome extends Partial<Blocker> {
  workload: WorkloadInfo;
  /** Id of the node whose failure this forecast assumes. */
  nodeId: string;
  outcome: typeof OUTCOMES[number];
  /** Whether the workload would restart without the files of a host path that it mounts. */
  lacksFiles?: boolean;
  /** How long the cluster waits for the failed node before the mirrors take over, in milliseconds. */
  afterMs?: number;
  /** The longest period of writes that would be lost if the operator restored a backup, in milliseconds. */
  maxLossMs?: number;
}

const ADD_NODE = "add a node, or start one that is down";
const SEE_COPIES =
  `wait until "hypercore volume list" shows a second copy in sync; it also shows what prevents that`;

/**
 * Predicts what failover (`agent/cluster/core/failover/failover.ts`, followed by placement) would do if
 * one node died.
 */
export class Forecast {
  readonly #snapshot: Snapshot;
  /** Live nodes, sorted by free memory, most first. */
  readonly #live: readonly NodeInfo[];
  readonly #unreachableIds: readonly string[];
  readonly #stoppedCount: number;
  /** The running replicas of the services that have `max_replicas_per_node`. */
  readonly #limited: readonly WorkloadInfo[];
  readonly #byNode: ReadonlyMap<string | undefined, WorkloadInfo[]>;
  /** For each service, the ids of the live nodes with a replica that receives requests. */
  readonly #serving = new Map<string, Set<string>>();
  /**
   * Predicted outcomes for workloads that need another node's vote or volume copy, by the id of that other
   * node.
   */
  readonly #dependents: ReadonlyMap<string, PredictedOutcome[]>;

  constructor(snapshot: Snapshot) {
    this.#snapshot = snapshot;
    this.#live = [...snapshot.nodes.values()].filter(({ life }) => life === "live")
      .sort((a, b) => b.free.memoryMib - a.free.memoryMib);
    this.#unreachableIds = [...snapshot.nodes.values()].filter(({ life }) => life === "unreachable").map((
      { id },
    ) => id);
    this.#stoppedCount = [...snapshot.nodes.values()].filter(({ life }) => life === "left").length;
    const running = snapshot.workloads.filter(({ nodeId = "" }) =>
      snapshot.nodes.get(nodeId)?.life === "live"
    );
    // A sandbox is meant to end with its node, unless it writes to a directory there.
    const lasting = running.filter(({ state, request }) =>
      !staysUntilExpiry(state.sourceRequest) || writtenDirectories(request).length > 0
    );
    this.#limited = running.filter(({ request }) => maxReplicasPerNode(request) < Infinity);
    this.#byNode = Map.groupBy(lasting, ({ nodeId }) => nodeId);
    for (const workload of running) {
      const service = serviceOf(workload);
      if (service === undefined || !isServing(workload.state)) continue;
      this.#serving.set(service, (this.#serving.get(service) ?? new Set<string>()).add(workload.nodeId!));
    }
    this.#dependents = Map.groupBy(
      running.flatMap((each) => this.#dependentOutcomes(each)),
      ({ nodeId }) => nodeId,
    );
  }

  /**
   * Returns the predicted outcomes for all workloads that the death of a live node would affect. Pass
   * `absence` to predict a different kind of failure, such as a stopped agent.
   */
  ofNode(nodeId: string, absence?: Absence): PredictedOutcome[] {
    const taken = new Map<NodeInfo, Resources>();
    const limits = new ReplicaLimits(this.#limited);
    // Simulate the placement of the largest groups of workloads first. A real failover places them in
    // arbitrary order, so a nearly full cluster may fit fewer workloads than predicted.
    const groups = groupsAmong(this.#byNode.get(nodeId) ?? [])
      .sort((a, b) => resourcesOf(b).memoryMib - resourcesOf(a).memoryMib);
    // Whether a remaining node is configured to restart the standalone workloads of failed nodes. Assume so
    // in a single-node cluster, so that the forecast blames the lack of other nodes instead of this setting.
    const respawns = this.#live.length === 1 ||
      this.#live.some(({ id, tags }) => id !== nodeId && tags[TAG.respawn] === "1");
    const predictions = groups.flatMap((group) => {
      const requests = group.map(({ request }) => request);
      const decisions = group.map(({ request, state: { sourceRequest, mirrored, status } }) =>
        // Take the volumes from the spawn request that the workload's node has published, because only that
        // request includes the volumes that the image declares.
        decideFailover(request, {
          hasVolumes: requestedVolumes(sourceRequest!).length > 0,
          isMirrored: mirrored,
          status,
          group: requests,
          respawns,
          absence,
        })
      );
      const blockers = group.map((each, at) =>
        ownBlocker(each, decisions[at]) ?? this.#clusterBlocker(each, nodeId)
      );
      const moving = group.filter((_, at) => blockers[at] === undefined);
      const refusal = moving.length === 0 ? undefined : this.#place(moving, { nodeId, taken, limits });
      return group.map((each, at) =>
        this.#predicted(each, { obstacle: blockers[at] ?? refusal, failover: decisions[at] })
      );
    });
    return [...predictions, ...this.#dependents.get(nodeId) ?? []];
  }

  #predicted(
    workload: WorkloadInfo,
    { obstacle, failover }: { obstacle?: Blocker; failover: FailoverDecision },
  ): PredictedOutcome {
    const { state, request } = workload;
    const nodeId = workload.nodeId!;
    // A volume in a tmpfs has no data to lose.
    const volumes = workload.volumes.filter(({ register }) =>
      !request.mounts.some(({ source, tmpfsOptions }) => source === register.name && tmpfsOptions.length > 0)
    );
    // Find the host directories that the workload writes to, whose data would not fail over. Skip managed
    // directories, because the forecast for the application that owns them already reports what happens to
    // their data.
    const written = workload.directoryOwner === undefined ? writtenDirectories(request) : [];
    if (written.length > 0) {
      return { workload, nodeId, outcome: "lost", ...this.#unprotected(workload, written) };
    }
    if (
      volumes.length > 0 && volumes.every(({ register }) => liveMirrors(this.#snapshot, register).length > 0)
    ) {
      if (obstacle !== undefined) return { workload, nodeId, outcome: "waits", ...obstacle };
      return {
        workload,
        nodeId,
        outcome: "returns",
        afterMs: failover.failsOver ? failover.afterMs : undefined,
        ...this.#lackOfFiles(workload) ?? this.#needOfDownload(workload),
      };
    }
    const newest = volumes.map((volume) => Math.max(0, ...backupTimes(volume, new Set([nodeId]))));
    const unsaved = volumes.filter((_, at) => newest[at] === 0);
    const lost = unsaved.find(({ offsiteAtMs }) => offsiteAtMs === undefined);
    if (lost !== undefined) return { workload, nodeId, outcome: "lost", ...this.#noBackup(workload, lost) };
    if (unsaved.length > 0) {
      const { nowMs, offsite } = this.#snapshot;
      const maxLossMs = Math.max(offsite!.everyMs, ...unsaved.map(({ offsiteAtMs }) => nowMs - offsiteAtMs!));
      const command = this.#live.length === 1 ? "hypercore backup recover" : "hypercore node lost";
      const reason = `${volumeText(unsaved[0].register.name)} has only an offsite backup`;
      const remedy =
        `if the node is ever lost for good, run "${command}" on another machine, which discards the writes since that backup`;
      return { workload, nodeId, outcome: "waits", maxLossMs, reason, remedy };
    }
    if (volumes.length === 0) {
      if (this.#isCovered(workload)) return { workload, nodeId, outcome: "serves" };
      return {
        workload,
        nodeId,
        outcome: obstacle ? "waits" : "returns",
        ...obstacle ?? this.#lackOfFiles(workload) ?? this.#lackOfSpareImage(workload),
      };
    }
    const { backup } = state.sourceRequest!;
    const everyMs = backup === undefined ? 0 : (backup.everySeconds || DEFAULT_BACKUPS.everySeconds) * 1000;
    const maxLossMs = Math.max(everyMs, this.#snapshot.nowMs - Math.min(...newest));
    const waiting = {
      workload,
      nodeId,
      outcome: "waits",
      maxLossMs,
      ...obstacle ?? noMirror(workload),
    } as const;
    // `node lost` starts the workload on its restored backup, which needs the image as a failover does.
    const isRestorable = backup !== undefined && !failover.failsOver && failover.reason === "no-mirror";
    const spare = isRestorable ? this.#lackOfSpareImage(workload) : undefined;
    return spare === undefined ? waiting : {
      ...waiting,
      reason: `${waiting.reason}, and ${spare.reason}`,
      remedy: `${spare.remedy}; ${waiting.remedy}`,
    };
  }

  /**
   * Returns a warning if the node that takes over a workload may lack the files of a mounted host path;
   * undefined if it has them.
   */
  #lackOfFiles(workload: WorkloadInfo): Blocker & Pick<PredictedOutcome, "lacksFiles"> | undefined {
    const lacks = (node: NodeInfo | undefined, path: string) =>
      node?.probe?.emptyPaths.includes(probedPath(workload.request, path));
    const paths = unpinnedPaths(workload.request).filter((path) =>
      !lacks(this.#snapshot.nodes.get(workload.nodeId!), path)
    );
    if (paths.length === 0) return undefined;
    const check = nodeCheck({ ...workload, judge: undefined });
    const heirs = this.#live.filter((node) => node.id !== workload.nodeId && check(node) === undefined);
    // Find a mounted host path whose files could be missing on the node to which the workload fails over. A
    // workload without volumes is at risk only if all other nodes lack the files, because placement prefers a
    // node that has them.
    const path = paths.find((path) =>
      workload.volumes.length > 0
        ? heirs.some((node) => lacks(node, path))
        : heirs.every((node) => lacks(node, path))
    );
    const node = heirs.find((node) => lacks(node, path ?? ""));
    return node &&
      {
        lacksFiles: true,
        reason: `${node.name} has no files at ${path}, which the service mounts`,
        remedy: `copy ${path} to the other nodes`,
      };
  }

  /** Returns why the failover of a mirrored workload would have to pull its image; undefined if it would not. */
  #needOfDownload({ nodeId, request, volumes }: WorkloadInfo): Blocker | undefined {
    const isReady = this.#live.some(({ id, probe }) =>
      id !== nodeId && probe?.imageDigests.includes(request.imageDigest) &&
      volumes.every(({ register }) => isInSyncOn(register, id))
    );
    return isReady || this.#snapshot.unprobed ? undefined : {
      reason: `no node with a mirror has its image ${request.imageRef} yet`,
      remedy:
        "wait while the nodes with mirrors download the image; if the warning stays, their logs say why",
    };
  }

  /** Returns a warning if a workload's image has no spare, so that a failover would depend on the registry. */
  #lackOfSpareImage(workload: WorkloadInfo): Blocker | undefined {
    const { imageRef, imageDigest } = workload.request;
    if (imageDigest === "" || this.#isImageElsewhere(workload)) return undefined;
    return {
      reason: `no other node has a spare of its image ${imageRef} yet`,
      remedy:
        "wait while another node copies the image. If the warning stays, free up disk space on the other nodes, or look for the reason in their logs",
    };
  }

  #isImageElsewhere({ nodeId, request }: { nodeId?: string; request: ImageVersion }): boolean {
    return this.#snapshot.unprobed !== undefined ||
      this.#live.some(({ id, probe }) => id !== nodeId && probe?.imageDigests.includes(request.imageDigest));
  }

  /**
   * Returns whether a workload has no volumes, and a replica on another node receives the requests of its
   * service.
   */
  #isCovered(workload: WorkloadInfo): boolean {
    const nodeIds = this.#serving.get(serviceOf(workload) ?? "") ?? new Set();
    return workload.volumes.length === 0 && nodeIds.values().some((id) => id !== workload.nodeId);
  }

  #unprotected({ request, lacksCopies }: WorkloadInfo, paths: readonly string[]): Blocker {
    const reason = `its data in ${someOf(paths)} has no mirror and no backup`;
    if (request.replica === undefined) {
      return { reason, remedy: "replace the bind mount with a volume that has backups" };
    }
    const needsTarget = this.#live.length === 1 && this.#snapshot.offsite === undefined;
    const first = needsTarget ? '"hypercore backup offsite set TARGET", and ' : "";
    const command = lacksCopies && request.backup === undefined
      ? "hypercore up --backup every=1h"
      : commandLine`hypercore up --include-folder ${paths[0]}`;
    return { reason, remedy: `run ${first}"${command}" as root in the project's directory` };
  }

  #noBackup({ state, request }: WorkloadInfo, { register, register: { name } }: VolumeInfo): Blocker {
    if (isMirrored(register)) {
      const blamed = copiesOf(register).map(({ nodeId }) => nodeId);
      return {
        reason: `${volumeText(name)} has no other copy in sync, and no backup`,
        remedy: SEE_COPIES,
        blamed,
      };
    }
    const remedy = this.#live.length === 1
      ? `add a node, which can store backups, or run "${
        this.#snapshot.offsite ? "hypercore backup offsite backup" : "hypercore backup offsite set TARGET"
      }"`
      : state.sourceRequest!.backup !== undefined
      ? `wait for its next backup, or run "${backupCommand(request, name)}"`
      : request.replica === undefined
      ? "spawn it with --backup every=15m"
      : "deploy it with --backup every=15m";
    return { reason: `${volumeText(name)} has no backup on another node`, remedy };
  }

  /**
   * Returns why, after the loss of the node `nodeId`, the remaining nodes would not try to restart a
   * workload; undefined if they would.
   */
  #clusterBlocker(workload: WorkloadInfo, nodeId: string): Blocker | undefined {
    const { alive, known: running } = this.#snapshot.headcount;
    // Stopped agents count in the vote on a single worker's lease.
    const known = running + (workload.state.isSingleWorker ? this.#stoppedCount : 0);
    const lost = `if a node is ever lost for good, ${adviseNodeLost()}`;
    if (this.#live.length === 1) return { reason: "there is no other node", remedy: ADD_NODE };
    const isRescheduler = ({ id, tags }: NodeInfo) =>
      id !== nodeId && (workload.request.replica !== undefined || tags[TAG.respawn] === "1");
    if (
      !isMajority({ alive: alive - 1, known }) &&
      !this.#live.some((node) =>
        isRescheduler(node) && (node.probe ?? this.#snapshot.unprobed)?.needsNoMajority
      )
    ) {
      return {
        ...inBothTenses((are) =>
          `only ${alive - 1} of ${known} nodes ${are} left, and a failover needs a majority`
        ),
        remedy: `${ADD_NODE}; ${lost}`,
        blamed: isMajority({ alive: known - 1, known }) ? this.#unreachableIds : [],
      };
    }
    for (const { register } of workload.volumes) {
      const shortage = this.#shortageWithout(nodeId, register);
      if (shortage !== undefined) return shortage;
      const left = register.voters.filter((voter) =>
        voter.nodeId !== nodeId && isLiveVoter(this.#snapshot, voter) &&
        !this.#snapshot.nodes.get(voter.nodeId)?.conditions?.includes("disk")
      );
      if (left.length >= majorityOf(register)) continue;
      const reasons = inBothTenses((are) =>
        `too few nodes ${are} left to agree on a failover of ${volumeText(register.name)}`
      );
      return {
        ...reasons,
        remedy: `${ADD_NODE}; ${lost}`,
        blamed: register.voters.map(({ nodeId }) => nodeId),
      };
    }
    if (!workload.isComplete) {
      return {
        reason: "no other node has its configuration yet",
        remedy: `wait a moment; if the warning stays, look for the reason with "hypercore events"`,
      };
    }
  }

  /**
   * Simulates the failover of workloads that start together: finds another node with enough capacity, and
   * adds them to `taken` and `limits`. If no node can run them, returns the reason.
   */
  #place(
    group: readonly WorkloadInfo[],
    { nodeId, taken, limits }: { nodeId: string; taken: Map<NodeInfo, Resources>; limits: ReplicaLimits },
  ): Blocker | undefined {
    const sent = group.flatMap(({ request }) => mountedImages(request));
    if (sent.some((request) => !this.#isImageElsewhere({ nodeId, request }))) {
      return {
        reason: "no other node has the project files that it mounts yet",
        remedy: "wait while other nodes download the files; if the warning stays, their logs say why",
      };
    }
    const image = group.find((each) => each.hasLoadedImage && !this.#isImageElsewhere(each));
    if (image !== undefined) {
      const reason = `no other node has its image ${image.request.imageRef} yet`;
      return { reason, remedy: `if the warning stays, run "hypercore image load" on another node` };
    }
    const needed = resourcesOf(group);
    const requests = group.map(({ request }) => request);
    // Evaluate policies only where they can change the outcome, because they are expensive.
    const checks = group.map((each) =>
      nodeCheck(this.#isCovered(each) ? { ...each, judge: undefined } : each)
    );
    let best: { node: NodeInfo; left: Resources } | undefined;
    let refusal: Blocker | undefined;
    for (const node of this.#live) {
      if (node.id === nodeId) continue;
      if (best !== undefined && node.free.memoryMib - needed.memoryMib <= best.left.memoryMib) break;
      const { milliCpus, memoryMib } = taken.get(node) ?? node.free;
      const left = { milliCpus: milliCpus - needed.milliCpus, memoryMib: memoryMib - needed.memoryMib };
      const blocker = checks.values().map((check) => check(node)).find((each) => each !== undefined) ??
        limitBlocker(node, limits.refusal(requests, node.id));
      // If no node can take the workloads, only one node's reason is reported. Prefer a node that has a
      // mirror of their volumes, because the other nodes' reason would usually just be that they lack the
      // data.
      const hasMirror = group[0].volumes.some(({ register }) => isInSyncOn(register, node.id));
      if (blocker !== undefined) refusal = hasMirror ? blocker : refusal ?? blocker;
      else if (left.milliCpus < 0 || left.memoryMib < 0) refusal = noCapacity(needed);
      else if (best === undefined || left.memoryMib > best.left.memoryMib) best = { node, left };
    }
    if (best === undefined) return refusal;
    taken.set(best.node, best.left);
    limits.add(requests, best.node.id);
  }

  /**
   * Checks whether a volume could still have the copies that its `min_copies` requires if the node `nodeId`
   * failed. If not, returns the reason why the volume could not fail over.
   */
  #shortageWithout(nodeId: string, register: Register): Blocker | undefined {
    const count = minCopiesOf(register);
    const { name } = register;
    if (count === 1) return undefined;
    const able = this.#live.filter((node) =>
      node.id !== nodeId && (isInSyncOn(register, node.id) || (canHaveCopy(node, register) && !isFull(node)))
    );
    return able.length >= count ? undefined : {
      ...inBothTenses((are) =>
        `too few nodes ${are} left for the ${count} copies that min_copies of ${volumeText(name)} requires`
      ),
      remedy:
        `add a node that can store a copy, or run "${commandLine`hypercore volume set ${name} --min-copies ${
          count - 1
        }`}"`,
      blamed: able.length + this.#unreachableIds.length >= count ? this.#unreachableIds : [],
    };
  }

  /**
   * Predicts the effect on a workload if a node other than its own dies. Returns an outcome for each node
   * whose death would stop the workload, by leaving one of its volumes with fewer than `min_copies` or
   * without a majority to renew its lease.
   */
  #dependentOutcomes(workload: WorkloadInfo): PredictedOutcome[] {
    const predictions = new Map<string, PredictedOutcome>();
    for (const { register } of workload.volumes) {
      const mirrors = mirrorsInSync(register);
      for (const { nodeId } of mirrors) {
        const shortage = this.#shortageWithout(nodeId, register);
        if (shortage !== undefined) {
          predictions.set(nodeId, { workload, nodeId, outcome: "waits", ...shortage });
        } else if (mirrors.length < minCopiesOf(register) && !predictions.has(nodeId)) {
          predictions.set(nodeId, { workload, nodeId, outcome: "returns" });
        }
      }
      const live = register.voters.filter((voter) => isLiveVoter(this.#snapshot, voter));
      if (register.leaseMs === 0 || live.length !== majorityOf(register)) continue;
      const reasons = inBothTenses((are) =>
        `too few nodes ${are} left to confirm which node may use ${volumeText(register.name)}`
      );
      const blamed = register.voters.filter((voter) => !live.includes(voter)).map(({ nodeId }) => nodeId);
      for (const { nodeId } of live) {
        // Skip nodes that only vote on the volume's state and have no in-sync copy. Losing such a node does
        // not stop the workload, because the workload's lease on the volume is renewed as long as all in-sync
        // copies respond.
        if (!isInSyncOn(register, nodeId)) continue;
        predictions.set(nodeId, { workload, nodeId, outcome: "waits", ...reasons, remedy: ADD_NODE, blamed });
      }
    }
    predictions.delete(workload.nodeId!);
    return [...predictions.values()];
  }
}

/**
 * Describes why a workload's own configuration keeps it from failing over to any existing node; undefined if
 * it can fail over.
 */
function ownBlocker(
  workload: WorkloadInfo,
  failover: FailoverDecision,
): Blocker | undefined {
  const { request, directoryOwner } = workload;
  const onlyOn = (node: string) => ({
    reason: `it may run only on ${node}`,
    remedy: "do not restrict it to one node",
  });
  if (failover.failsOver) return failover.onlyOn === undefined ? undefined : onlyOn(failover.onlyOn);
  switch (failover.reason) {
    case "pinned-folder":
      return {
        reason: `the bind mount ${failover.folder} ties it to its node`,
        remedy: directoryOwner !== undefined
          ? `make it a service of ${directoryOwner}, which manages that directory`
          : pinnedHome(request) !== undefined
          ? `run "hypercore up --copies 2" as root in the project's directory`
          : "copy the directory to other nodes, and set pinned=false on the mount",
      };
    case "ended":
    case "stopped":
      return workload.state.reason === SUSPENDED
        ? {
          reason: "its scope is suspended",
          remedy: `lift the suspension with "hypercore token update --scope SCOPE --no-suspend"`,
        }
        : { reason: "it is stopped", remedy: `run "hypercore start"` };
    case "agent-stopped":
      return { reason: "its agent is stopped", remedy: "start the agent" };
    case "global-service":
      return {
        reason: "its service is global, with one replica on each node",
        remedy: "give the service a fixed number of replicas",
      };
    case "home-tie":
      return { reason: tieText(request.homeTie!), remedy: HOW_TO_UNTIE };
    case "named-node":
      return onlyOn(failover.node);
    case "time-to-live":
      return { reason: "it has a time to live and no volume", remedy: "remove it, and spawn another one" };
    case "restart-no":
      return { reason: `its restart policy is "no"`, remedy: "choose another restart policy" };
    case "writes-share":
      return {
        reason: `it writes to the share ${failover.share}, whose server would not reject an old writer`,
        remedy: "if two replicas may write there at once, list the volume in x-hypercore.shared_folders; " +
          `otherwise, if a node is ever lost for good, ${adviseNodeLost()}`,
      };
    case "no-mirror": {
      // If the workload is pinned to one node, report that first. It is the strongest obstacle, because even
      // `hypercore node lost` would not start the workload elsewhere.
      const node = namedNode(request);
      return node === undefined ? noMirror(workload) : onlyOn(node);
    }
    case "respawn-off":
      return {
        reason: "no other node reschedules workloads that were started with spawn",
        remedy: 'run "hypercore settings set respawn-on-node-failure true"',
      };
  }
}

/**
 * Returns the reason and the remedy for a workload that cannot fail over because its volumes have only one
 * copy. For an application, `copiesAdvice` says how to mirror them.
 */
function noMirror({ request }: WorkloadInfo): Blocker {
  const reason = "its volumes have no mirror";
  const lost = `if a node is ever lost for good, ${adviseNodeLost()}`;
  if (request.replica !== undefined) return { reason, remedy: lost };
  const anonymous = requestedVolumes(request).find(isAnonymous);
  if (anonymous !== undefined) {
    const copy = `"${commandLine`hypercore volume export ${anonymous} | hypercore volume import NAME`}"`;
    return {
      reason,
      remedy:
        `only a named volume can be mirrored, so stop the workload, run ${copy}, and spawn it with --volume; ${lost}`,
    };
  }
  const [name] = requestedVolumes(request);
  return {
    reason,
    remedy:
      `with three nodes or more, run "${commandLine`hypercore volume set ${name} --copies 2`}"; ${lost}`,
  };
}

/** Returns a function that says why a node cannot run a workload, regardless of the node's capacity. */
export function nodeCheck(
  { request, volumes, judge, refusals }: Pick<WorkloadInfo, "request" | "volumes" | "judge" | "refusals">,
): (node: NodeInfo) => Blocker | undefined {
  const exclusion = exclusionOf([request]);
  const policy = judge?.();
  return (node) => {
    const refuse = (why: string, remedy: string) => ({
      reason: `no other node can run it (${node.name}: ${why})`,
      remedy,
    });
    const excluded = exclusion({ ...node, cordoned: node.isCordoned });
    if (excluded !== undefined) return refuse(excluded.reason, excluded.remedy);
    if (isVm(request) && !node.capabilities?.includes(`runtime:vm/${providerOf(request)}`)) {
      return refuse(
        `it cannot run virtual machines with ${providerOf(request)}`,
        `see "hypercore install --vm" on ${node.name}`,
      );
    }
    if (needsKvm(request) && !node.capabilities?.includes("kvm")) {
      return refuse("it has no KVM", `enable virtualization for ${node.name}`);
    }
    const refused = policy?.(node.id);
    if (refused !== undefined) return refuse(refused, "add a node that the policy allows");
    const refusal = refusals?.get(node.id) ?? node.probe?.refusal;
    if (refusal) {
      return refuse(refusal, `correct that on ${node.name}, or add a node that can run the workload`);
    }
    const behind = volumes.find(({ register }) => isMirrored(register) && !isInSyncOn(register, node.id));
    if (behind !== undefined) {
      return refuse(`it has no copy of ${volumeText(behind.register.name)} in sync`, SEE_COPIES);
    }
    const needsRestic = volumes.some(({ register }) => !isMirrored(register) || request.backup !== undefined);
    if (needsRestic && node.probe?.hasRestic === false) {
      return node.probe.oldRestic === ""
        ? refuse("it lacks restic", "install restic")
        : refuse("its restic is too old", "upgrade restic");
    }
  };
}

/** Adds the remedy to a refusal of {@linkcode ReplicaLimits}. */
export function limitBlocker({ name }: NodeInfo, refusal: string | undefined): Blocker | undefined {
  if (refusal === undefined) return undefined;
  return {
    reason: `no other node can run it (${name}: ${refusal})`,
    remedy: "add a node, or raise that limit",
  };
}

/**
 * Returns the reason and the remedy for workloads that cannot fail over because no other node has these
 * resources free.
 */
export function noCapacity({ milliCpus, memoryMib }: Resources): Blocker {
  const cpus = milliCpus === 0 ? "" : `${milliCpus / 1000} vCPUs and `;
  return {
    reason: `no other node has ${cpus}${memoryMib} MiB of free memory for it`,
    remedy: "add a node or more memory, or lower what the workloads use and reserve",
  };
}

/** Returns whether a node's disk is known to have no free space beyond its reserve. */
function isFull({ probe }: NodeInfo): boolean {
  return probe !== undefined &&
    Number(probe.diskFreeBytes) < probe.diskReserve * Number(probe.diskTotalBytes);
}

/** Words a reason twice: as a forecast ("would be"), and as a fact ("are"). */
function inBothTenses(reason: (verb: string) => string): Pick<Blocker, "reason" | "reasonNow"> {
  return { reason: reason("would be"), reasonNow: reason("are") };
}

function serviceOf({ request: { replica } }: WorkloadInfo): string | undefined {
  return replica && `${replica.application}/${replica.service}`;
}
