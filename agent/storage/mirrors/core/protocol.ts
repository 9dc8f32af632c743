/**
 * The order in which the primary changes the register and the data path, as in Vertical Paxos (Lamport, Malkhi and Zhou, 2009).
 *
 * The invariant: every mirror that a committed or pending register value lists as in sync must confirm each write. So a mirror leaves
 * the register before it leaves the data path, and joins the data path before it joins the register.
 *
 * @module
 */
import type { CopyAge, MountIdentity } from "../../../../runtime/mirror/stamp.ts";
import { mirrorsInSync } from "../../volumes/core/mirroring.ts";
import type { MirrorCopy, Register, Update } from "../../volumes/core/register.ts";
import {
  hasAllWrites,
  hasDiverged,
  isFarBehind,
  isOutdated,
  matchesCleanUnmount,
  newestCopy,
} from "./lineage.ts";
import { amend, beginMount, endMount, keepInSync, markInSync, type Primary } from "./steps.ts";

/** What a procedure asks of its driver. `runtime/mirror/contract.ts` describes the operations of the data path. */
export type Effect =
  /** A compare-and-set. The driver abandons the procedure without a majority, or if this node is no longer the primary. */
  | { kind: "change"; update: Update }
  | { kind: "close-export" }
  | { kind: "inspect-own" }
  /** With `shouldRetry`, failed calls are retried for longer, because the primary's own copy may have been rolled back by a snapshot. */
  | { kind: "inspect-mirrors"; mirrors: MirrorCopy[]; shouldRetry: boolean }
  /** Makes the unmounted copy equal to a mirror. */
  | { kind: "fetch"; mirror: MirrorCopy; isOutdated: boolean }
  /** Makes a mirror equal to the unmounted copy. */
  | { kind: "equalize"; mirror: MirrorCopy }
  | { kind: "mount"; mirrors: MirrorCopy[]; identity: MountIdentity }
  | { kind: "serve"; mirrors: MirrorCopy[] }
  | { kind: "unmount" };

export interface Result {
  /** After `change`: the current value. */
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
  for (let value = yield* change(amend(primary, {}));;) {
    const ids = yield* reconcile(value, isUsable);
    if (typeof ids === "string") return ids;
    const mountId = newId(), from = (yield* ownAge()).stamp;
    value = yield* change(beginMount(primary, { ids, from, mountId }));
    const mirrors = mirrorsInSync(value);
    const { failedId } = yield { kind: "mount", mirrors, identity: { mountId, epoch: value.epoch } };
    if (failedId === undefined) return undefined;
    // The attempt may have written to only some of the others.
    value = yield* change(keepInSync(primary, idsWithout(mirrors, failedId)));
  }
}

/** Shrinks the in-sync set to those of the mirrors `ids` that answer, and resumes writes. */
export function* shrinkInSync(primary: Primary, ids: readonly string[]): Procedure {
  for (;;) {
    const mirrors = mirrorsInSync(yield* change(keepInSync(primary, ids)));
    const { failedId } = yield { kind: "serve", mirrors };
    if (failedId === undefined) return;
    ids = idsWithout(mirrors, failedId);
  }
}

/** Adds a mirror that has just caught up to those in sync. Returns whether that has succeeded. */
export function* join(primary: Primary, mirror: MirrorCopy): Procedure<boolean> {
  const others = mirrorsInSync(yield* change(amend(primary, {}))).filter(({ id }) => id !== mirror.id);
  const { failedId } = yield { kind: "serve", mirrors: [...others, mirror] };
  if (failedId === undefined) yield* change(markInSync(primary, mirror.id));
  else yield* shrinkInSync(primary, idsWithout(others, failedId));
  return failedId === undefined;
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

/** Resynchronizes the copies in sync from the newest one. Returns the ids of the mirrors that are now equal, or why the volume must wait. */
function* reconcile(value: Register, isUsable: MountOptions["isUsable"]): Procedure<string[] | string> {
  const own = yield* ownAge(), shouldRetry = !hasAllWrites(own, value);
  const mirrors = mirrorsInSync(value).filter((mirror) => shouldRetry || isUsable(mirror));
  const ages = (yield { kind: "inspect-mirrors", mirrors, shouldRetry }).ages!;
  const answers = ages.flatMap((age, index) =>
    typeof age === "string" ? [] : { ...age, mirror: mirrors[index] }
  );
  const stamped = answers.filter(({ stamp }) => stamp !== undefined && !hasDiverged(stamp, value));
  const newest = newestCopy<CopyAge & { mirror?: MirrorCopy }>([own, ...stamped], value);
  if (newest === undefined || isOutdated(newest.stamp, value)) {
    const awaited = mirrors.find((_, index) => ages[index] === "silent")?.nodeName;
    if (awaited !== undefined) {
      return `its copy on node "${value.holderName}" was rolled back to older data, and node "${awaited}" does not answer; ` +
        `start that node, or run "hypercore node lost ${awaited}"`;
    }
  }
  if (newest === undefined) {
    return `its copy on node "${value.holderName}" is incomplete, and no other is in sync; ` +
      `to continue with a backup, stop that node and run "hypercore node lost ${value.holderName}"`;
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
    if (isEqual || (yield { kind: "equalize", mirror }).failedId === undefined) equal.push(mirror.id);
  }
  return equal;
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
