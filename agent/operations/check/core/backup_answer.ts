import { ageText } from "../../../../runtime/lib/wording/amounts.ts";
import { isAnonymous } from "../../../../runtime/volumes/generated_names.ts";
import { writtenDirectories } from "../../../spec/directories.ts";
import { requestedVolumes } from "../../../spec/mounts.ts";
import type { Answer } from "./answer_input.ts";
import { lateBackups } from "./backup_findings.ts";
import { ownerOf } from "./owner_findings.ts";
import { type Snapshot, someOf, type VolumeInfo, type WorkloadInfo } from "./snapshot.ts";

export type BackupState = "current" | "failing" | "pending" | "partial" | "off" | "unknown" | "none";

/** The backup status of a volume or a writable bind mount. */
interface Coverage {
  /** Name of the application or workload that uses the data. */
  owner: string;
  /** Time of the last backup, in milliseconds since the Unix epoch; zero if none is known. */
  atMs: number;
  isScheduled: boolean;
  /** Whether a node stores backups of this data, but has not reported the times of those backups. */
  hasUnlisted: boolean;
}

/**
 * Answers "How old is the last backup?" for the data that workloads use. `atMs` is the time of the oldest of
 * the volumes' latest backups.
 */
export function backupAnswer(snapshot: Snapshot): Answer<BackupState> & { atMs: number } {
  const all = coverages(snapshot);
  if (all.length === 0) return { state: "none", text: "No service has data to back up.", atMs: 0 };
  const saved = all.filter(({ atMs }) => atMs > 0).sort((a, b) => a.atMs - b.atMs);
  const unsaved = all.filter(({ atMs }) => atMs === 0);
  const unlisted = unsaved.filter(({ hasUnlisted }) => hasUnlisted);
  const pending = unsaved.filter(({ hasUnlisted, isScheduled }) => isScheduled && !hasUnlisted);
  const off = all.filter(({ isScheduled }) => !isScheduled);
  if (saved.length + unlisted.length === 0 && off.length === all.length) {
    return { state: "off", text: "There is no backup: backups are off.", atMs: 0 };
  }
  const late = new Set(lateBackups(snapshot).map(({ subject }) => subject));
  const failing = snapshot.workloads.filter(({ name }) => late.has(name)).map((each) =>
    ownerOf(each).subject
  );
  const ownersOf = (some: readonly Coverage[]) => someOf(some.map(({ owner }) => owner));
  const { offsite } = snapshot;
  const remarks: [BackupState, boolean, string][] = [
    ["failing", failing.length > 0, `New backups of ${someOf(failing)} are failing or late.`],
    ["failing", Boolean(offsite?.isLate || offsite?.problem), "New offsite backups are failing or late."],
    ["unknown", unlisted.length > 0, `The age of the last backup of ${ownersOf(unlisted)} is not known.`],
    ["pending", pending.length > 0, `There is no backup of ${ownersOf(pending)} yet.`],
    [
      off.length === all.length ? "off" : "partial",
      off.length > 0,
      `Scheduled backups are off for ${off.some(isPartOf(all)) ? "some data of " : ""}${ownersOf(off)}.`,
    ],
  ];
  const applicable = remarks.filter(([, applies]) => applies);
  return {
    state: applicable.at(0)?.[0] ?? "current",
    text: [...saved.length > 0 ? [ageSentence(saved, snapshot)] : [], ...applicable.map(([, , text]) => text)]
      .join(" "),
    atMs: saved.at(0)?.atMs ?? 0,
  };
}

/** Returns a sentence about the age of the last backups. `saved` must be ordered by time, oldest first. */
function ageSentence(saved: readonly Coverage[], { nowMs }: Snapshot): string {
  const [oldest] = saved;
  const age = ageText(nowMs - oldest.atMs);
  if (saved.every(({ atMs }) => ageText(nowMs - atMs) === age)) return `The last backup is ${age} old.`;
  const behind = saved.filter(({ atMs }) => ageText(nowMs - atMs) === age).map(({ owner }) => owner);
  const others = saved.some(({ owner }) => !behind.includes(owner)) ? ", and the others are newer" : "";
  return `The last backup of ${someOf(behind)} is ${age} old${others}.`;
}

/**
 * Returns a function that tests whether the owner of a volume or bind mount has scheduled backups for any of
 * its data. The owner is an application or a standalone workload.
 */
function isPartOf(all: readonly Coverage[]): (coverage: Coverage) => boolean {
  const scheduled = new Set(all.filter(({ isScheduled }) => isScheduled).map(({ owner }) => owner));
  return ({ owner }) => scheduled.has(owner);
}

function coverages(snapshot: Snapshot): Coverage[] {
  const uses = snapshot.workloads.flatMap((workload) =>
    workload.volumes.map((volume) => ({ workload, volume }))
  );
  const ofVolumes = Array.from(
    Map.groupBy(uses, ({ volume }) => volume),
    ([volume, users]) => coverageOf(volume, { users: users.map(({ workload }) => workload), snapshot }),
  );
  // An anonymous volume without a register is not among a workload's `volumes`, and counts like a bind mount.
  const ofPaths = snapshot.workloads
    .filter(({ request, directoryOwner }) =>
      (directoryOwner === undefined && writtenDirectories(request).length > 0) ||
      requestedVolumes(request).some(isAnonymous)
    )
    .map((each) => ({ owner: ownerOf(each).subject, atMs: 0, isScheduled: false, hasUnlisted: false }));
  return [...ofVolumes, ...ofPaths];
}

function coverageOf(
  volume: VolumeInfo,
  { users, snapshot }: { users: readonly WorkloadInfo[]; snapshot: Snapshot },
): Coverage {
  const scheduled = users.filter(({ state }) => state.sourceRequest?.backup !== undefined);
  const hasUnlisted = volume.places.some(({ timesMs }) => timesMs === undefined);
  // If a node that stores backups has not listed them, fall back to the time of the last backup that the
  // workloads report. That time can be outdated, so it is not used otherwise.
  const reported = hasUnlisted ? scheduled.map(({ state }) => Number(state.backupAtMs)) : [];
  const stored = volume.places.flatMap(({ timesMs = [] }) => timesMs);
  return {
    owner: ownerOf(users[0]).subject,
    atMs: Math.max(volume.offsiteAtMs ?? 0, ...reported, ...stored),
    isScheduled: scheduled.length > 0 || snapshot.offsite !== undefined,
    hasUnlisted,
  };
}
