/**
 * Decides how `node lost` can use the remaining copies of mirrored volumes.
 *
 * @module
 */
import type { Stamp } from "../../../../runtime/mirror/stamp.ts";
import { slotOfVolume } from "../../../../runtime/volumes/generated_names.ts";
import { requestedVolumes } from "../../../spec/mounts.ts";
import { hasDiverged } from "../../../storage/mirrors/core/lineage.ts";
import { copiesOf, KEPT_FILE, minCopiesOf } from "../../../storage/volumes/core/mirroring.ts";
import type { MirrorCopy, Register } from "../../../storage/volumes/core/register.ts";
import { COPIES_WITH_SPARE, hasDefaultMinimum } from "../../../storage/volumes/core/spare.ts";
import type { NodeInfo, Snapshot, WorkloadInfo } from "./snapshot.ts";

/**
 * A copy of a volume that is out of sync but still usable. It contains the file system as a power cut would
 * have left it, at or after the time of `stamp`.
 */
export interface OutdatedCopy {
  mirror: MirrorCopy;
  stamp: Stamp;
}

/**
 * Chooses outdated copies from which to recover a group's volumes. The copies must all be on one node, and be
 * newer than the volumes' backups (`backupMs`). A backup of the whole group is preferred to copies of only
 * some volumes. `nodeId` is the node on which the group must be recovered, if any.
 */
export function chooseOutdated(
  volumes: readonly { register: Register; backupMs?: number }[],
  { snapshot, nodeId }: { snapshot: Snapshot; nodeId?: string },
): Map<Register, OutdatedCopy> {
  const usable = volumes.flatMap(({ register, backupMs = 0 }) =>
    copiesOf(register).flatMap((mirror) => {
      const stamp = usableStamp(mirror, { register, snapshot });
      const isBetter = typeof stamp !== "string" && stamp.atMs > backupMs;
      return isBetter && mirror.nodeId === (nodeId ?? mirror.nodeId) ? { register, mirror, stamp } : [];
    })
  );
  const oldestMs = (copies: OutdatedCopy[]) => Math.min(...copies.map(({ stamp }) => stamp.atMs));
  const [best = []] = [...Map.groupBy(usable, ({ mirror }) => mirror.nodeId).values()]
    .sort((a, b) => b.length - a.length || oldestMs(b) - oldestMs(a));
  if (best.length < volumes.length && volumes.every(({ backupMs }) => backupMs !== undefined)) {
    return new Map();
  }
  return new Map(best.map(({ register, ...copy }) => [register, copy]));
}

/**
 * For a volume that is recovered from a backup although some of its copies have survived, returns a warning
 * for each such copy. The warning says why the copy is not used. `ids` are the lost nodes.
 */
export function unusedCopies(
  register: Register,
  { snapshot, ids }: { snapshot: Snapshot; ids: ReadonlySet<string> },
): string[] {
  return copiesOf(register).filter(({ nodeId }) => !ids.has(nodeId)).map((mirror) => {
    const stamp = usableStamp(mirror, { register, snapshot });
    const why = typeof stamp === "string"
      ? stamp
      : "a backup is newer, or is closer in time to the data of the other volumes";
    return `the copy of volume ${register.name} on ${mirror.nodeName} is not used, because ${why}; ` +
      `the copy is kept as the file ${KEPT_FILE} in a new volume`;
  });
}

/**
 * Returns the volumes whose `min_copies` can no longer be met without the nodes `ids`, each with the `count`
 * of copies that is still possible. A default minimum falls to 1 as soon as there is no node for the spare, since
 * every reboot would otherwise stop the volume's workloads. Nodes that are only away still count.
 */
export function minimumsToLower(
  { nodes, volumes }: Snapshot,
  ids: ReadonlySet<string>,
): { register: Register; count: number }[] {
  const left = [...nodes.values()].filter(({ id, life }) => !ids.has(id) && life !== "revoked");
  return volumes.flatMap(({ register }) => {
    if (minCopiesOf(register) === 1) return [];
    const able = left.filter((node) => canHaveCopy(node, register));
    if (hasDefaultMinimum(register.mirroring)) {
      return able.length < COPIES_WITH_SPARE ? { register, count: 1 } : [];
    }
    return able.length < minCopiesOf(register) ? { register, count: Math.max(1, able.length) } : [];
  });
}

/** Returns whether a node has a copy of a volume or could store one, as far as the snapshot shows. */
export function canHaveCopy({ id, tags, refusesCopies }: NodeInfo, register: Register): boolean {
  return copiesOf(register).some(({ nodeId }) => nodeId === id) ||
    !(refusesCopies || tags.copies === "no");
}

/** Returns the names of the volumes that `node lost` has discarded, and that nothing has replaced yet. */
export function discardedNames({ discarded = [], volumes }: Snapshot): string[] {
  return discarded.map(({ name }) => name).filter((name) =>
    !volumes.some(({ register }) => register.name === name)
  );
}

/** Returns those of the volumes `names` that a workload mounts, or that its image declares. */
export function usedAmong(names: readonly string[], { request }: WorkloadInfo): string[] {
  const { replica } = request;
  return names.filter((name) =>
    requestedVolumes(request).includes(name) ||
    (replica !== undefined && slotOfVolume(name) === replica.slotId)
  );
}

/**
 * Returns the version stamp of a volume copy, which says how recent its data is, if the volume can be
 * recovered from that copy. Otherwise, returns the reason why it cannot.
 */
function usableStamp(
  { id, nodeId }: MirrorCopy,
  { register, snapshot }: { register: Register; snapshot: Snapshot },
): Stamp | string {
  const node = snapshot.nodes.get(nodeId);
  const stamp = node?.stamps?.get(id);
  if (node?.life !== "live") return "that node is unreachable";
  if (stamp?.isIncomplete) return "an unfinished resync has partly overwritten it";
  if (!stamp?.counter || register.mirroring!.lineage === undefined) {
    return "there is no record that it is complete";
  }
  return hasDiverged(stamp, register) ? "it has diverged from the primary copy" : stamp;
}
