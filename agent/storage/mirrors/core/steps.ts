/**
 * The changes of a mirrored volume's register. All but {@linkcode promote} are made by the primary, and are refused once it has been
 * replaced. So if the primary drops a mirror while that mirror takes over, exactly one of them succeeds.
 *
 * @module
 */
import type { Stamp } from "../../../../runtime/mirror/stamp.ts";
import type { Epoch } from "../../volumes/core/epochs.ts";
import { copiesOf, mirrorsInSync, PLAIN } from "../../volumes/core/mirroring.ts";
import type { MirrorCopy, Mirroring, Register, Update } from "../../volumes/core/register.ts";
import { continueLineage, isOutdated } from "./lineage.ts";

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

/** Commits the conversion from a plain directory to a disk image, which is the only copy at first. */
export function beginMirroring(primary: Primary, nowMs: number): Update {
  return (current) => {
    const own = { id: primary.copyId, nodeId: primary.holder, nodeName: current.holderName, isInSync: true };
    const next = withCopies(primary, () => [own])(current);
    // The record must outlast the volume, so that a mirror that is away learns of the removal.
    return next &&
      amend(primary, {
        comparedAtMs: nowMs,
        differingBlocks: 0,
        isNearlyFull: false,
        isDamaged: false,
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

/** Removes a mirror. Its node then deletes the file. */
export function removeCopy(primary: Primary, id: string): Update {
  return withCopies(primary, (copies) => copies.filter((copy) => copy.id !== id));
}

/** Marks all mirrors except `ids` as out of sync, and clears `isClean` so that the volume may be written. */
export function keepInSync(primary: Primary, ids: readonly string[]): Update {
  const kept = [primary.copyId, ...ids];
  return withCopies(
    primary,
    (copies) => copies.map((copy) => ({ ...copy, isInSync: copy.isInSync && kept.includes(copy.id) })),
  );
}

/**
 * Records the start of the mount `mountId`. The primary's copy and the mirrors `ids` must be equal, with the stamp `from`. If that
 * stamp shows that confirmed writes are lost, the volume is reported as restored.
 */
export function beginMount(
  primary: Primary,
  { ids, from, mountId }: { ids: readonly string[]; from: Stamp | undefined; mountId: string },
): Update {
  return (current) => {
    const next = keepInSync(primary, ids)(current);
    const restoredAtMs = isOutdated(from, current) ? from?.atMs ?? current.createdAtMs : current.restoredAtMs;
    return next &&
      amend(primary, { lineage: continueLineage(next, { from, mountId }) })({ ...next, restoredAtMs });
  };
}

/** Records a clean unmount, which has left the copies in sync equal, with the stamp `from`. */
export function endMount(primary: Primary, from: Stamp | undefined): Update {
  return (current) =>
    amend(primary, { isClean: true, lineage: continueLineage(current, { from, mountId: "" }) })(current);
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
    const mirroring = current.mirroring!;
    const copies = mirroring.copies.map((copy) =>
      copy.id === current.copyId ? { ...copy, isInSync: mirroring.isClean } : copy
    );
    const holding = { holder: to, holderName: next.nodeName, copyId: next.id };
    return { ...current, ...holding, epoch: current.epoch + 1, mirroring: { ...mirroring, copies } };
  };
}

/** Reports whether the node `caller` may read and write a mirror, by the latest value that the mirror's node knows. */
export function admits(value: Register, { caller, copyId }: { caller: string; copyId: string }): boolean {
  return value.holder === caller && value.copyId !== copyId &&
    copiesOf(value).some(({ id }) => id === copyId);
}

/**
 * Decides what to do with a copy's file. One that the register no longer lists is deleted, or set aside if it may have writes that the
 * volume lacks.
 */
export function actionForFile(
  file: Epoch & { id: string },
  value: Register,
): "keep" | "delete" | "set-aside" {
  const isPending = (value.generation - file.generation || value.epoch - file.epoch) < 0;
  if (isPending || copiesOf(value).some(({ id }) => id === file.id)) return "keep";
  const isContinued = file.generation === value.generation &&
    file.epoch >= (value.mirroring?.sinceEpoch ?? Infinity);
  return isContinued ? "delete" : "set-aside";
}

function withCopies(primary: Primary, change: (copies: MirrorCopy[]) => MirrorCopy[]): Update {
  return (current) => {
    if (!isPrimary(primary, current)) return undefined;
    const mirroring = { ...PLAIN, ...current.mirroring, copies: change(copiesOf(current)), isClean: false };
    return { ...current, epoch: current.epoch + 1, mirroring };
  };
}

function isSameEpoch(a: Epoch, b: Epoch): boolean {
  return a.generation === b.generation && a.epoch === b.epoch;
}
