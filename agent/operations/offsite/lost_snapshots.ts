/**
 * Finds the backups that files lost from a target's directory `snapshots/` have damaged. `restic check` cannot
 * find them, because nothing in restic's format refers to a snapshot.
 *
 * @module
 */
import { backupsIn, compareLabels, intactIn, retainedIn, type Snapshot } from "./snapshots.ts";
import type { RetentionPolicy } from "../../storage/backups/retention.ts";

/**
 * Returns how many backups have disappeared from a target with their descriptions since its last backup.
 * `knownLabel` is the label of the newest backup that this cluster knows of, or empty.
 */
export function countVanished(snapshots: readonly Snapshot[], knownLabel: string): number {
  const backups = backupsIn(snapshots);
  const newest = backups.at(-1);
  // The count of an older description is outdated, because backups may have expired since.
  if (knownLabel !== "" && compareLabels(knownLabel, newest?.label ?? "0.0") > 0) return 1;
  return Math.max(0, (newest?.retained ?? 0) - new Set(backups.map(({ label }) => label)).size);
}

/**
 * Describes the backups that have disappeared, and the retained backups that lack a volume or an image.
 * Returns undefined if there are none.
 */
export function lostSnapshotsText(
  snapshots: readonly Snapshot[],
  { vanished, policy }: { vanished: number; policy: RetentionPolicy },
): string | undefined {
  const isIntact = intactIn(snapshots);
  const damaged = retainedIn(snapshots, policy).filter((backup) => !isIntact(backup));
  if (damaged.length + vanished === 0) return undefined;
  const losses = [
    ...vanished > 0 ? ["earlier backups have disappeared"] : [],
    ...damaged.length > 0 ? [`${lackText(damaged)} a volume or an image`] : [],
  ];
  const expiry = damaged.length > 0 ? " let those backups expire," : "";
  return `the target has lost files in snapshots/, so ${losses.join(", and ")}; ` +
    `put the lost files back,${expiry} or set another target`;
}

function lackText(damaged: readonly { atMs: number }[]): string {
  const newest = new Date(Math.max(...damaged.map(({ atMs }) => atMs))).toISOString();
  return damaged.length === 1
    ? `the backup of ${newest} lacks`
    : `${damaged.length} backups up to ${newest} lack`;
}
