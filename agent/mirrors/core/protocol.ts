/**
 * The order in which a holder changes its register and its data path, as in Vertical Paxos (Lamport, Malkhi and Zhou, 2009).
 *
 * The invariant: the mirrors that must confirm a write include all that are in sync by any value that is chosen, or can still be. So a
 * mirror leaves the register before it leaves the data path, and joins the data path before it joins the register.
 *
 * @module
 */
import { mirrorsInSync } from "../../volumes/core/mirroring.ts";
import type { MirrorCopy, Register, Update } from "../../volumes/core/register.ts";
import { amend, keepInSync, markInSync, type Tenure } from "./steps.ts";

/** What a procedure asks of its driver. `runtime/mirror/contract.ts` describes the operations of the data path. */
export type Effect =
  /** A compare-and-set. The driver abandons the procedure without a majority, or if the tenure has ended. */
  | { kind: "change"; update: Update }
  | { kind: "close-export" }
  /** Makes a mirror equal to the unmounted copy. */
  | { kind: "equalize"; mirror: MirrorCopy }
  | { kind: "mount" | "serve"; mirrors: MirrorCopy[] }
  | { kind: "unmount" };

/** Result of an {@linkcode Effect}. */
export interface Result {
  /** After `change`: the current value. */
  value?: Register;
  /** Id of the mirror at which the effect has failed. */
  failedId?: string;
  /** After `unmount`: whether all mirrors have all writes. */
  isClean?: boolean;
}

/** A procedure of a holder. Only one runs at a time, and it can be abandoned at any point. */
export type Procedure<T = void> = Generator<Effect, T, Result>;

/** Mounts the volume with the mirrors in sync. Drops those that fail, or that are not `isUsable`. */
export function* mount(tenure: Tenure, isUsable: (mirror: MirrorCopy) => boolean): Procedure {
  // From here on a former holder confirms nothing, and this copy no longer changes.
  yield { kind: "close-export" };
  const value = yield* change(amend(tenure, {}));
  const equal: string[] = [];
  for (const mirror of mirrorsInSync(value).filter(isUsable)) {
    if (value.mirroring!.isClean || (yield { kind: "equalize", mirror }).failedId === undefined) {
      equal.push(mirror.id);
    }
  }
  yield* connect(tenure, { kind: "mount", ids: equal });
}

/** Continues with those of the mirrors `ids` that are in sync and answer. */
export function narrow(tenure: Tenure, ids: readonly string[]): Procedure {
  return connect(tenure, { kind: "serve", ids });
}

/** Adds a mirror that has just caught up to those in sync. Returns whether that has succeeded. */
export function* join(tenure: Tenure, mirror: MirrorCopy): Procedure<boolean> {
  const others = mirrorsInSync(yield* change(amend(tenure, {}))).filter(({ id }) => id !== mirror.id);
  const { failedId } = yield { kind: "serve", mirrors: [...others, mirror] };
  if (failedId === undefined) yield* change(markInSync(tenure, mirror.id));
  else yield* narrow(tenure, idsWithout(others, failedId));
  return failedId === undefined;
}

/** Unmounts the volume. After a clean end, the next mount on any node needs no comparison. */
export function* unmount(tenure: Tenure): Procedure {
  if ((yield { kind: "unmount" }).isClean) yield* change(amend(tenure, { isClean: true }));
}

/** Returns the mirrors to which a holder must {@linkcode narrow} its data path; undefined if that works and agrees with the register. */
export function mirrorsToKeep(
  value: Register,
  { served, failed }: { served: readonly string[]; failed: readonly string[] },
): string[] | undefined {
  const inSync = mirrorsInSync(value).map(({ id }) => id);
  const kept = served.filter((id) => inSync.includes(id) && !failed.includes(id));
  return kept.length === served.length && kept.length === inSync.length ? undefined : kept;
}

function* connect(
  tenure: Tenure,
  { kind, ids }: { kind: "mount" | "serve"; ids: readonly string[] },
): Procedure {
  for (;;) {
    const mirrors = mirrorsInSync(yield* change(keepInSync(tenure, ids)));
    const { failedId } = yield { kind, mirrors };
    if (failedId === undefined) return;
    ids = idsWithout(mirrors, failedId);
  }
}

function* change(update: Update): Procedure<Register> {
  return (yield { kind: "change", update }).value!;
}

function idsWithout(mirrors: readonly MirrorCopy[], id: string): string[] {
  return mirrors.map((mirror) => mirror.id).filter((other) => other !== id);
}
