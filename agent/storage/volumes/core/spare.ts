/**
 * The defaults of a mirrored volume whose owner has chosen a number of copies, but no `min_copies`. Such a
 * volume confirms each write on two nodes. To keep doing so while one node is away, it needs three copies. If
 * the owner has chosen two, the third copy is the *spare*.
 *
 * The spare is a number, not a particular copy: all three copies receive each write, and any can take over.
 *
 * @module
 */
import type { Mirroring } from "./register.ts";

/** Number of copies that must have a write before it is acknowledged, unless the owner sets `min_copies`. */
export const DEFAULT_MIN_COPIES = 2;
/** Number of copies with which the default minimum holds while one node is away. */
export const COPIES_WITH_SPARE = DEFAULT_MIN_COPIES + 1;

/** The settings that tell the owner's choices from the defaults. Undefined for a plain volume. */
type Settings = Pick<Mirroring, "wanted" | "minCopies" | "defaultsFor"> | undefined;

/** Returns the number of copies that a volume's owner has chosen, which excludes the spare. */
export function chosenCopiesOf(settings: Settings): number {
  return settings?.defaultsFor || (settings?.wanted ?? 1);
}

/**
 * Returns whether a volume is mirrored, and its owner has set no `min_copies`. The minimum in force is then 2,
 * or 1 while the volume cannot have three copies in sync. Releases up to 0.5.0 store such a volume without
 * `defaultsFor` and without a minimum.
 */
export function hasDefaultMinimum(settings: Settings): boolean {
  return settings !== undefined && settings.wanted > 1 && (!!settings.defaultsFor || !settings.minCopies);
}

/** Returns the `min_copies` that the owner of a mirrored volume has set, or 0 if there is none. */
export function explicitMinimumOf(settings: Settings): number {
  if (!settings?.minCopies || settings.wanted === 1 || hasDefaultMinimum(settings)) return 0;
  return Math.min(settings.wanted, settings.minCopies);
}

/**
 * Returns whether a volume is getting its first mirrors, and its default minimum is not in force yet. No new
 * workload may start on it until then.
 */
export function awaitsDefaultMinimum(mirroring: Mirroring | undefined): boolean {
  if (!mirroring?.awaitsFirstMirror || !hasDefaultMinimum(mirroring) || lacksSpare(mirroring)) return false;
  return mirroring.defaultsFor !== undefined && (mirroring.minCopies ?? 0) < DEFAULT_MIN_COPIES;
}

/** Returns whether a volume should have one copy more than its owner has chosen. */
export function hasSpare(settings: Settings): boolean {
  return settings !== undefined && settings.wanted > chosenCopiesOf(settings);
}

/** Returns whether a volume is due a spare, but has none: it predates the default, or no node has room. */
export function lacksSpare(settings: Settings): boolean {
  return settings !== undefined && hasDefaultMinimum(settings) && settings.wanted < COPIES_WITH_SPARE;
}

/** Returns the settings for a requested number of copies. `minCopies` is zero if the owner has set none. */
export function copiesFor(
  { copies, minCopies }: { copies: number; minCopies: number },
): Pick<Mirroring, "wanted" | "defaultsFor"> {
  return copies > 1 && minCopies === 0
    ? { wanted: COPIES_WITH_SPARE, defaultsFor: copies }
    : { wanted: copies };
}
