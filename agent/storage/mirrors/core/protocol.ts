/**
 * Defines the order in which a volume's primary changes two things, as in Vertical Paxos (Lamport, Malkhi and
 * Zhou, 2009): the register, which is the volume's replicated state and lists the in-sync mirrors, and the
 * data path, the daemons that send writes to mirrors.
 *
 * The invariant: every mirror that a committed or pending register value lists as in sync must acknowledge
 * each write. So a mirror leaves the register before it leaves the data path, and joins the data path before
 * it joins the register.
 *
 * The data path never has fewer than `minCopies` copies. A failed mirror that is needed for this minimum
 * stays in it, so writes block. No copy can resync while writes block. The caller therefore unmounts the
 * volume, and the next {@linkcode mount} first creates the missing copies.
 *
 * @module
 */
import assert from "node:assert/strict";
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

/**
 * An action that a step of the replication protocol yields, for the calling code (the driver) to perform.
 * `runtime/mirror/contract.ts` describes the operations on the daemons that replicate writes.
 */
export type Effect =
  /**
   * A compare-and-set on the volume's register, its replicated state. If there is no majority, or this node
   * is no longer the primary, the calling procedure (such as a mount) is abandoned.
   */
  | { kind: "change"; update: Update }
  | { kind: "close-export" }
  | { kind: "inspect-own" }
  /**
   * Asks the mirrors how recent their copies are. With `shouldRetry`, failed calls are retried for longer.
   * That is used if a disk snapshot may have rolled back the primary's own copy, so that a mirror may have
   * newer data.
   */
  | { kind: "inspect-mirrors"; mirrors: MirrorCopy[]; shouldRetry: boolean }
  /**
   * Overwrites the primary's unmounted copy with a mirror's data. If the two copies may differ because one of
   * them is damaged, the primary's former data is kept as a separate volume.
   */
  | { kind: "fetch"; mirror: MirrorCopy; isOutdated: boolean }
  /**
   * Overwrites a mirror with the data of the primary's unmounted copy. A mirror that is not in sync is marked
   * as incomplete meanwhile.
   *
   * Fails if the mirror is slow, unless `isNeeded` is set. Also refuses to overwrite a differing mirror if it
   * is unknown which of the two copies is damaged.
   */
  | { kind: "equalize"; mirror: MirrorCopy; isNeeded: boolean }
  /**
   * Adds or removes one copy of the volume, if possible, in order to replace the failed copies `ids`.
   * `nextChange` decides which, and treats these copies as if they had been failing for a long time.
   */
  | { kind: "replace"; ids: string[] }
  | { kind: "mount"; mirrors: MirrorCopy[]; identity: MountIdentity }
  | { kind: "serve"; mirrors: MirrorCopy[] }
  | { kind: "unmount" };

export interface Result {
  /** The volume's current replicated state. Set in the results of the effects `change` and `replace`. */
  value?: Register;
  /** If the requested operation has failed because of a mirror, the id of that mirror. */
  failedId?: string;
  /** Whether all mirrors have all writes. Set in the result of the effect `unmount`. */
  isClean?: boolean;
  /** How recent the primary's own copy of the volume is. Set in the result of the effect `inspect-own`. */
  own?: CopyAge;
  /**
   * Set in the result of `inspect-mirrors`: how recent each mirror's copy of the volume is, in the order in
   * which the mirrors were requested.
   */
  ages?: MirrorAge[];
}

/**
 * How recent a mirror's copy is. `silent`: the mirror has not responded. `gone`: it never will, because its
 * node is revoked or has lost the file.
 */
export type MirrorAge = CopyAge | "silent" | "gone";

/**
 * An operation of a volume's primary, such as a mount, as a generator that yields the I/O to perform. Only
 * one procedure runs at a time, and it can be abandoned at any point.
 */
export type Procedure<T = void> = Generator<Effect, T, Result>;

export interface MountOptions {
  /** Reports whether a mirror's node seems to be up. */
  isUsable: (mirror: MirrorCopy) => boolean;
  /** Returns a random id. */
  newId: () => string;
}

/**
 * Mounts the volume with the data of the newest in-sync copy. Drops mirrors that fail or were rolled back.
 * Returns undefined once the volume is mounted, or the reason why it must wait.
 */
export function* mount(primary: Primary, { isUsable, newId }: MountOptions): Procedure<string | undefined> {
  // Close the NBD export through which the former primary wrote to this node's copy. This fences that
  // primary: it can acknowledge no more writes, and this copy no longer changes.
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
    // Before retrying the mount, mark the failed mirror as out of sync in the volume's replicated state. The
    // failed attempt may already have written to some of the other mirrors, so the failed mirror may now lack
    // those writes.
    value = yield* change(keepServing(primary, idsWithout(mirrors, failedId)));
  }
}

/**
 * Reduces a volume's set of in-sync mirrors to those in `ids` that respond, and resumes writes. If too few
 * copies would be left, returns the reason why writes must wait.
 */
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

/**
 * Adds a mirror that has just finished its resync to the set of in-sync mirrors. Returns whether the mirror
 * was added. If the volume's writes must be paused instead, returns the reason.
 */
export function* join(primary: Primary, mirror: MirrorCopy): Procedure<boolean | string> {
  const others = mirrorsInSync(yield* change(amend(primary, {}))).filter(({ id }) => id !== mirror.id);
  const { failedId } = yield { kind: "serve", mirrors: [...others, mirror] };
  if (failedId !== undefined) return (yield* shrinkInSync(primary, idsWithout(others, failedId))) ?? false;
  yield* change(markInSync(primary, mirror.id));
  return true;
}

/** Unmounts the volume. After a clean unmount, the next mount on any node need not compare the copies. */
export function* unmount(primary: Primary): Procedure {
  if ((yield { kind: "unmount" }).isClean) yield* change(endMount(primary, (yield* ownAge()).stamp));
}

/**
 * Returns the ids of the mirrors that remain in sync after dropping the `failed` ones, for {@linkcode
 * shrinkInSync}. Returns undefined if nothing must change: no mirror has failed, and writes go to exactly the
 * mirrors that the volume's replicated state lists as in sync.
 */
export function mirrorsToKeep(
  value: Register,
  { served, failed }: { served: readonly string[]; failed: readonly string[] },
): string[] | undefined {
  const inSync = mirrorsInSync(value).map(({ id }) => id);
  const kept = served.filter((id) => inSync.includes(id) && !failed.includes(id));
  return kept.length === served.length && kept.length === inSync.length ? undefined : kept;
}

/**
 * Before a volume is mounted, makes all of its in-sync copies equal to the newest one. Returns the ids of the
 * mirrors that now equal the primary's copy, or the reason why the mount must wait. Adds unresponsive mirrors
 * to `failed`, so that the mount does not wait for them again.
 */
function* reconcile(
  value: Register,
  { isUsable, failed }: { isUsable: MountOptions["isUsable"]; failed: Set<string> },
): Procedure<string[] | string> {
  const own = yield* ownAge();
  const shouldRetry = !hasAllWrites(own, value);
  const mirrors = mirrorsInSync(value).filter((mirror) => shouldRetry || isUsable(mirror));
  const ages = yield* ask("ages", { kind: "inspect-mirrors", mirrors, shouldRetry });
  for (const [index, age] of ages.entries()) if (age === "silent") failed.add(mirrors[index].id);
  const answers = ages.flatMap((age, index) =>
    typeof age === "string" ? [] : { ...age, mirror: mirrors[index] }
  );
  const stamped = answers.filter(({ stamp }) => stamp !== undefined && !hasDiverged(stamp, value));
  const preferred = value.mirroring?.hasError ? [...stamped, own] : [own, ...stamped];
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
    // Skip a mirror that has missed writes, instead of overwriting it with the primary's data. A mirror is
    // unusable while it is overwritten, so it must first be removed from the volume's list of in-sync
    // mirrors.
    if (!isEqual && stamp !== undefined && lacksWrites(answer)) continue;
    // Whether the mount must wait until this mirror has been compared with the primary's copy, even if that
    // is slow. It must if `min_copies` needs the mirror, or after a repeated file system error. Without the
    // comparison, each such error would set the mirror aside as a diverged volume, although its data equals
    // the primary's.
    const isNeeded = hasRepeatedError(value) || equal.length + 1 < minCopiesOf(value);
    if (isEqual || (yield { kind: "equalize", mirror, isNeeded }).failedId === undefined) {
      equal.push(mirror.id);
    }
  }
  return equal;
}

/**
 * Copies the data of the primary's unmounted volume to more mirrors, until there are `minCopies` copies. Uses
 * existing mirrors first, and then new ones. `equal` lists the mirrors that already have the primary's data.
 * Returns the ids of all mirrors that have it afterwards, which may still be too few.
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
    value = yield* ask("value", { kind: "replace", ids: failed });
    if (value.epoch === epoch) break;
    changes++;
  }
  return ids;
}

/**
 * Repairs a mirror while the volume is unmounted. An outdated or blank mirror is overwritten with the
 * primary's copy. A mirror that is suspected of being damaged is removed. Returns whether the mirror now
 * equals the primary's copy.
 */
function* refill(value: Register, mirror: MirrorCopy): Procedure<boolean> {
  const [age] = yield* ask("ages", { kind: "inspect-mirrors", mirrors: [mirror], shouldRetry: false });
  if (age === "silent") return false;
  const isReplaced = age === "gone" || isDisputed(value, mirror.id);
  if (!isReplaced) {
    const { stamp } = yield* ownAge();
    // Decide whether this mirror may be overwritten with the primary's data. It may not if its data is newer;
    // that data is preserved separately after the mount. Nor may it if it is in sync and has all writes,
    // because it must remain able to become the primary. The next `reconcile` handles such a mirror.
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

/**
 * Checks the volume's replicated state `value` after the primary has asked to continue with only the mirrors
 * `ids`. Returns the reason if that request was rejected, and otherwise undefined.
 */
function refusalOf(value: Register, ids: readonly string[]): string | undefined {
  if (hasMinCopies(value) && mirrorsInSync(value).every(({ id }) => ids.includes(id))) return undefined;
  return shortage(value, copiesOf(value).filter(({ id }) => ids.includes(id)).length + 1);
}

function ownAge(): Procedure<CopyAge> {
  return ask("own", { kind: "inspect-own" });
}

function change(update: Update): Procedure<Register> {
  return ask("value", { kind: "change", update });
}

/** Yields an effect, and returns the field of its result that the driver must set for it. */
function* ask<Field extends keyof Result>(
  field: Field,
  effect: Effect,
): Procedure<NonNullable<Result[Field]>> {
  const answer = (yield effect)[field];
  assert(answer !== undefined, `the result of the effect "${effect.kind}" has "${field}"`);
  return answer;
}

function idsWithout(mirrors: readonly MirrorCopy[], id: string): string[] {
  return mirrors.map((mirror) => mirror.id).filter((other) => other !== id);
}
