/**
 * Decides what happens to a volume's spare and default minimum after the volume was created.
 *
 * The minimum rises by itself. It falls only through an operator's command that leaves too few nodes for three
 * copies: the removal or loss of a node, a restore or a recovery. It never falls because nodes are away, slow or
 * full, since those are the times at which a second copy of each write matters.
 *
 * @module
 */
import { copiesOf, hasImage, minCopiesOf } from "../../volumes/core/mirroring.ts";
import type { Register, Update } from "../../volumes/core/register.ts";
import {
  chosenCopiesOf,
  COPIES_WITH_SPARE,
  hasDefaultMinimum,
  hasSpare,
  lacksSpare,
} from "../../volumes/core/spare.ts";
import { lowerMinCopies, setSpare } from "./steps.ts";

/**
 * A spare that is added or moved later needs a node with room for the data and this fraction more. Otherwise it
 * would have to move again after the next few writes.
 */
export const SPARE_HEADROOM = 0.25;

/**
 * - `add`: the volume gets a spare, if a node has room for it
 * - `fill`: the spare is not in sync yet, and is withdrawn if no node has room for it
 * - `raise`: three copies are in sync, so the default minimum takes effect
 * - `keep`: the minimum is in force, and the spare moves if its disk fills up
 */
export type SpareStep = "add" | "fill" | "raise" | "keep";

/**
 * Returns what the primary should do about a volume's spare and minimum, or undefined if nothing. `isUsable`
 * returns whether a node is live, can write to its disk, and is not being removed.
 */
export function nextSpareStep(value: Register, isUsable: (nodeId: string) => boolean): SpareStep | undefined {
  const { mirroring } = value;
  if (!hasImage(value) || !hasDefaultMinimum(mirroring) || !isUsable(value.holder)) return undefined;
  if (minCopiesOf(value) > 1) return hasSpare(mirroring) ? "keep" : undefined;
  const count = copiesOf(value).filter(({ isInSync, nodeId }) => isInSync && isUsable(nodeId)).length;
  if (lacksSpare(mirroring)) return count >= chosenCopiesOf(mirroring) ? "add" : undefined;
  if (count >= COPIES_WITH_SPARE) return "raise";
  return hasSpare(mirroring) ? "fill" : undefined;
}

/**
 * The update that lowers a default minimum to 1 and takes the spare away, because too few nodes are left. Any
 * node may propose it. Rejected if the owner has set a minimum.
 */
export const dropSpare: Update = (current) => {
  const next = setSpare(current, false)(current);
  return next && (lowerMinCopies(1)(next) ?? next);
};

/** Returns the update that lowers an explicit minimum to `count`, or applies {@linkcode dropSpare} to a default. */
export function lowerMinimum(count: number): Update {
  return (current) => (hasDefaultMinimum(current.mirroring) ? dropSpare : lowerMinCopies(count))(current);
}

/**
 * Returns the free spaces of the mirrors that limit a volume's size. The smallest does not count if the volume has
 * a spare: that copy moves when its disk fills up, and the others keep confirming writes.
 */
export function limitingSpaces<T extends number | undefined>(
  { mirroring }: Pick<Register, "mirroring">,
  freeSpaces: readonly T[],
): T[] {
  const isSpareListed = hasSpare(mirroring) && freeSpaces.length >= chosenCopiesOf(mirroring);
  return freeSpaces.toSorted((a, b) => (a ?? 0) - (b ?? 0)).slice(isSpareListed ? 1 : 0);
}
