/**
 * The order in which the primary changes the register and the data path, as in Vertical Paxos (Lamport, Malkhi and Zhou, 2009).
 *
 * The invariant: every mirror that a committed or pending register value lists as in sync must confirm each write. So a mirror leaves
 * the register before it leaves the data path, and joins the data path before it joins the register.
 *
 * The data path never has fewer than `minCopies` copies. A mirror that is needed for that stays in it, so writes wait. No copy can catch
 * up meanwhile, so the driver ends the mount, and the next {@linkcode mount} makes the missing copies first.
 *
 * @module
 */
import type { CopyAge, MountIdentity } from "../../../../runtime/mirror/stamp.ts";
import {
  copiesOf,
  hasMinCopies,
  minCopiesOf,
  mirrorsInSync,
  shortage,
} from "../../volumes/core/mirroring.ts";
import type { MirrorCopy, Register, Update } from "../../volumes/core/register.ts";
import { MAX_LISTED_COPIES } from "./copy_plan.ts";
import { hasRepeatedError, isDisputed } from "./disputes.ts";
import {
  hasAllWrites,
  hasDiverged,
  isFarBehind,
  isOutdated,
  matchesCleanUnmount,
  newestCopy,
} from "./lineage.ts";
import {
  amend,
  beginMount,
  endMount,
  keepInSync,
  keepServing,
  markInSync,
  type Primary,
  removeCopy,
} from "./steps.ts";
import { adviseNodeLost } from "../../../spec/advice.ts";

/** What a procedure asks of its driver. `runtime/mirror/contract.ts` describes the operations of the data path. */
export type Effect =
  /** A compare-and-set. The driver abandons the procedure without a majority, or if this node is no longer the primary. */
  | { kind: "change"; update: Update }
  | { kind: "close-export" }
  | { kind: "inspect-own" }
  /** With `shouldRetry`, failed calls are retried for longer, because the primary's own copy may have been rolled back by a snapshot. */
  | { kind: "inspect-mirrors"; mirrors: MirrorCopy[]; shouldRetry: boolean }
  /** Makes the unmounted copy equal to a mirror. If that is disputed, the former data is kept. */
  | { kind: "fetch"; mirror: MirrorCopy; isOutdated: boolean }
  /**
   * Makes a mirror equal to the unmounted copy. One that is not in sync is marked as incomplete meanwhile. Unless it `isNeeded`, a slow
   * one fails. A disputed one fails if it differs.
   */
  | { kind: "equalize"; mirror: MirrorCopy; isNeeded: boolean }
  /** Makes the `nextChange` of the copies if that is possible, with these as overdue. */
  | { kind: "replace"; ids: string[] }
  | { kind: "mount"; mirrors: MirrorCopy[]; identity: MountIdentity }
  | { kind: "serve"; mirrors: MirrorCopy[] }
  | { kind: "unmount" };

export interface Result {
  /** After `change` and `replace`: the current value. */
  value?: Register;
  /** Id of the mirror at which the effect has failed. */
  failedId?: string;
  /** After `unmount`: whether all mirrors have all writes. */
  isClean?: boolean;
  /** After `inspect-own`. */
  own?: CopyAge;
  /** After `inspect-mirrors`, in their order. */
  ages?: MirrorAge[];
}

/** How recent a mirror's copy is. `silent`: it has not answered. `gone`: it never will, because its node is revoked or has lost the file. */
export type MirrorAge = CopyAge | "silent" | "gone";

/** A procedure of a holder. Only one runs at a time, and it can be abandoned at any point. */
export type Procedure<T = void> = Generator<Effect, T, Result>;

export interface MountOptions {
  /** Reports whether a mirror's node seems to be up. */
  isUsable: (mirror: MirrorCopy) => boolean;
  /** Returns a random id. */
  newId: () => string;
}

/**
 * Mounts the volume with the data of the newest copy in sync. Drops mirrors that fail or were rolled back. Returns the reason if the
 * volume must wait; undefined once it is mounted.
 */
export function* mount(primary: Primary, { isUsable, newId }: MountOptions): Procedure<string | undefined> {
  // This fences the former primary: it can confirm no more writes, and this copy no longer changes.
  yield { kind: "close-export" };
  const failed = new Set<string>();
  const isLeft = (mirror: MirrorCopy) => !failed.has(mirror.id) && isUsable(mirror);
  for (let value = yield* change(amend(primary, {}));;) {
    const reconciled = yield* reconcile(value, { isUsable: isLeft, failed });
    if (typeof reconciled === "string") return reconciled;
    const equal = reconciled.filter((id) => !failed.has(id));
    const ids = failed.size < MAX_LISTED_COPIES
      ? yield* replenish(value, { equal, isUsable: isLeft })
      : equal;
    const mountId = newId();
    const from = (yield* ownAge()).stamp;
    value = yield* change(beginMount(primary, { ids, from, mountId }));
    const mirrors = mirrorsInSync(value);
    const refusal = refusalOf(value, ids);
    if (refusal !== undefined) return refusal;
    const { failedId } = yield { kind: "mount", mirrors, identity: { mountId, epoch: value.epoch } };
    if (failedId === undefined) return undefined;
    failed.add(failedId);
    // The attempt may have written to only some of the others.
    value = yield* change(keepServing(primary, idsWithout(mirrors, failedId)));
  }
}

/** Shrinks the in-sync set to those of the mirrors `ids` that answer, and resumes writes. Returns the reason if too few would be left. */
export function* shrinkInSync(primary: Primary, ids: readonly string[]): Procedure<string | undefined> {
  for (;;) {
    const value = yield* change(keepServing(primary, ids));
    const mirrors = mirrorsInSync(value);
    const refusal = refusalOf(value, ids);
    if (refusal !== undefined) return refusal;
    const { failedId } = yield { kind: "serve", mirrors };
    if (failedId === undefined) return;
    ids = idsWithout(mirrors, failedId);
  }
}

/** Adds a mirror that has just caught up to those in sync. Returns whether that has succeeded, or the reason if writes must wait. */
export function* join(primary: Primary, mirror: MirrorCopy): Procedure<boolean | string> {
  const others = mirrorsInSync(yield* change(amend(primary, {}))).filter(({ id }) => id !== mirror.id);
  const { failedId } = yield { kind: "serve", mirrors: [...others, mirror] };
  if (failedId !== undefined) return (yield* shrinkInSync(primary, idsWithout(others, failedId))) ?? false;
  yield* change(markInSync(primary, mirror.id));
  return true;
}

/** Unmounts the volume. After a clean end, the next mount on any node needs no comparison. */
export function* unmount(primary: Primary): Procedure {
  if ((yield { kind: "unmount" }).isClean) yield* change(endMount(primary, (yield* ownAge()).stamp));
}

/** Returns the mirrors to pass to {@linkcode shrinkInSync}; undefined if none has failed, and the data path agrees with the register. */
export function mirrorsToKeep(
  value: Register,
  { served, failed }: { served: readonly string[]; failed: readonly string[] },
): string[] | undefined {
  const inSync = mirrorsInSync(value).map(({ id }) => id);
  const kept = served.filter((id) => inSync.includes(id) && !failed.includes(id));
  return kept.length === served.length && kept.length === inSync.length ? undefined : kept;
}

/**
 * Resynchronizes the copies in sync from the newest one. Returns the ids of the mirrors that are now equal, or why the volume must wait.
 * Adds the silent ones to `failed`, so that the mount does not wait for them again.
 */
function* reconcile(
  value: Register,
  { isUsable, failed }: { isUsable: MountOptions["isUsable"]; failed: Set<string> },
): Procedure<string[] | string> {
  const own = yield* ownAge();
  const shouldRetry = !hasAllWrites(own, value);
  const mirrors = mirrorsInSync(value).filter((mirror) => shouldRetry || isUsable(mirror));
  const ages = (yield { kind: "inspect-mirrors", mirrors, shouldRetry }).ages!;
  for (const [index, age] of ages.entries()) if (age === "silent") failed.add(mirrors[index].id);
  const answers = ages.flatMap((age, index) =>
    typeof age === "string" ? [] : { ...age, mirror: mirrors[index] }
  );
  const stamped = answers.filter(({ stamp }) => stamp !== undefined && !hasDiverged(stamp, value));
  const { hasError = false } = value.mirroring!;
  const preferred = hasError ? [...stamped, own] : [own, ...stamped];
  const newest = newestCopy<CopyAge & { mirror?: MirrorCopy }>(preferred, value);
  if (newest === undefined || isOutdated(newest.stamp, value)) {
    const awaited = mirrors.find((_, index) => ages[index] === "silent")?.nodeName;
    if (awaited !== undefined) {
      return `its copy on node "${value.holderName}" was rolled back to older data, and node "${awaited}" does not respond; ` +
        `start that node, or ${adviseNodeLost(awaited)}`;
    }
  }
  if (newest === undefined) {
    return `its copy on node "${value.holderName}" is incomplete, and no other is in sync; ` +
      `to continue with a backup, stop that node and ${adviseNodeLost(value.holderName)}`;
  }
  const lacksWrites = ({ stamp }: CopyAge) => isOutdated(stamp, value) || isFarBehind(stamp, newest.stamp);
  if (newest.mirror !== undefined) {
    const { failedId } = yield { kind: "fetch", mirror: newest.mirror, isOutdated: lacksWrites(own) };
    if (failedId !== undefined) return `its newest copy, on node "${newest.mirror.nodeName}", cannot be read`;
  }
  const equal: string[] = [];
  for (const answer of answers) {
    const { mirror, stamp } = answer;
    const isEqual = answer === newest ||
      [stamp, newest.stamp].every((each) => matchesCleanUnmount(each, value));
    // A stale mirror must leave the in-sync set before it is overwritten, because it is unusable meanwhile.
    if (!isEqual && stamp !== undefined && lacksWrites(answer)) continue;
    // Otherwise each repetition of an error would set a large mirror aside, although it is equal.
    const isNeeded = hasRepeatedError(value) || equal.length + 1 < minCopiesOf(value);
    if (isEqual || (yield { kind: "equalize", mirror, isNeeded }).failedId === undefined) {
      equal.push(mirror.id);
    }
  }
  return equal;
}

/**
 * Makes more mirrors equal to the unmounted copy until there are `minCopies`: first those that exist, then new ones. Returns their ids
 * with those that were `equal` before; too few if no more are possible now.
 */
function* replenish(
  value: Register,
  { equal, isUsable }: { equal: readonly string[]; isUsable: MountOptions["isUsable"] },
): Procedure<string[]> {
  const ids = [...equal];
  const failed: string[] = [];
  for (let changes = 0; ids.length + 1 < minCopiesOf(value) && changes <= MAX_LISTED_COPIES;) {
    const mirror = copiesOf(value).find(({ id }) => ![value.copyId, ...ids, ...failed].includes(id));
    if (mirror !== undefined) {
      (isUsable(mirror) && (yield* refill(value, mirror)) ? ids : failed).push(mirror.id);
      continue;
    }
    const { epoch } = value;
    value = (yield { kind: "replace", ids: failed }).value!;
    if (value.epoch === epoch) break;
    changes++;
  }
  return ids;
}

/** Overwrites an outdated or blank mirror with the unmounted copy, or removes a disputed one. Returns whether they are equal now. */
function* refill(value: Register, mirror: MirrorCopy): Procedure<boolean> {
  const [age] = (yield { kind: "inspect-mirrors", mirrors: [mirror], shouldRetry: false }).ages!;
  if (age === "silent") return false;
  const isReplaced = age === "gone" || isDisputed(value, mirror.id);
  if (!isReplaced) {
    const { stamp } = yield* ownAge();
    // A newer copy is set aside after the mount. One with all writes stays promotable, and is left to the next `reconcile`.
    if (isFarBehind(stamp, age.stamp)) return false;
    if (mirror.isInSync && !isOutdated(age.stamp, value) && !isFarBehind(age.stamp, stamp)) return false;
  }
  if (mirror.isInSync) yield* change(keepInSync(value, idsWithout(copiesOf(value), mirror.id)));
  if (isReplaced) {
    yield* change(removeCopy(value, mirror.id));
    return false;
  }
  return (yield { kind: "equalize", mirror: { ...mirror, isInSync: false }, isNeeded: true }).failedId ===
    undefined;
}

/** Returns the reason if `value` shows that the step to go on with only the mirrors `ids` was refused. */
function refusalOf(value: Register, ids: readonly string[]): string | undefined {
  if (hasMinCopies(value) && mirrorsInSync(value).every(({ id }) => ids.includes(id))) return undefined;
  return shortage(value, copiesOf(value).filter(({ id }) => ids.includes(id)).length + 1);
}

function* ownAge(): Procedure<CopyAge> {
  return (yield { kind: "inspect-own" }).own!;
}

function* change(update: Update): Procedure<Register> {
  return (yield { kind: "change", update }).value!;
}

function idsWithout(mirrors: readonly MirrorCopy[], id: string): string[] {
  return mirrors.map((mirror) => mirror.id).filter((other) => other !== id);
}
