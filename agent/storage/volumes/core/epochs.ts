/**
 * The steps from one epoch of a volume to the next, and what an epoch means for the copies on disks. Each step is an
 * {@linkcode Update} that applies only to the epoch for which it was prepared.
 *
 * @module
 */
import type { VolumeCopy } from "../../../../runtime/volumes/mod.ts";
import { isMirrored } from "./mirroring.ts";
import type { Register, Span, Update, Voter } from "./register.ts";

/** The fields of a register that name a node and its copy. */
export type Holding = Pick<Register, "holder" | "holderName" | "copyId">;

/** The fields of a register that say to which time its data went back. */
export type Rewind = Pick<Register, "restoredAtMs" | "replacedAfterMs" | "replacedUntilMs" | "keptSpans">;

/** The fields of a volume that was never restored. */
export const NO_REWIND: Rewind = { restoredAtMs: 0, replacedAfterMs: 0, replacedUntilMs: 0, keptSpans: [] };

/** Maximum number of a register's `keptSpans`. The backups of an older one count as replaced. */
export const MAX_KEPT_SPANS = 8;

/** An epoch of a volume. */
export type Epoch = Pick<Register, "generation" | "epoch">;

/**
 * State of a copy on a node's disk:
 *
 * - `current`: the node may mount it
 * - `foreign`: it is the newest, but its holder has another node id, because the disk was moved or the identity was replaced
 * - `pending`: it was made for an epoch that is not known to have begun
 * - `outdated`: another copy counts, or the volume was removed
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

/** Returns the first value of a new volume's register. */
export function firstValue(
  volume: Pick<Register, "id" | "name" | "createdAtMs"> & Holding,
  voters: Voter[],
): Register {
  const first = { generation: 0, founder: "", version: 1, epoch: 1, stepId: "", hasOldCopies: false };
  return { ...volume, ...first, ...NO_REWIND, voters, leaseMs: 0, priorLeaseMs: 0 };
}

/**
 * Returns the fields of a volume that continues with its data of `atMs`. No backup of the data that it had is later than `untilMs`.
 * Where the fields cannot tell whether the data of a time has led to that of `atMs`, it counts as replaced.
 */
export function rewind(before: Rewind, { atMs, untilMs }: { atMs: number; untilMs: number }): Rewind {
  const { replacedAfterMs, replacedUntilMs, keptSpans } = before;
  const next = { restoredAtMs: atMs, replacedUntilMs: Math.max(atMs, untilMs, replacedUntilMs) };
  if (replacedUntilMs === 0 || atMs <= replacedAfterMs) {
    return { ...next, replacedAfterMs: atMs, keptSpans: [] };
  }
  // An operator brings replaced data back. Only the time before all restores is known to have led to it.
  if (isReplaced(before, atMs)) {
    return { ...next, replacedAfterMs, keptSpans: [{ afterMs: atMs - 1, untilMs: atMs }] };
  }
  const kept = [...keptSpans, { afterMs: replacedUntilMs, untilMs: atMs }]
    .filter(({ afterMs }) => afterMs < atMs)
    .map(({ afterMs, untilMs }) => ({ afterMs, untilMs: Math.min(untilMs, atMs) }));
  return { ...next, replacedAfterMs, keptSpans: kept.slice(-MAX_KEPT_SPANS) };
}

/** Reports whether a restore has replaced the data that a volume had at `atMs`. Only an operator may bring that back. */
export function isReplaced(
  { replacedAfterMs, replacedUntilMs, keptSpans }: Rewind,
  atMs: number,
): boolean {
  const isIn = ({ afterMs, untilMs }: Span) => atMs > afterMs && atMs <= untilMs;
  return isIn({ afterMs: replacedAfterMs, untilMs: replacedUntilMs }) && !keptSpans.some(isIn);
}

/** Returns the description of a copy that is made for the epoch after `current`. */
export function nextCopy(current: Epoch & Pick<Register, "id">, id: string): VolumeCopy {
  return { id, volumeId: current.id, generation: current.generation, epoch: current.epoch + 1 };
}

/** Step of a move: the holder `from` has stored that it releases its copy, and the next holder has received all its data. */
export function handOver(copy: VolumeCopy, { from, to }: { from: string; to: Holding }): Update {
  return (current) =>
    precedes(current, copy) && current.holder === from
      ? { ...current, ...to, epoch: current.epoch + 1 }
      : undefined;
}

/** Step that makes a released copy usable again. The move for which it was released can no longer complete. */
export function takeBack({ holder, copyId }: Pick<Holding, "holder" | "copyId">): Update {
  return (current) =>
    current.holder === holder && current.copyId === copyId
      ? { ...current, epoch: current.epoch + 1 }
      : undefined;
}

/** Step of a restore in place: the holder has stopped the workloads of the copy `oldCopyId`, and continues with another one. */
export function replaceCopy(oldCopyId: string, to: Holding & Rewind): Update {
  return (current) =>
    current.holder === to.holder && current.copyId === oldCopyId
      ? { ...current, ...to, epoch: current.epoch + 1 }
      : undefined;
}

/**
 * Step of a failover to a backup. Unless the volume was abandoned, it is refused for one without a lease, whose holder would not stop,
 * and for a mirrored one, which must lose no write.
 */
export function failOver(...[after, to]: Parameters<typeof takeOver>): Update {
  return (current) =>
    (current.leaseMs > 0 && !isMirrored(current)) || current.copyId === ""
      ? takeOver(after, to)(current)
      : undefined;
}

/** Step that needs no consent of the holder of the epoch `after`. The next holder waits for the end of its lease. */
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

/** Returns the mirrors after a takeover. They continue only if it is with the same copy, whose node has a new id. */
function mirroringAfter({ mirroring, copyId, epoch }: Register, to: Holding): Pick<Register, "mirroring"> {
  if (mirroring === undefined) return {};
  if (to.copyId !== copyId) return { mirroring: { ...mirroring, copies: [], sinceEpoch: epoch + 1 } };
  const copies = mirroring.copies.map((copy) =>
    copy.id === copyId ? { ...copy, nodeId: to.holder, nodeName: to.holderName } : copy
  );
  return { mirroring: { ...mirroring, copies } };
}

/**
 * Step of an operator's decision that the holder is lost: no copy counts until a backup, or the copy of an undecided move, takes over.
 * The holder stays, so that no empty volume can take the name meanwhile.
 */
export function abandon(current: Register): Register | undefined {
  return takeOver(current, { holder: current.holder, holderName: current.holderName, copyId: "" })(current);
}

/** Notes that the holder of an epoch has waited for the lease of its predecessor. */
export function endWait({ generation, epoch }: Epoch): Update {
  return (current) =>
    current.generation === generation && current.epoch === epoch && current.priorLeaseMs > 0
      ? { ...current, priorLeaseMs: 0 }
      : undefined;
}

/** Step that ends a volume. `by` is the node that proposes it: the holder removes a volume, any other node gives it up. */
export function remove(after: Epoch, by: string): Update {
  return (current) => {
    const next = takeOver(after, { holder: "", holderName: "", copyId: "", restoredAtMs: 0 })(current);
    const { holder, hasOldCopies, priorLeaseMs, mirroring } = current;
    const consented = {
      hasOldCopies,
      priorLeaseMs,
      ...(mirroring && { mirroring: { ...mirroring, copies: [] } }),
    };
    return next && { ...next, leaseMs: 0, ...(holder === by && consented) };
  };
}

function precedes(current: Epoch, copy: VolumeCopy): boolean {
  return current.generation === copy.generation && current.epoch + 1 === copy.epoch;
}
