/**
 * State transitions ("steps") of a volume's register, its replicated state. An epoch is a fencing token: it
 * increases whenever the volume may pass to another node or copy, and only the copy of the newest epoch is
 * mounted. Each step is an {@linkcode Update} that applies only to the epoch for which it was prepared.
 *
 * @module
 */
import type { VolumeCopy } from "../../../../runtime/volumes/mod.ts";
import { hasImage } from "./mirroring.ts";
import type { Register, Span, Update, Voter } from "./register.ts";

/** The fields of a volume's replicated state that identify the primary node and its copy. */
export type Holding = Pick<Register, "holder" | "holderName" | "copyId">;

/**
 * The fields of a volume's replicated state that record restores: the time of the restored data, and which
 * backups contain changes that a restore has rolled back.
 */
export type Rewind = Pick<Register, "restoredAtMs" | "replacedAfterMs" | "replacedUntilMs" | "keptSpans">;

/** The restore history of a volume that was never restored. */
export const NO_REWIND: Rewind = { restoredAtMs: 0, replacedAfterMs: 0, replacedUntilMs: 0, keptSpans: [] };

/**
 * Maximum number of `keptSpans` of a volume. These are the time spans whose backups still belong to the
 * history of the current data, although the volume was restored later. Beyond this number, the oldest spans
 * are dropped, and their backups count as rolled back.
 */
export const MAX_KEPT_SPANS = 8;

/** Identifies a period in which a volume's primary and its copy stay the same. */
export type Epoch = Pick<Register, "generation" | "epoch">;

/**
 * State of a volume's copy on a node's disk:
 *
 * - `current`: the node may mount it
 * - `foreign`: it is the newest copy, but the cluster lists it under a different node id, because the disk
 *   was moved or the node's identity was replaced
 * - `pending`: it was made for a change of the volume, such as a move, that is not known to be committed
 * - `outdated`: another copy is current, or the volume was removed
 */
export type CopyState = "current" | "foreign" | "pending" | "outdated";

/** Returns the state of a copy on the node `nodeId`. */
export function copyState(
  copy: VolumeCopy,
  { register, nodeId }: { register: Register; nodeId: string },
): CopyState {
  if (register.copyId === copy.id) return register.holder === nodeId ? "current" : "foreign";
  return (register.generation - copy.generation || register.epoch - copy.epoch) < 0 ? "pending" : "outdated";
}

/** Returns the initial replicated state (register) of a new volume. */
export function firstValue(
  volume: Pick<Register, "id" | "name" | "createdAtMs"> & Holding,
  voters: Voter[],
): Register {
  const first = { generation: 0, founder: "", version: 1, epoch: 1, stepId: "", hasOldCopies: false };
  return { ...volume, ...first, ...NO_REWIND, voters, leaseMs: 0, priorLeaseMs: 0 };
}

/**
 * Returns a volume's restore history after the volume is rolled back to its data from `atMs`. `untilMs` must
 * be at least the time of the volume's newest backup. In the result, a backup counts as rolled back unless
 * the restored data is known to descend from that backup.
 */
export function rewind(before: Rewind, { atMs, untilMs }: { atMs: number; untilMs: number }): Rewind {
  const { replacedAfterMs, replacedUntilMs, keptSpans } = before;
  const next = { restoredAtMs: atMs, replacedUntilMs: Math.max(atMs, untilMs, replacedUntilMs) };
  if (replacedUntilMs === 0 || atMs <= replacedAfterMs) {
    return { ...next, replacedAfterMs: atMs, keptSpans: [] };
  }
  // The backup being restored contains changes that an earlier restore had rolled back. In this case, only
  // this backup and the backups from before the first restore are known to be ancestors of the restored data.
  // Treat all others as rolled back.
  if (isReplaced(before, atMs)) {
    return { ...next, replacedAfterMs, keptSpans: [{ afterMs: atMs - 1, untilMs: atMs }] };
  }
  const kept = [...keptSpans, { afterMs: replacedUntilMs, untilMs: atMs }]
    .filter(({ afterMs }) => afterMs < atMs)
    .map(({ afterMs, untilMs }) => ({ afterMs, untilMs: Math.min(untilMs, atMs) }));
  return { ...next, replacedAfterMs, keptSpans: kept.slice(-MAX_KEPT_SPANS) };
}

/**
 * Returns whether the backup from `atMs` contains changes that a restore has since rolled back. The command
 * `node lost` uses such a backup only if there is no other.
 */
export function isReplaced(
  { replacedAfterMs, replacedUntilMs, keptSpans }: Rewind,
  atMs: number,
): boolean {
  const isIn = ({ afterMs, untilMs }: Span) => atMs > afterMs && atMs <= untilMs;
  return isIn({ afterMs: replacedAfterMs, untilMs: replacedUntilMs }) && !keptSpans.some(isIn);
}

/** Returns all timestamps in a volume's record of its restores from backups. */
export function historyTimes(
  { restoredAtMs, replacedAfterMs, replacedUntilMs, keptSpans }: Rewind,
): number[] {
  const kept = keptSpans.flatMap(({ afterMs, untilMs }) => [afterMs, untilMs]);
  return [restoredAtMs, replacedAfterMs, replacedUntilMs, ...kept];
}

/**
 * Returns a volume's history of restores with corrected timestamps. `corrected` maps each wrong timestamp to
 * its replacement. The replacements must preserve the order of all timestamps.
 */
export function redateHistory(history: Rewind, corrected: ReadonlyMap<number, number>): Rewind {
  const redate = (atMs: number) => corrected.get(atMs) ?? atMs;
  return {
    restoredAtMs: redate(history.restoredAtMs),
    replacedAfterMs: redate(history.replacedAfterMs),
    replacedUntilMs: redate(history.replacedUntilMs),
    keptSpans: history.keptSpans.map(({ afterMs, untilMs }) => ({
      afterMs: redate(afterMs),
      untilMs: redate(untilMs),
    })),
  };
}

/**
 * Returns the description of a volume copy that is to become current in the volume's next epoch, for example
 * after a move.
 */
export function nextCopy(current: Epoch & Pick<Register, "id">, id: string): VolumeCopy {
  return { id, volumeId: current.id, generation: current.generation, epoch: current.epoch + 1 };
}

/**
 * Returns the update of a volume's replicated state that completes a move, by making `to` the primary. Before
 * that, the old primary `from` must have durably marked its copy as released, and `to` must have all the
 * data.
 */
export function handOver(copy: VolumeCopy, { from, to }: { from: string; to: Holding }): Update {
  return (current) =>
    precedes(current, copy) && current.holder === from
      ? { ...current, ...to, epoch: current.epoch + 1 }
      : undefined;
}

/**
 * Returns the update of a volume's replicated state that aborts a move or a restore. The primary can then use
 * its copy again, and a later {@linkcode handOver} or `acceptOffer` is rejected.
 */
export function takeBack({ holder, copyId }: Pick<Holding, "holder" | "copyId">): Update {
  return (current) =>
    current.holder === holder && current.copyId === copyId
      ? { ...current, epoch: current.epoch + 1 }
      : undefined;
}

/**
 * Returns the update of a volume's replicated state that makes another node the primary, without the current
 * primary's consent. It applies only while the volume is still in the epoch `after`. The new primary must
 * wait until the old primary's lease has expired.
 */
export function takeOver(after: Epoch, to: Holding & Partial<Rewind>): Update {
  return (current) => {
    if (current.generation !== after.generation || current.epoch !== after.epoch) return undefined;
    const hasOldCopies = current.hasOldCopies || current.holder !== "";
    const priorLeaseMs = Math.max(current.priorLeaseMs, current.leaseMs);
    return {
      ...current,
      ...to,
      ...mirroringAfter(current, to),
      epoch: current.epoch + 1,
      hasOldCopies,
      priorLeaseMs,
    };
  };
}

/**
 * Returns a volume's mirror settings and list of copies for when the node `to` becomes its primary. If that
 * node uses the same copy as before, because only the node's id has changed, the mirrors stay listed.
 * Otherwise the list is emptied.
 */
function mirroringAfter({ mirroring, copyId, epoch }: Register, to: Holding): Pick<Register, "mirroring"> {
  if (mirroring === undefined) return {};
  if (to.copyId !== copyId) {
    return { mirroring: { ...mirroring, copies: [], staged: [], sinceEpoch: epoch + 1 } };
  }
  const copies = mirroring.copies.map((copy) =>
    copy.id === copyId ? { ...copy, nodeId: to.holder, nodeName: to.holderName } : copy
  );
  return { mirroring: { ...mirroring, copies } };
}

/**
 * Returns a volume's replicated state with the primary's copy invalidated, for the command `node lost`. The
 * volume then has no current copy until it is restored from a backup, or from a copy that an interrupted move
 * has left. The `holder` field stays set, so that no empty volume can take the name meanwhile.
 */
export function abandon(current: Register): Register | undefined {
  return takeOver(current, { holder: current.holder, holderName: current.holderName, copyId: "" })(current);
}

/**
 * Returns the update of a volume's replicated state which records that the new primary has waited for the
 * previous primary's lease to expire.
 */
export function endWait({ generation, epoch, holder }: Epoch & Pick<Register, "holder">): Update {
  return (current) => {
    // The wait for the previous primary's lease may end even if the volume's epoch has increased since the
    // wait began, provided that no other node has been the primary meanwhile. A mount or repair also
    // increases the epoch, but only a takeover leaves another node's lease to wait for.
    const isContinued = hasImage(current) && current.holder === holder &&
      current.mirroring.sinceEpoch <= epoch;
    return current.generation === generation && (current.epoch === epoch || isContinued) &&
        current.priorLeaseMs > 0
      ? { ...current, priorLeaseMs: 0 }
      : undefined;
  };
}

/**
 * Returns the update of a volume's replicated state that removes the volume. `by` is the id of the node that
 * proposes it. If that node is not the volume's primary, the primary may still have its copy and a valid
 * lease.
 */
export function remove(after: Epoch, by: string): Update {
  return (current) => {
    const next = takeOver(after, { holder: "", holderName: "", copyId: "", restoredAtMs: 0 })(current);
    const { holder, hasOldCopies, priorLeaseMs, mirroring } = current;
    const consented = {
      hasOldCopies,
      priorLeaseMs,
      ...(mirroring && { mirroring: { ...mirroring, copies: [], staged: [] } }),
    };
    return next && { ...next, leaseMs: 0, ...(holder === by && consented) };
  };
}

function precedes(current: Epoch, copy: VolumeCopy): boolean {
  return current.generation === copy.generation && current.epoch + 1 === copy.epoch;
}
