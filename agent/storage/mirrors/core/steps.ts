/**
 * The changes of a mirrored volume's register. All but {@linkcode promote} are the holder's, and apply only while it is the holder: so of
 * a holder that drops a mirror and that mirror taking over, exactly one succeeds.
 *
 * @module
 */
import type { Stamp } from "../../../../runtime/mirror/stamp.ts";
import type { Epoch } from "../../volumes/core/epochs.ts";
import { copiesOf, mirrorsInSync } from "../../volumes/core/mirroring.ts";
import type { MirrorCopy, Mirroring, Register, Update } from "../../volumes/core/register.ts";
import { continueLineage, isOutdated } from "./lineage.ts";

/** A node as the holder of a volume. */
export type Tenure = Pick<Register, "holder" | "copyId">;

const PLAIN: Mirroring = {
  wanted: 1,
  requested: 0,
  sizeBytes: 0,
  copies: [],
  isClean: false,
  sinceEpoch: 0,
  comparedAtMs: 0,
  differingBlocks: 0,
  isNearlyFull: false,
  isDamaged: false,
};

/** Reports whether a tenure lasts in a value. */
export function holds({ holder, copyId }: Tenure, value: Register | undefined): boolean {
  return value?.holder === holder && value.copyId === copyId;
}

/** Sets fields within the epoch. It always writes, so that no earlier proposal can be chosen afterwards. */
export function amend(tenure: Tenure, fields: Partial<Omit<Mirroring, "copies">>): Update {
  return (current) =>
    holds(tenure, current)
      ? { ...current, mirroring: { ...PLAIN, ...current.mirroring, ...fields } }
      : undefined;
}

/** Step after which the data is in the holder's copy, and no longer in its directory. */
export function beginMirroring(tenure: Tenure, nowMs: number): Update {
  return (current) => {
    const own = { id: tenure.copyId, nodeId: tenure.holder, nodeName: current.holderName, isInSync: true };
    const next = withCopies(tenure, () => [own])(current);
    // The record must outlast the volume, so that a mirror that is away learns of the removal.
    return next &&
      amend(tenure, {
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

/** Step after which the data is in the holder's directory. */
export function endMirroring(tenure: Tenure): Update {
  return withCopies(tenure, () => []);
}

/** Step that lists a blank copy, which was made for the epoch after that of `known`. */
export function addCopy(known: Register, copy: Omit<MirrorCopy, "isInSync">): Update {
  const add = withCopies(known, (copies) => [...copies, { ...copy, isInSync: false }]);
  return (current) => isSameEpoch(current, known) ? add(current) : undefined;
}

/** Step that gives up a mirror. Its node deletes it. */
export function removeCopy(tenure: Tenure, id: string): Update {
  return withCopies(tenure, (copies) => copies.filter((copy) => copy.id !== id));
}

/** Step after which no mirrors but these are in sync, and the volume may be written. */
export function keepInSync(tenure: Tenure, ids: readonly string[]): Update {
  const kept = [tenure.copyId, ...ids];
  return withCopies(
    tenure,
    (copies) => copies.map((copy) => ({ ...copy, isInSync: copy.isInSync && kept.includes(copy.id) })),
  );
}

/**
 * Step before the mount `mountId`, when the holder's copy and the mirrors `ids` are equal and have the stamp `from`. If that is older than the
 * volume has been, operators are told as after a restore.
 */
export function beginMount(
  tenure: Tenure,
  { ids, from, mountId }: { ids: readonly string[]; from: Stamp | undefined; mountId: string },
): Update {
  return (current) => {
    const next = keepInSync(tenure, ids)(current);
    const restoredAtMs = isOutdated(from, current) ? from?.atMs ?? current.createdAtMs : current.restoredAtMs;
    return next &&
      amend(tenure, { lineage: continueLineage(next, { from, mountId }) })({ ...next, restoredAtMs });
  };
}

/** Step after a clean unmount, which has left the copies in sync equal, with the stamp `from`. */
export function endMount(tenure: Tenure, from: Stamp | undefined): Update {
  return (current) =>
    amend(tenure, { isClean: true, lineage: continueLineage(current, { from, mountId: "" }) })(current);
}

/** Step for a mirror that has caught up, and confirms each write already. */
export function markInSync(tenure: Tenure, id: string): Update {
  return withCopies(
    tenure,
    (copies) => copies.map((copy) => copy.id === id ? { ...copy, isInSync: true } : copy),
  );
}

/**
 * Step by which the mirror on the node `to` takes over from the holder `from`, if it is in sync. It need not wait for a lease: once its
 * export is closed, the former holder can confirm no write. That one's copy stays in sync only if it has unmounted cleanly.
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

/** Returns what a node does with the file of a copy that was made for an epoch. */
export function fateOfFile(file: Epoch & { id: string }, value: Register): "keep" | "delete" | "set-aside" {
  const isPending = (value.generation - file.generation || value.epoch - file.epoch) < 0;
  if (isPending || copiesOf(value).some(({ id }) => id === file.id)) return "keep";
  const isContinued = file.generation === value.generation &&
    file.epoch >= (value.mirroring?.sinceEpoch ?? Infinity);
  return isContinued ? "delete" : "set-aside";
}

function withCopies(tenure: Tenure, change: (copies: MirrorCopy[]) => MirrorCopy[]): Update {
  return (current) => {
    if (!holds(tenure, current)) return undefined;
    const mirroring = { ...PLAIN, ...current.mirroring, copies: change(copiesOf(current)), isClean: false };
    return { ...current, epoch: current.epoch + 1, mirroring };
  };
}

function isSameEpoch(a: Epoch, b: Epoch): boolean {
  return a.generation === b.generation && a.epoch === b.epoch;
}
