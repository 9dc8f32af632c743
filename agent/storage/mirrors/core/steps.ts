/**
 * The changes of a mirrored volume's register. All but promotions and {@linkcode lowerMinCopies} are made by the primary, and are refused once it has been
 * replaced. So if the primary drops a mirror while that mirror takes over, exactly one of them succeeds.
 *
 * @module
 */
import type { Stamp } from "../../../../runtime/mirror/stamp.ts";
import { type Epoch, rewind, takeOver } from "../../volumes/core/epochs.ts";
import {
  copiesOf,
  growsByItself,
  hasImage,
  hasMinCopies,
  minCopiesOf,
  mirrorsInSync,
  NO_LIMIT,
  PLAIN,
  stagedOf,
  wantsImage,
} from "../../volumes/core/mirroring.ts";
import type { MirrorCopy, Mirroring, Register, Update } from "../../volumes/core/register.ts";
import { afterComparison, afterError, afterSwitch, isDisputed } from "./disputes.ts";
import { continueLineage, isOutdated } from "./lineage.ts";
import { ASSUMED_BYTES, type MirrorSettings } from "./mirror_settings.ts";

/** The primary of a mirrored volume: the node that mounts it (the register's `holder`), and that node's copy. */
export type Primary = Pick<Register, "holder" | "copyId">;

/** Returns true if the register still names this node's copy as the primary. */
export function isPrimary({ holder, copyId }: Primary, value: Register | undefined): boolean {
  return value?.holder === holder && value.copyId === copyId;
}

/** Updates mirror fields without starting an epoch. It writes even if nothing changes, so that no earlier pending proposal can commit later. */
export function amend(primary: Primary, fields: Partial<Omit<Mirroring, "copies">>): Update {
  return (current) =>
    isPrimary(primary, current)
      ? { ...current, mirroring: { ...PLAIN, ...current.mirroring, ...fields } }
      : undefined;
}

/** Stores the number of copies and the size. More copies do not bring back a `minCopies` that fewer had lowered. */
export function setCopies(
  primary: Primary,
  { wanted, snapshots, requested, sizeBytes: given }: MirrorSettings,
): Update {
  return (current) => {
    const present = hasImage(current) ? current.mirroring!.sizeBytes : 0;
    const limitBytes = given || NO_LIMIT;
    // The conversion replaces the assumed size.
    const sizes = !wantsImage({ wanted, snapshots })
      ? { sizeBytes: 0, limitBytes: 0 }
      : { sizeBytes: Math.max(present, given) || ASSUMED_BYTES, limitBytes };
    const minCopies = current.mirroring?.minCopies ? minCopiesOf(current) : 0;
    const turnsMirrorsOn = wanted > 1 && (current.mirroring ?? PLAIN).wanted === 1;
    return amend(primary, {
      wanted,
      snapshots,
      requested,
      ...sizes,
      minCopies,
      ...turnsMirrorsOn && { awaitsFirstMirror: true },
    })(current);
  };
}

/** Stores the size of a volume that grows by itself. Refused if it was given one meanwhile. */
export function setOwnSize(primary: Primary, sizeBytes: number): Update {
  return (current) => growsByItself(current) ? amend(primary, { sizeBytes })(current) : undefined;
}

/** Sets `minCopies`. A raise is refused unless that many copies are in sync, so it holds from the moment at which it is stored. */
export function setMinCopies(
  primary: Primary,
  fields: Pick<Mirroring, "minCopies" | "requestedMin">,
): Update {
  return (current) => {
    const next = amend(primary, fields)(current);
    return minCopiesOf(next) > minCopiesOf(current) ? ifEnough(next) : next;
  };
}

/** Lowers `minCopies` to `count`, on an operator's decision. Any node may propose it. */
export function lowerMinCopies(count: number): Update {
  return (current) =>
    minCopiesOf(current) > count ? amend(current, { minCopies: count })(current) : undefined;
}

/** Commits the conversion from a plain directory to a disk image, which is the only copy at first, and has `imageBytes` for its file system. */
export function beginMirroring(primary: Primary, nowMs: number, imageBytes = 0): Update {
  return (current) => {
    const own = { id: primary.copyId, nodeId: primary.holder, nodeName: current.holderName, isInSync: true };
    const next = withCopies(primary, () => [own])(current);
    // The record must outlast the volume, so that a mirror that is away learns of the removal.
    return next &&
      amend(primary, {
        sizeBytes: Math.max(imageBytes, growsByItself(current) ? 0 : current.mirroring?.sizeBytes ?? 0),
        comparedAtMs: nowMs,
        differingBlocks: 0,
        isNearlyFull: false,
        isDamaged: false,
        hasError: false,
        errorCount: 0,
        lineage: undefined,
      })({
        ...next,
        hasOldCopies: true,
      });
  };
}

/** Commits the conversion back to a plain directory. */
export function endMirroring(primary: Primary): Update {
  return withCopies(primary, () => []);
}

/** Adds an empty copy that is not in sync yet. Refused if the epoch has changed since `known`, for which the copy was created. */
export function addCopy(known: Register, copy: Omit<MirrorCopy, "isInSync">): Update {
  const add = withCopies(known, (copies) => [...copies, { ...copy, isInSync: false }]);
  return (current) => isSameEpoch(current, known) ? add(current) : undefined;
}

/** Changes the mirrors of the image that a restore is preparing. The new epoch lets the nodes of removed ones delete their files. */
export function setStaged(primary: Primary, change: (staged: MirrorCopy[]) => MirrorCopy[]): Update {
  return (current) =>
    amend(primary, { staged: change(stagedOf(current)) })({ ...current, epoch: current.epoch + 1 });
}

/** Removes a mirror. Its node then deletes the file. Refused if `minCopies` needs it. */
export function removeCopy(primary: Primary, id: string): Update {
  return (current) => {
    const next = withCopies(primary, (copies) => copies.filter((copy) => copy.id !== id))(current);
    return mirrorsInSync(current).some((copy) => copy.id === id) ? ifEnough(next) : next;
  };
}

/** Marks all mirrors except `ids` as out of sync, and clears `isClean` so that the volume may be written. */
export function keepInSync(primary: Primary, ids: readonly string[]): Update {
  const kept = [primary.copyId, ...ids];
  return withCopies(
    primary,
    (copies) => copies.map((copy) => ({ ...copy, isInSync: copy.isInSync && kept.includes(copy.id) })),
  );
}

/** Like {@linkcode keepInSync}, for a mounted volume: refused if fewer than `minCopies` would be left. */
export function keepServing(primary: Primary, ids: readonly string[]): Update {
  return (current) => ifEnough(keepInSync(primary, ids)(current));
}

/**
 * Records the start of the mount `mountId`. The primary's copy and the mirrors `ids` must be equal, with the stamp `from`. If that
 * stamp shows that confirmed writes are lost, the volume is reported as restored. Refused if they are fewer than `minCopies`.
 */
export function beginMount(
  primary: Primary,
  { ids, from, mountId }: { ids: readonly string[]; from: Stamp | undefined; mountId: string },
): Update {
  return (current) => {
    const equal = [primary.copyId, ...ids];
    const next = ifEnough(
      withCopies(primary, (copies) => copies.map((copy) => ({ ...copy, isInSync: equal.includes(copy.id) })))(
        current,
      ),
    );
    const restoredAtMs = isOutdated(from, current) ? from?.atMs ?? current.createdAtMs : current.restoredAtMs;
    return next &&
      amend(primary, { lineage: continueLineage(next, { from, mountId }), hasError: false })({
        ...next,
        restoredAtMs,
      });
  };
}

/** Records a clean unmount, which has left the copies in sync equal, with the stamp `from`. */
export function endMount(primary: Primary, from: Stamp | undefined): Update {
  return (current) =>
    amend(primary, { isClean: true, lineage: continueLineage(current, { from, mountId: "" }) })(current);
}

/** Records an error in the primary's file system. Repeating it before the next mount changes nothing. */
export function recordError(primary: Primary): Update {
  return (current) => amend(primary, afterError(current))(current);
}

/** Records whether a comparison of all data has found a mirror equal. */
export function recordComparison(primary: Primary, mirror: { id: string; isEqual: boolean }): Update {
  return (current) => amend(primary, afterComparison(current, mirror))(current);
}

/** Records that the primary's copy has no other data than the disputed mirror `id`: it is equal, or blank. */
export function continueFrom(primary: Primary, id: string): Update {
  return (current) => amend(primary, afterSwitch(current, [primary.copyId, id]))(current);
}

/** Marks a mirror as in sync. It must have caught up, and already confirm each write. */
export function markInSync(primary: Primary, id: string): Update {
  return withCopies(
    primary,
    (copies) => copies.map((copy) => copy.id === id ? { ...copy, isInSync: true } : copy),
  );
}

/**
 * Promotes the mirror on node `to` to primary in place of node `from`, if it is in sync. It need not wait for a lease: once its export
 * is closed, the old primary can confirm no write. The old primary's copy stays in sync only if it was unmounted cleanly.
 */
export function promote({ from, to }: { from: string; to: string }): Update {
  return (current) => {
    const next = mirrorsInSync(current).find(({ nodeId }) => nodeId === to);
    if (current.holder !== from || next === undefined) return undefined;
    const mirroring = { ...current.mirroring!, ...afterSwitch(current, [next.id]) };
    const copies = mirroring.copies.map((copy) =>
      copy.id === current.copyId ? { ...copy, isInSync: mirroring.isClean } : copy
    );
    const holding = { holder: to, holderName: next.nodeName, copyId: next.id };
    return { ...current, ...holding, epoch: current.epoch + 1, mirroring: { ...mirroring, copies } };
  };
}

/**
 * Continues with a mirror that is not in sync and has `stamp`, for `node lost`. As after a restore, the loss is announced, the new
 * primary waits for the old lease, and all other copies are set aside. Refused if the epoch has changed since `known`.
 */
export function promoteOutdated(
  known: Register,
  { copy, stamp, nowMs }: { copy: MirrorCopy; stamp: Stamp; nowMs: number },
): Update {
  return (current) => {
    // The generation is not compared, because the same command may just have replaced the voters.
    if (!isPrimary(known, current) || current.epoch !== known.epoch) return undefined;
    const next = takeOver(current, {
      holder: copy.nodeId,
      holderName: copy.nodeName,
      copyId: copy.id,
      ...rewind(current, { atMs: stamp.atMs, untilMs: nowMs }),
    })(current)!;
    const copies = [{ ...copy, isInSync: true }];
    const lineage = continueLineage(next, { from: stamp, mountId: "" });
    return {
      ...next,
      mirroring: { ...next.mirroring!, ...afterSwitch(current, [copy.id]), copies, lineage, isClean: false },
    };
  };
}

/** Like {@linkcode promote}, but refused if the epoch has changed since `known`, as it does when the holder mounts the volume again. */
export function promoteUnchanged(known: Register, to: string): Update {
  return (current) => isSameEpoch(current, known) ? promote({ from: known.holder, to })(current) : undefined;
}

/** Undoes the promotion of a failed move. Refused after an unclean unmount: `to` may be gone, and `from` could no longer take over. */
export function giveBack(nodes: { from: string; to: string }): Update {
  return (current) => current.mirroring?.isClean ? promote(nodes)(current) : undefined;
}

/** Reports whether the node `caller` may read and write a mirror, by the latest value that the mirror's node knows. */
export function admits(value: Register, { caller, copyId }: { caller: string; copyId: string }): boolean {
  return value.holder === caller && value.copyId !== copyId &&
    lists(value, copyId);
}

/**
 * Decides what to do with a copy's file. One that the register no longer lists is deleted, or set aside if it may have writes that the
 * volume lacks. A disputed one has `diverged`, unless the volume was removed.
 */
export function actionForFile(
  file: Epoch & { id: string },
  value: Register,
): "keep" | "delete" | "set-aside" | "diverged" {
  const isPending = (value.generation - file.generation || value.epoch - file.epoch) < 0;
  if (isPending || lists(value, file.id)) return "keep";
  if (value.holder !== "" && isDisputed(value, file.id)) return "diverged";
  const isContinued = file.generation === value.generation &&
    file.epoch >= (value.mirroring?.sinceEpoch ?? Infinity);
  return isContinued ? "delete" : "set-aside";
}

function lists(value: Register, copyId: string): boolean {
  return [...copiesOf(value), ...stagedOf(value)].some(({ id }) => id === copyId);
}

function withCopies(primary: Primary, change: (copies: MirrorCopy[]) => MirrorCopy[]): Update {
  return (current) => {
    if (!isPrimary(primary, current)) return undefined;
    const mirroring = { ...PLAIN, ...current.mirroring, copies: change(copiesOf(current)), isClean: false };
    if (!mirroring.copies.some(({ id }) => isDisputed(current, id))) mirroring.differingBlocks = 0;
    if (mirroring.copies.filter(({ isInSync }) => isInSync).length > 1) delete mirroring.awaitsFirstMirror;
    return { ...current, epoch: current.epoch + 1, mirroring };
  };
}

function ifEnough(next: Register | undefined): Register | undefined {
  return next !== undefined && hasMinCopies(next) ? next : undefined;
}

/** Reports whether two values of a register have the same generation and epoch. */
export function isSameEpoch(a: Epoch, b: Epoch): boolean {
  return a.generation === b.generation && a.epoch === b.epoch;
}
