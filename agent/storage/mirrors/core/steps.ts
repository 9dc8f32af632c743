/**
 * The possible updates to a mirrored volume's replicated state. Except for promotions and {@linkcode
 * lowerMinCopies}, they are made by the primary, and are rejected once that primary has been replaced. So if
 * the primary drops a mirror while that mirror takes over, exactly one of the two updates succeeds.
 *
 * @module
 */
import assert from "node:assert/strict";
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
import {
  chosenCopiesOf,
  COPIES_WITH_SPARE,
  DEFAULT_MIN_COPIES,
  hasDefaultMinimum,
} from "../../volumes/core/spare.ts";
import { afterComparison, afterError, afterSwitch, isDisputed } from "./disputes.ts";
import { continueLineage, isOutdated } from "./lineage.ts";
import { ASSUMED_BYTES, type MirrorSettings } from "./mirror_settings.ts";

/** The primary of a mirrored volume: the node that mounts it (the register's `holder`), and that node's copy. */
export type Primary = Pick<Register, "holder" | "copyId">;

/** Returns true if the volume's replicated state, `value`, still names this node's copy as the primary. */
export function isPrimary({ holder, copyId }: Primary, value: Register | undefined): boolean {
  return value?.holder === holder && value.copyId === copyId;
}

/**
 * Returns an update that sets mirroring fields in a volume's replicated state, without starting a new epoch.
 * The update goes through a Paxos round even if no field changes, which prevents an earlier, still pending
 * proposal from committing later.
 */
export function amend(primary: Primary, fields: Partial<Omit<Mirroring, "copies">>): Update {
  return (current) =>
    isPrimary(primary, current)
      ? { ...current, mirroring: { ...PLAIN, ...current.mirroring, ...fields } }
      : undefined;
}

/** Returns the update that marks exactly the copies `ids` as slow, without starting a new epoch. */
export function markSlow(primary: Primary, ids: readonly string[]): Update {
  return (current) => {
    if (!isPrimary(primary, current) || current.mirroring === undefined) return undefined;
    const copies = current.mirroring.copies.map(({ isSlow: _, ...copy }) =>
      ids.includes(copy.id) ? { ...copy, isSlow: true } : copy
    );
    return { ...current, mirroring: { ...current.mirroring, copies } };
  };
}

/**
 * Returns the update of a volume's replicated state that sets its number of copies and its size. Lowering the
 * number of copies below `minCopies` also lowers `minCopies`. Turning mirrors on clears an earlier minimum.
 */
export function setCopies(
  primary: Primary,
  { wanted, defaultsFor, snapshots, requested, sizeBytes: given, allowsOneCopy }: MirrorSettings,
): Update {
  return (current) => {
    const present = hasImage(current) ? current.mirroring.sizeBytes : 0;
    const limitBytes = given || NO_LIMIT;
    // Compute the size of the volume's disk image. If there is neither a configured size nor an image yet,
    // use a placeholder. The real size is set when the volume is converted to a disk image.
    const sizes = !wantsImage({ wanted, snapshots })
      ? { sizeBytes: 0, limitBytes: 0 }
      : { sizeBytes: Math.max(present, given) || ASSUMED_BYTES, limitBytes };
    const turnsMirrorsOn = wanted > 1 && (current.mirroring ?? PLAIN).wanted === 1;
    const kept = current.mirroring?.minCopies && !turnsMirrorsOn ? minCopiesOf(current) : 0;
    const minCopies = allowsOneCopy ? 1 : kept;
    return amend(primary, {
      wanted,
      defaultsFor,
      snapshots,
      requested,
      ...sizes,
      minCopies,
      ...turnsMirrorsOn && { awaitsFirstMirror: true, requestedMin: 0 },
    })(current);
  };
}

/**
 * Stores the size of a volume that grows automatically. Rejected if the volume has been given a fixed size in
 * the meantime.
 */
export function setOwnSize(primary: Primary, sizeBytes: number): Update {
  return (current) => growsByItself(current) ? amend(primary, { sizeBytes })(current) : undefined;
}

/**
 * Sets a volume's `minCopies`, the number of copies that must have each write. An increase is rejected unless
 * that many copies are in sync, so the guarantee holds from the moment it is stored. The minimum is the
 * owner's choice, so the volume no longer has a spare.
 */
export function setMinCopies(
  primary: Primary,
  fields: Pick<Mirroring, "minCopies" | "requestedMin">,
): Update {
  return (current) => {
    const chosen = { wanted: chosenCopiesOf(current.mirroring), defaultsFor: undefined };
    const next = amend(primary, { ...fields, ...chosen })(current);
    return minCopiesOf(next) > minCopiesOf(current) ? ifEnough(next) : next;
  };
}

/**
 * Gives a volume with the default minimum a spare, or takes the spare away. The minimum stays as it is.
 * Rejected if the owner has set a minimum in the meantime.
 */
export function setSpare(primary: Primary, hasSpare: boolean): Update {
  return (current) => {
    if (!hasDefaultMinimum(current.mirroring)) return undefined;
    const defaultsFor = chosenCopiesOf(current.mirroring);
    return amend(primary, { wanted: hasSpare ? COPIES_WITH_SPARE : defaultsFor, defaultsFor })(current);
  };
}

/**
 * Puts the default minimum in force. Rejected unless the spare is in sync too, because the loss of one mirror
 * would otherwise stop the volume's workloads. With `awayCount`, the spare may wait for a node that is away.
 */
export function raiseDefaultMinimum(primary: Primary, awayCount = 0): Update {
  return (current) => {
    const { mirroring } = current;
    const count = Math.min(
      mirrorsInSync(current).length + 1 + Math.min(awayCount, 1),
      mirroring?.wanted ?? 1,
    );
    if (!hasDefaultMinimum(mirroring) || count < COPIES_WITH_SPARE) return undefined;
    return amend(primary, { minCopies: DEFAULT_MIN_COPIES, defaultsFor: chosenCopiesOf(mirroring) })(current);
  };
}

/**
 * Returns the update of a volume's replicated state that lowers `minCopies` to `count`, on an operator's
 * decision. Any node may propose it, not only the primary. A default minimum remains a default.
 */
export function lowerMinCopies(count: number): Update {
  return (current) =>
    minCopiesOf(current) > count ? amend(current, { minCopies: count })(current) : undefined;
}

/**
 * Commits the conversion from a plain directory to a disk image. The image is the only copy at first, and its
 * file system has the size `imageBytes`.
 */
export function beginMirroring(primary: Primary, nowMs: number, imageBytes = 0): Update {
  return (current) => {
    const own = { id: primary.copyId, nodeId: primary.holder, nodeName: current.holderName, isInSync: true };
    const next = withCopies(primary, () => [own])(current);
    // Set `hasOldCopies`, so that the volume's replicated record is kept after the volume is removed. A
    // mirror that was down during the removal then learns of it from that record.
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

/**
 * Returns the update of a volume's replicated state that commits its conversion from a disk image back to a
 * plain directory.
 */
export function endMirroring(primary: Primary): Update {
  return withCopies(primary, () => []);
}

/**
 * Returns an update of a volume's replicated state that adds an empty copy, which is not in sync yet.
 * Rejected if the volume's epoch has changed since `known`, the state for which the copy was created.
 */
export function addCopy(known: Register, copy: Omit<MirrorCopy, "isInSync">): Update {
  const add = withCopies(known, (copies) => [...copies, { ...copy, isInSync: false }]);
  return (current) => isSameEpoch(current, known) ? add(current) : undefined;
}

/**
 * Returns an update of a volume's replicated state that changes the mirrors of the disk image which a restore
 * is preparing. It also starts a new epoch, so that the nodes of removed mirrors can delete their files.
 */
export function setStaged(primary: Primary, change: (staged: MirrorCopy[]) => MirrorCopy[]): Update {
  return (current) =>
    amend(primary, { staged: change(stagedOf(current)) })({ ...current, epoch: current.epoch + 1 });
}

/**
 * Removes a mirror, whose node then deletes the file. Rejected if fewer than `minCopies` in-sync copies would
 * remain.
 */
export function removeCopy(primary: Primary, id: string): Update {
  return (current) => {
    const next = withCopies(primary, (copies) => copies.filter((copy) => copy.id !== id))(current);
    return mirrorsInSync(current).some((copy) => copy.id === id) ? ifEnough(next) : next;
  };
}

/**
 * Returns the update of a volume's replicated state that marks all mirrors except `ids` as out of sync. The
 * update also clears `isClean`, which must happen before the volume is written to.
 */
export function keepInSync(primary: Primary, ids: readonly string[]): Update {
  const kept = [primary.copyId, ...ids];
  return withCopies(
    primary,
    (copies) => copies.map((copy) => ({ ...copy, isInSync: copy.isInSync && kept.includes(copy.id) })),
  );
}

/**
 * Returns an update for a mounted volume that marks all mirrors except `ids` as out of sync. Unlike
 * {@linkcode keepInSync}, the update is rejected if fewer than `minCopies` copies would remain in sync.
 */
export function keepServing(primary: Primary, ids: readonly string[]): Update {
  return (current) => ifEnough(keepInSync(primary, ids)(current));
}

/**
 * Returns the update of a volume's replicated state that records the start of the mount `mountId`. The
 * primary's copy and the mirrors `ids` must be identical, at the version `from`. If that version lacks
 * acknowledged writes, the volume is reported as restored. The update is rejected if these copies are fewer
 * than `minCopies`.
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

/**
 * Returns the update of a volume's replicated state that records a clean unmount. All in-sync copies then
 * have the same data, with the version stamp `from`.
 */
export function endMount(primary: Primary, from: Stamp | undefined): Update {
  return (current) =>
    amend(primary, { isClean: true, lineage: continueLineage(current, { from, mountId: "" }) })(current);
}

/**
 * Returns an update of a volume's replicated state that records a file system error on the primary. Recording
 * another error before the next mount changes nothing.
 */
export function recordError(primary: Primary): Update {
  return (current) => amend(primary, afterError(current))(current);
}

/**
 * Returns an update of a volume's replicated state that records whether a full comparison has found a
 * mirror's data equal to the primary's.
 */
export function recordComparison(primary: Primary, mirror: { id: string; isEqual: boolean }): Update {
  return (current) => amend(primary, afterComparison(current, mirror))(current);
}

/**
 * Returns an update of the volume's replicated state that makes the data of the mirror `id` authoritative,
 * although that mirror was suspected of being damaged. Nothing is lost by this, because the primary's copy is
 * either equal to the mirror or blank.
 */
export function continueFrom(primary: Primary, id: string): Update {
  return (current) => amend(primary, afterSwitch(current, [primary.copyId, id]))(current);
}

/**
 * Marks a mirror as in sync. The mirror must have finished its resync, and must already acknowledge every
 * write.
 */
export function markInSync(primary: Primary, id: string): Update {
  return withCopies(
    primary,
    (copies) => copies.map((copy) => copy.id === id ? { ...copy, isInSync: true } : copy),
  );
}

/**
 * Makes the mirror on the node `to` the volume's primary in place of the node `from`, if that mirror is in
 * sync. There is no need to wait for the old primary's lease to expire. Once the mirror stops accepting its
 * writes, the old primary cannot complete any write. The old primary's copy stays in sync only if it was
 * unmounted cleanly.
 */
export function promote({ from, to }: { from: string; to: string }): Update {
  return (current) => {
    const next = mirrorsInSync(current).find(({ nodeId }) => nodeId === to);
    if (current.holder !== from || !hasImage(current) || next === undefined) return undefined;
    const mirroring = { ...current.mirroring, ...afterSwitch(current, [next.id]) };
    const copies = mirroring.copies.map((copy) =>
      copy.id === current.copyId ? { ...copy, isInSync: mirroring.isClean } : copy
    );
    const holding = { holder: to, holderName: next.nodeName, copyId: next.id };
    return { ...current, ...holding, epoch: current.epoch + 1, mirroring: { ...mirroring, copies } };
  };
}

/**
 * Returns the update of a volume's replicated state that makes an out-of-sync mirror the primary, for the
 * command `node lost`. `stamp` is the version of that mirror's data.
 *
 * As after a restore, the data loss is announced, the new primary waits for the old primary's lease to
 * expire, and all other copies are set aside. The update is rejected if the volume's epoch has changed since
 * `known` was read.
 */
export function promoteOutdated(
  known: Register,
  { copy, stamp, nowMs }: { copy: MirrorCopy; stamp: Stamp; nowMs: number },
): Update {
  return (current) => {
    // Compare only the volume's epoch, and not its generation. The generation changes when the nodes that
    // vote on the volume are replaced, which the same `node lost` command may just have done.
    if (!isPrimary(known, current) || current.epoch !== known.epoch || !hasImage(current)) return undefined;
    const next = takeOver(current, {
      holder: copy.nodeId,
      holderName: copy.nodeName,
      copyId: copy.id,
      ...rewind(current, { atMs: stamp.atMs, untilMs: nowMs }),
    })(current);
    assert(next?.mirroring, "a takeover from the current epoch succeeds, and keeps the settings");
    const copies = [{ ...copy, isInSync: true }];
    const lineage = continueLineage(next, { from: stamp, mountId: "" });
    return {
      ...next,
      mirroring: { ...next.mirroring, ...afterSwitch(current, [copy.id]), copies, lineage, isClean: false },
    };
  };
}

/**
 * Returns an update that makes the mirror on the node `to` the volume's primary, like {@linkcode promote}.
 * The update is rejected if the volume's epoch differs from the one in `known`, for example because the
 * primary has mounted the volume again.
 */
export function promoteUnchanged(known: Register, to: string): Update {
  return (current) => isSameEpoch(current, known) ? promote({ from: known.holder, to })(current) : undefined;
}

/**
 * Returns the update of a volume's replicated state that makes the original node (`to`) the primary again,
 * after a move to the node `from` has failed. The update applies only if the volume was unmounted cleanly.
 * After an unclean unmount, it would mark the copy on `from` as out of sync, so `from` could not take over if
 * `to` turned out to be gone.
 */
export function giveBack(nodes: { from: string; to: string }): Update {
  return (current) => current.mirroring?.isClean ? promote(nodes)(current) : undefined;
}

/**
 * Returns whether the node `caller` may read and write the mirror `copyId`. Only the volume's primary may,
 * according to `value`, the volume's replicated state as the mirror's node knows it.
 */
export function admits(value: Register, { caller, copyId }: { caller: string; copyId: string }): boolean {
  return value.holder === caller && value.copyId !== copyId &&
    lists(value, copyId);
}

/**
 * Decides what to do with the file of a volume copy, given the volume's replicated state `value`.
 * - A file that the state still lists is kept.
 * - An unlisted file is deleted, or set aside if it may have writes that the volume lacks.
 * - An unlisted file that was found to differ from the other copies is reported as `diverged`, unless the
 *   volume was removed.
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

/** Reports whether two versions of a volume's replicated state have the same generation and epoch. */
export function isSameEpoch(a: Epoch, b: Epoch): boolean {
  return a.generation === b.generation && a.epoch === b.epoch;
}
