import { cannot, type RuntimeError } from "../../../../runtime/lib/errors.ts";
import { compareTexts } from "../../../../runtime/lib/text.ts";
import { isAnonymous } from "../../../../runtime/volumes/generated_names.ts";
import { isNameWithTime } from "../../../../runtime/volumes/names.ts";
import { commonTimes } from "../../../storage/backups/catalog.ts";
import { isMajority } from "../../../cluster/core/rank.ts";
import { howToLeave, namedNode, pinnedDirectories } from "../../../spec/directories.ts";
import { staysUntilExpiry } from "../../../spec/ttl.ts";
import { requestedVolumes } from "../../../spec/mounts.ts";
import { exclusiveShares } from "../../../spec/shares.ts";
import { isReplaced } from "../../../storage/volumes/core/epochs.ts";
import { isInSyncOn, loweredWarning, mirrorsInSync } from "../../../storage/volumes/core/mirroring.ts";
import { majorityOf, type MirrorCopy, type Register } from "../../../storage/volumes/core/register.ts";
import { adviseOnDiscarded } from "../../../storage/volumes/discarded_volumes.ts";
import {
  backupTimes,
  groupsAmong,
  isLiveVoter,
  liveMirrors,
  type NodeInfo,
  nodeName,
  type Snapshot,
  someOf,
  type VolumeInfo,
  type WorkloadInfo,
} from "../../check/core/snapshot.ts";
import {
  chooseOutdated,
  discardedNames,
  minimumsToLower,
  unusedCopies,
  usedAmong,
} from "../../check/core/lost_copies.ts";
import type { Stamp } from "../../../../runtime/mirror/stamp.ts";
import { checkoutCommand } from "../../../spec/advice.ts";

/**
 * The recovery plan for one volume of a lost node. If none of `atMs`, `movedTo` and `mirror` is set, the
 * volume's data is lost.
 */
export interface VolumePlan {
  register: Register;
  /** Time of the backup from which the volume is restored, in milliseconds since the Unix epoch. */
  atMs?: number;
  /** Whether the volume is restored from its offsite backup. */
  isOffsite?: boolean;
  /**
   * Set if the lost node was moving the volume away and did not complete the move: the name of the node that
   * received the volume.
   */
  movedTo?: string;
  /** The mirror from which the volume is recovered. It becomes the volume's primary copy. */
  mirror?: MirrorCopy;
  /** The version stamp that says how recent the data of `mirror` is. Set only if that copy is not in sync. */
  stamp?: Stamp;
}

/** Volumes that are recovered together on one node, and the workloads that use them. */
export interface GroupPlan {
  volumes: VolumePlan[];
  /**
   * The workloads that use the volumes. `obstacle` says why a workload is not restarted. `isMoved` means that
   * the workload's unfinished move is completed; otherwise, such a move is rolled back. `awaitsData` means
   * that the only obstacle is a volume without data, so the workload is kept until the operator has decided.
   */
  workloads: { workload: WorkloadInfo; obstacle?: string; awaitsData?: boolean; isMoved?: boolean }[];
  /**
   * Id of the live node that already has some of this group's volumes, after a move or an interrupted
   * recovery.
   */
  nodeId?: string;
}

/** The consequences of declaring nodes lost. */
export interface LossPlan {
  nodes: NodeInfo[];
  /**
   * Whether the live members are not a majority while the lost nodes still count as members. If so, declaring
   * those nodes lost bypasses the protection against a network partition.
   */
  overridesMajority: boolean;
  groups: GroupPlan[];
  /**
   * Volumes, on live or lost nodes, that have lost so many of their voters (the nodes that decide who may use
   * the volume) that the rest can never form a majority again.
   */
  outvoted: Register[];
  /** Volumes whose `min_copies` is lowered to `count`. */
  lowered: { register: Register; count: number }[];
  /** Names of the volumes on other nodes whose only backups are on the lost nodes. */
  lostBackups: string[];
  /** Further warnings for the operator about the data with which the volumes are recovered. */
  warnings: string[];
}

/** The context for planning: the cluster snapshot, and the ids of the lost nodes. */
interface Loss {
  snapshot: Snapshot;
  ids: ReadonlySet<string>;
  /**
   * Returns the error that rejects the recovery plan because it needs the unreachable nodes `nodeIds`. `why`
   * is the start of the message.
   */
  needs(why: string, nodeIds: readonly string[]): RuntimeError;
}

/**
 * Plans the recovery from the loss of the nodes with these names or ids. Throws `not-found` for an unknown
 * node, and `precondition` if a node is live. Also throws `precondition` if the plan depends on other
 * unreachable nodes, because only nodes that the operator has named may be overridden.
 */
export function planLoss(snapshot: Snapshot, names: readonly string[]): LossPlan {
  const nodes = [...new Set(names.flatMap((name) => findLost(snapshot, name)))];
  const ids = new Set(nodes.map(({ id }) => id));
  const needs = (why: string, nodeIds: readonly string[]) => {
    const others = someOf(nodeIds.map((id) => nodeName(snapshot, id)));
    const reason =
      `${why} ${others}, which cannot be reached; start each such node, or add its name to this command if it is lost too`;
    return refusal("precondition", someOf(nodes.map(({ name }) => name)), reason);
  };
  const loss = { snapshot, ids, needs };
  const members = [...snapshot.nodes.values()].filter(({ life }) =>
    life === "live" || life === "unreachable"
  );
  const away = members.filter(({ id, life }) => life !== "live" && !ids.has(id)).map(({ id }) => id);
  const alive = members.filter(({ life }) => life === "live").length;
  if (!isMajority({ alive, known: alive + away.length })) {
    throw needs("the remaining nodes are not a majority without", away);
  }
  const groups = groupPlans(loss);
  const others = snapshot.volumes.filter(({ register }) =>
    snapshot.nodes.get(register.holder)?.life === "live"
  );
  const outvoted = [
    ...groups.flatMap(({ volumes }) => volumes),
    ...others.filter(({ register }) => isOutvoted(register, loss)),
  ].map(({ register }) => register).filter((register) => needsGeneration(register, loss));
  const lost = groups.flatMap(({ volumes }) => volumes);
  const lowered = minimumsToLower(snapshot, ids)
    .filter(({ register }) =>
      [...others, ...lost.filter((each) => !isGone(each))].some((each) => each.register === register)
    );
  return {
    nodes,
    overridesMajority: !isMajority({ alive, known: members.length }) || outvoted.length > 0,
    groups,
    outvoted,
    lostBackups: others.filter(({ places }) =>
      places.length > 0 && places.every(({ nodeId }) => ids.has(nodeId))
    )
      .map(({ register }) => register.name),
    lowered,
    warnings: [
      ...lost.flatMap((volume) =>
        volume.mirror === undefined
          ? [...warningsOf(volume, others), ...unusedCopies(volume.register, loss)]
          : mirrorWarnings(volume, outvoted)
      ),
      ...groups.flatMap(groupWarnings),
      ...shareWarnings(groups),
      ...downApplicationWarnings(snapshot, lost),
      ...(snapshot.homes ?? []).filter(({ nodeId }) => ids.has(nodeId)).map(({ application, project }) =>
        `${application} loses its home node; to choose a new home node, run ${
          checkoutCommand(application, project)
        } as root on a node`
      ),
      ...lowered.map(({ register, count }) => loweredWarning(register, count)),
    ],
  };
}

/**
 * Returns warnings about lost volumes that no workload mounts because their application is down. The warnings
 * name the application, so that nobody mistakes such a volume for an unused leftover.
 */
function downApplicationWarnings({ downApplications }: Snapshot, lost: readonly VolumePlan[]): string[] {
  return [...downApplications ?? []].flatMap(([application, volumes]) => {
    const affected = volumes.filter(({ id }) => lost.some(({ register }) => register.id === id));
    if (affected.length === 0) return [];
    const names = someOf(affected.map(({ name }) => name));
    return `the application "${application}" is down, but still owns ${names}; its next "hypercore up" starts with the data that is left after this plan`;
  });
}

/**
 * Returns whether a lost node's volume cannot be recovered: there is no backup, no mirror, and no node that
 * received it in a move.
 */
export function isGone({ atMs, movedTo, mirror }: VolumePlan): boolean {
  return atMs === undefined && movedTo === undefined && mirror === undefined;
}

/** Returns the error with which `node lost` refuses to declare a node lost. */
export function refusal(code: RuntimeError["code"], name: string, reason: string): RuntimeError {
  return cannot(`declare "${name.slice(0, 128)}" lost`, code, reason);
}

/**
 * Returns the nodes that a name refers to. If the machine was reinstalled, these are its former identities.
 */
function findLost({ nodes, volumes, workloads }: Snapshot, name: string): NodeInfo[] {
  const named = [...nodes.values()].filter((node) => node.id === name || node.name === name);
  if (named.length === 0) throw refusal("not-found", name, "no node has this name or id");
  const unfinished = named.filter(({ id, life }) =>
    life !== "live" &&
    (life !== "revoked" || workloads.some(({ nodeId }) => nodeId === id) ||
      volumes.some(({ register, places }) =>
        register.holder === id || places.some(({ nodeId }) => nodeId === id)
      ))
  );
  if (unfinished.length > 0) return unfinished;
  if (named.every(({ life }) => life !== "live")) return named;
  throw refusal(
    "precondition",
    name,
    `it is alive. To retire a running node, use "hypercore node remove". If it has just failed, wait until the cluster has noticed the failure`,
  );
}

function groupPlans(loss: Loss): GroupPlan[] {
  const { snapshot, ids } = loss;
  const isLost = ({ register }: VolumeInfo) => ids.has(register.holder);
  const isLive = (id = "") => snapshot.nodes.get(id)?.life === "live";
  const affected = snapshot.workloads.filter(({ nodeId, directoryNodeId = "", volumes, move }) =>
    nodeId !== undefined ? ids.has(move?.from ?? nodeId) : ids.has(directoryNodeId) ||
      volumes.some((each) => isLost(each) || (isLive(each.register.holder) && each.register.restoredAtMs > 0))
  );
  const discardedBefore = discardedNames(snapshot);
  const plan = (volumes: readonly VolumeInfo[], workloads: readonly WorkloadInfo[]): GroupPlan => {
    const lost = volumes.filter(isLost);
    const moved = workloads.filter((workload) => completesMove(workload, loss));
    const receiverOf = ({ register }: VolumeInfo) =>
      moved.find(({ move }) => move!.volumeIds.includes(register.id))?.nodeId;
    const mirrors = chooseMirrors(lost, loss);
    const backups = chooseBackups(
      lost.filter((volume) => receiverOf(volume) === undefined && !mirrors.has(volume)),
      loss,
    );
    const nodeId = moved.at(0)?.nodeId ?? [...mirrors.values()].at(0)?.nodeId ??
      volumes.map(({ register }) => register.holder).find(isLive);
    const outdated = chooseOutdated(
      Array.from(
        backups,
        ([{ register }, { atMs }]) => ({
          register,
          backupMs: isReplaced(register, atMs ?? 0) ? undefined : atMs,
        }),
      ),
      { snapshot, nodeId },
    );
    const plans = lost.map((volume): VolumePlan => {
      const [{ register }, receiver] = [volume, receiverOf(volume)];
      if (mirrors.has(volume)) return { register, mirror: mirrors.get(volume) };
      if (outdated.has(register)) return { register, ...outdated.get(register) };
      return { register, ...backups.get(volume), movedTo: receiver && nodeName(snapshot, receiver) };
    });
    const gone = [...plans.filter(isGone).map(({ register }) => register.name), ...discardedBefore];
    return {
      volumes: plans,
      workloads: workloads.map((workload) =>
        moved.includes(workload) ? { workload, isMoved: true } : { workload, ...obstacleOf(workload, gone) }
      ),
      nodeId: nodeId ?? [...outdated.values()].at(0)?.mirror.nodeId,
    };
  };
  const used = new Set(affected.flatMap(({ volumes }) => volumes));
  return [
    ...groupsAmong(affected).map((group) =>
      plan([...new Set(group.flatMap(({ volumes }) => volumes))], group)
    ),
    ...snapshot.volumes.filter((volume) => isLost(volume) && !used.has(volume)).map((each) =>
      plan([each], [])
    ),
  ];
}

/**
 * Decides how to recover the volumes of a workload that was moving away from the lost node. Returns true if
 * they are recovered from the copies that the receiving node already has. Returns false if a third node has
 * taken the volumes, or if the sender abandoned the move and has made newer backups since.
 */
function completesMove({ move, nodeId, volumes }: WorkloadInfo, { ids }: Loss): boolean {
  if (move === undefined) return false;
  const moved = volumes.filter(({ register }) => move.volumeIds.includes(register.id));
  const hasNewerBackup = (volume: VolumeInfo) => {
    const sinceMs = isReplaced(volume.register, move.atMs) ? 0 : move.atMs;
    return [...backupTimes(volume, ids), volume.offsiteAtMs ?? 0].some((atMs) => atMs > sinceMs);
  };
  const areHeldBy = (id?: string) =>
    moved.length === move.volumeIds.length && moved.every(({ register }) => register.holder === id);
  return areHeldBy(nodeId) || (areHeldBy(move.from) && !moved.every(hasNewerBackup));
}

/**
 * Chooses the in-sync copies from which volumes are recovered, all on one node if possible. Throws if a
 * volume's only in-sync copies are on unreachable nodes that may still come back.
 */
function chooseMirrors(
  volumes: readonly VolumeInfo[],
  { snapshot, ids, needs }: Loss,
): Map<VolumeInfo, MirrorCopy> {
  const count = ({ nodeId }: MirrorCopy) =>
    volumes.filter(({ register }) => isInSyncOn(register, nodeId)).length;
  return new Map(volumes.flatMap((volume) => {
    const { register } = volume;
    const [best] = liveMirrors(snapshot, register).sort((a, b) =>
      count(b) - count(a) || compareTexts(a.nodeId, b.nodeId)
    );
    if (best !== undefined) return [[volume, best]];
    const away = mirrorsInSync(register).map(({ nodeId }) => nodeId)
      .filter((id) => !ids.has(id) && snapshot.nodes.get(id)?.life !== "revoked");
    if (away.length > 0) throw needs(`volume "${register.name}" has a copy in sync on`, away);
    return [];
  }));
}

/**
 * Chooses the backups from which to restore volumes that belong together.
 *
 * The first choice is the newest restore point on the nodes that includes all of the volumes. If the offsite
 * backup includes all of them, it competes as a restore point too. It wins only if it is newer by more than
 * one offsite backup interval, because backups on nodes do not depend on the offsite storage.
 *
 * Without a common restore point, each volume gets its own newest backup, from a node if possible and
 * otherwise from offsite. Backups of data that an earlier restore has replaced are used only if there are no
 * others.
 */
function chooseBackups(
  volumes: readonly VolumeInfo[],
  { snapshot, ids, needs }: Loss,
): Map<VolumeInfo, Pick<VolumePlan, "atMs" | "isOffsite">> {
  const all = volumes.map((volume) => ({ volume, times: backupTimes(volume, ids) }));
  const unsaved = all.filter(({ times }) => times.length === 0);
  for (const { volume: { register, places } } of unsaved) {
    const silent = places.filter(({ nodeId, timesMs }) =>
      timesMs === undefined && !ids.has(nodeId) && snapshot.nodes.get(nodeId)?.life !== "revoked"
    );
    if (silent.length > 0) {
      throw needs(`the backups of volume "${register.name}" are on`, silent.map(({ nodeId }) => nodeId));
    }
  }
  const common = commonTimes(all.map(({ times }) => times).filter((times) => times.length > 0));
  const nodesMs = unsaved.length > 0 ? -Infinity : Math.max(...common);
  const areOffsite = volumes.every(({ register, offsiteAtMs }) =>
    offsiteAtMs !== undefined && !isReplaced(register, offsiteAtMs) &&
    offsiteAtMs > nodesMs + (snapshot.offsite?.everyMs ?? 0)
  );
  return new Map(all.map(({ volume, times }) => [
    volume,
    areOffsite || times.length === 0
      ? withoutNodeBackup(volume, ids)
      : { atMs: Math.max(...common.length > 0 ? common : times) },
  ]));
}

/**
 * Chooses a backup from which to restore a volume if no node has a backup of its current data. Prefers the
 * offsite backup. Otherwise takes the newest backup of data that an earlier restore has rolled back.
 */
function withoutNodeBackup(
  { offsiteAtMs, places }: VolumeInfo,
  lostIds: ReadonlySet<string>,
): Pick<VolumePlan, "atMs" | "isOffsite"> {
  if (offsiteAtMs !== undefined) return { atMs: offsiteAtMs, isOffsite: true };
  const replaced = places.flatMap(({ nodeId, timesMs = [] }) => lostIds.has(nodeId) ? [] : timesMs);
  return replaced.length > 0 ? { atMs: Math.max(...replaced) } : {};
}

/**
 * Returns whether a volume needs a new set of voters (the nodes that decide who may use it), because the
 * remaining ones can never form a majority again. Throws if the plan needs a response from voters that are
 * unreachable but were not declared lost.
 */
function needsGeneration(register: Register, loss: Loss): boolean {
  const left = votersLeft(register, loss);
  const away = left.filter((voter) => !isLiveVoter(loss.snapshot, voter));
  // Of the nodes that vote on the volume's state, a majority must be reachable, or all remaining ones if
  // fewer than a majority are left. Otherwise an unreachable node may be the only one that knows the latest
  // decision about the volume.
  if (left.length - away.length < Math.min(left.length, majorityOf(register))) {
    throw loss.needs(`volume "${register.name}" needs the vote of`, away.map(({ nodeId }) => nodeId));
  }
  return isOutvoted(register, loss);
}

function isOutvoted(register: Register, loss: Loss): boolean {
  return votersLeft(register, loss).length < majorityOf(register);
}

/** Returns the nodes that vote on a volume's state and that are live or may still come back. */
function votersLeft({ voters }: Register, { snapshot, ids }: Loss): Register["voters"] {
  return voters.filter((voter) => {
    const life = snapshot.nodes.get(voter.nodeId)?.life;
    return !ids.has(voter.nodeId) && life !== "revoked" && (life !== "live" || isLiveVoter(snapshot, voter));
  });
}

/**
 * Returns warnings for a volume that will be restored from a backup after its node was lost.
 *
 * One warning applies if the backup contains data that an earlier restore or failover had replaced. Further
 * warnings name those `live` volumes that are set-aside copies of this volume and may be newer than the
 * backup. Such a copy remains, for example, on the node that the volume had just left.
 */
function warningsOf({ register, atMs = 0, movedTo }: VolumePlan, live: readonly VolumeInfo[]): string[] {
  if (movedTo !== undefined) return [];
  const { name } = register;
  const copies = live.map((each) => each.register).filter((copy) =>
    isNameWithTime(copy.name, { name, sinceMs: atMs })
  );
  return [
    ...isReplaced(register, atMs)
      ? [
        `volume ${name} goes BACK to data that an earlier restore or failover had replaced, because it has no other backup`,
      ]
      : [],
    ...copies.map((copy) =>
      `volume ${name} has a copy that may be newer: ${copy.name} on ${copy.holderName}`
    ),
  ];
}

/**
 * Returns a warning that the mirror chosen for a volume's recovery may be outdated, if the lost nodes were a
 * majority of the volume's voters. That majority could have marked the mirror as out of sync without the
 * mirror's node learning of it.
 */
function mirrorWarnings({ register, mirror, stamp }: VolumePlan, outvoted: readonly Register[]): string[] {
  if (stamp !== undefined || !outvoted.includes(register)) return [];
  return [
    `volume ${register.name} may lack the latest writes, if the lost nodes kept writing ` +
    `while they were cut off from ${mirror!.nodeName}`,
  ];
}

/**
 * Returns a warning if a group of volumes is recovered with an outdated copy. Each volume drops its mirrors
 * independently, so that copy may not be from the same point in time as the other volumes.
 */
function groupWarnings({ volumes }: GroupPlan): string[] {
  if (volumes.length < 2 || volumes.every(({ stamp }) => stamp === undefined)) return [];
  const names = someOf(volumes.map(({ register }) => register.name));
  return [
    `volumes ${names} are used together, but their data may be from DIFFERENT points in time; if they must match, restore a backup afterwards`,
  ];
}

/**
 * Returns a warning if `node lost` restarts workloads that write to a network share. The share cannot reject
 * their old instances, which may still be running on the lost machine.
 */
function shareWarnings(groups: readonly GroupPlan[]): string[] {
  const names = groups.flatMap(({ workloads }) => workloads)
    .filter(({ workload, obstacle }) =>
      obstacle === undefined && exclusiveShares(workload.request).length > 0
    )
    .map(({ workload }) => workload.name);
  if (names.length === 0) return [];
  return [
    `a network share cannot reject the old instance of ${
      someOf(names)
    }; first turn the lost machine off, or two instances may write there`,
  ];
}

/** Returns why a workload is not restarted, if so. `gone` has the names of the volumes whose data is lost. */
function obstacleOf(
  workload: WorkloadInfo,
  gone: readonly string[],
): Pick<GroupPlan["workloads"][number], "obstacle" | "awaitsData"> {
  const obstacle = blockerOf(workload);
  const names = usedAmong(gone, workload);
  if (obstacle !== undefined || names.length === 0) return { obstacle };
  const choices = names.map((name) => `the data of volume ${name} is gone; ${adviseOnDiscarded(name)}`);
  const next = workload.request.replica === undefined
    ? "Then repeat this command"
    : "It then starts by itself";
  return { obstacle: `${choices.join("; also, ")}. ${next}`, awaitsData: true };
}

function blockerOf({ request, isComplete, directoryOwner }: WorkloadInfo): string | undefined {
  const again = request.replica === undefined ? "spawn it again" : "deploy it again";
  const [directory] = pinnedDirectories(request);
  const node = namedNode(request);
  const anonymous = requestedVolumes(request).find(isAnonymous);
  if (directoryOwner !== undefined) {
    return `it mounts a managed directory of the application ${directoryOwner}; ${again} once ${directoryOwner} has a new home node`;
  }
  if (directory !== undefined) {
    return `its bind mount ${directory} was on the lost node; ${howToLeave(request)}`;
  }
  if (request.homeTie !== undefined) return `${request.homeTie.reason}; ${again} on its new home node`;
  if (node !== undefined) return `it may run only on ${node}; ${again} for another node`;
  if (anonymous !== undefined) return `its anonymous volume ${anonymous} is gone; ${again}`;
  if (staysUntilExpiry(request)) {
    return `it has a time to live, and its files were on the lost node; ${again}`;
  }
  if (request.restart === "no" && request.replica === undefined) return `its restart policy is "no"`;
  if (!isComplete) return `no other node has its configuration; ${again}`;
}
