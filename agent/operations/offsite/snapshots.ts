/**
 * What the snapshots in a target mean. Their tags are all that decisions need, so one listing suffices:
 *
 * | tags | content |
 * |---|---|
 * | `mark`, `generation=G`, `owner=ID` | none; the mark of the highest generation names the cluster that may write |
 * | `volume=NAME`, `id=ID`, `backup=G.N` | the files of a volume |
 * | `image=DIGEST`, `backup=G.N` | an image |
 * | `cluster`, `backup=G.N`, `at=MS`, `data=VOLUME_ID@MS`…, `images=VOLUME_ID`…, `uses=ID`…, `needs=ID`…, `retained=N`, `incomplete`, `manual`, `tenant=ID` | the description of a backup, written last; it includes the snapshots with its label, and the earlier ones that it `uses`; it `needs` the snapshots of its images |
 *
 * All but those of volumes also have `format=VERSION`.
 *
 * @module
 */
import { isHash } from "../../storage/backups/repository.ts";
import {
  MANUAL_RETENTION_MS,
  retainedBackups,
  type RetentionPolicy,
} from "../../storage/backups/retention.ts";
import { MAX_TENANT_BACKUPS } from "./limits.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";

/**
 * Value of restic's `--host` for all snapshots. Snapshots with another host in the same repository are
 * ignored.
 */
export const SNAPSHOT_HOST = "hypercore";
/**
 * Length of a shortened restic snapshot id, as restic lists it. Snapshot tags use this form to refer to other
 * snapshots.
 */
const SHORT_ID = 8;

/** A snapshot as `restic snapshots --json` lists it. */
export interface Snapshot {
  id: string;
  tags: readonly string[];
  /** If this snapshot was made by `restic copy`, the id of the source snapshot. */
  original?: string;
}

/**
 * A marker snapshot in an offsite backup repository, which says which cluster may write to that repository.
 */
export interface Mark {
  generation: number;
  owner: string;
}

/** A backup of the cluster. */
export interface ClusterSnapshot {
  /** Id of the snapshot that contains the backup's description. */
  id: string;
  /** The backup's label, "GENERATION.NUMBER". Unlike backup times, labels always increase. */
  label: string;
  /** Time of the backup's newest data, in milliseconds since the Unix epoch. */
  atMs: number;
  isComplete: boolean;
  /** Whether a client requested the backup, rather than the schedule. */
  isManual: boolean;
  /** Identifies the scope whose token requested the backup. Absent for all other backups. */
  tenant?: string;
  /** Number of backups, including this one, that were retained when it was written; zero if unknown. */
  retained: number;
  /** Ids of the snapshots with the backup's images, or the short forms of these ids. */
  imageSnapshots: readonly string[];
  /** Short ids of the restic snapshots that this offsite backup reuses from earlier backups. */
  uses: ReadonlySet<string>;
  /** Time of each volume's data, by volume id. */
  volumesAtMs: ReadonlyMap<string, number>;
  /**
   * Ids of the volumes for which this backup also records the container images that their application was
   * running.
   */
  withImages: ReadonlySet<string>;
}

/** Parses the output of `restic snapshots --json`. Throws a SyntaxError for other text. */
export function parseSnapshots(json: string): Snapshot[] {
  const listed: (Partial<Snapshot> & { id: string; hostname?: string })[] = JSON.parse(json) ?? [];
  return listed.filter(({ id, hostname }) => hostname === SNAPSHOT_HOST && isHash(id))
    .map(({ id, tags = [], original }) => ({ id, tags, original }));
}

/** Returns the value of a snapshot's tag `NAME=VALUE`; undefined if it has none. */
export function tagOf({ tags }: Snapshot, name: string): string | undefined {
  return tags.find((tag) => tag.startsWith(`${name}=`))?.slice(name.length + 1);
}

export function markTags({ generation, owner }: Mark): string[] {
  return ["mark", `generation=${generation}`, `owner=${owner}`];
}

/**
 * Returns the marker that names the cluster which owns an offsite repository, which is the marker snapshot
 * with the highest generation. Returns undefined if there is none. The owner id breaks ties between markers
 * that were written concurrently.
 */
export function newestMark(snapshots: readonly Snapshot[]): Mark | undefined {
  return snapshots.filter(({ tags }) => tags.includes("mark"))
    .map((each) => ({ generation: Number(tagOf(each, "generation")), owner: tagOf(each, "owner") ?? "" }))
    .filter(({ generation }) => Number.isSafeInteger(generation))
    .sort((a, b) => a.generation - b.generation || compareTexts(a.owner, b.owner)).at(-1);
}

/**
 * Returns the restic tags for the snapshot that describes a whole offsite backup. `earlier` are the ids of
 * the snapshots that this backup reuses from earlier backups.
 */
export function clusterTags(
  backup: Omit<ClusterSnapshot, "id" | "uses">,
  earlier: readonly string[],
): string[] {
  const { label, atMs, isComplete, isManual, retained, volumesAtMs, withImages, imageSnapshots } = backup;
  const needs = imageSnapshots.map((id) => `needs=${id.slice(0, SHORT_ID)}`);
  const uses = earlier.map((id) => `uses=${id.slice(0, SHORT_ID)}`);
  const data = Array.from(volumesAtMs, ([id, atMs]) => `data=${id}@${atMs}`);
  const images = Array.from(withImages, (id) => `images=${id}`);
  return [
    "cluster",
    `backup=${label}`,
    `at=${atMs}`,
    ...isComplete ? [] : ["incomplete"],
    ...isManual ? ["manual"] : [],
    ...backup.tenant === undefined ? [] : [`tenant=${backup.tenant}`],
    `retained=${retained}`,
    ...data,
    ...images,
    ...uses,
    ...needs,
  ];
}

/** Returns the offsite backups that a repository's restic snapshots describe, oldest first. */
export function backupsIn(snapshots: readonly Snapshot[]): ClusterSnapshot[] {
  return snapshots.filter(({ tags }) => tags.includes("cluster")).map((snapshot) => ({
    id: snapshot.id,
    label: tagOf(snapshot, "backup") ?? "",
    atMs: Number(tagOf(snapshot, "at")),
    isComplete: !snapshot.tags.includes("incomplete"),
    isManual: snapshot.tags.includes("manual"),
    tenant: tagOf(snapshot, "tenant"),
    retained: Number(tagOf(snapshot, "retained")) || 0,
    imageSnapshots: snapshot.tags.flatMap((tag) => /^needs=(.+)/.exec(tag)?.[1] ?? []),
    volumesAtMs: new Map(snapshot.tags.flatMap((tag) => {
      const match = /^data=(.+)@([0-9]{1,15})$/.exec(tag);
      return match === null ? [] : [[match[1], Number(match[2])] as const];
    })),
    withImages: new Set(snapshot.tags.flatMap((tag) => /^images=(.+)/.exec(tag)?.[1] ?? [])),
    uses: new Set(snapshot.tags.flatMap((tag) => /^uses=(.+)/.exec(tag)?.[1] ?? [])),
  })).filter(({ label, atMs }) => isLabel(label) && Number.isSafeInteger(atMs))
    .sort((a, b) => compareLabels(a.label, b.label) || compareTexts(a.id, b.id));
}

export function isLabel(text: string): boolean {
  return /^[0-9]{1,15}\.[0-9]{1,15}$/.test(text);
}

/**
 * Returns the label, `GENERATION.NUMBER`, that identifies the snapshots of the next offsite backup.
 *
 * The label must not have been used by a failed attempt, or that attempt's snapshots would become part of
 * this backup. Those snapshots may not have been uploaded yet, so counting up from the labels in the offsite
 * repository is not enough. The number is therefore at least the current time in milliseconds.
 */
export function nextLabel(
  snapshots: readonly Snapshot[],
  { generation, nowMs }: { generation: number; nowMs: number },
): string {
  const numbers = snapshots.map((each) => tagOf(each, "backup") ?? "").filter(isLabel)
    .map((label) => Number(label.split(".")[1]));
  return `${generation}.${numbers.reduce((a, b) => Math.max(a, b + 1), nowMs)}`;
}

/** Reports whether a restic snapshot belongs to the given offsite backup. */
export function isPartOf(snapshot: Snapshot, { label, uses }: ClusterSnapshot): boolean {
  return tagOf(snapshot, "backup") === label || uses.has(snapshot.id.slice(0, SHORT_ID));
}

/**
 * Returns a function that reports whether `snapshots` has all volumes and images of a backup. It does not rely
 * on `uses`, which still lists the volumes of purged applications.
 */
export function intactIn(snapshots: readonly Snapshot[]): (backup: ClusterSnapshot) => boolean {
  const byLabel = Map.groupBy(snapshots, (each) => tagOf(each, "backup"));
  const byShortId = new Map(snapshots.map((each) => [each.id.slice(0, SHORT_ID), each]));
  return ({ label, uses, volumesAtMs, imageSnapshots }) => {
    const parts = [...byLabel.get(label) ?? [], ...[...uses].flatMap((id) => byShortId.get(id) ?? [])];
    const volumes = new Set(parts.map((each) => tagOf(each, "id")));
    return volumesAtMs.keys().every((id) => volumes.has(id)) &&
      imageSnapshots.every((id) => byShortId.has(id));
  };
}

/**
 * Returns the backups that a policy retains. The policy is applied to all backups, to the complete ones, and to
 * those that are also intact. So a backup is never displaced by one that may have less. The backups that a
 * tenant has requested displace only each other.
 */
export function retainedIn(snapshots: readonly Snapshot[], policy: RetentionPolicy): ClusterSnapshot[] {
  const all = backupsIn(snapshots).toReversed();
  const complete = all.filter(({ isComplete }) => isComplete);
  const intact = complete.filter(intactIn(snapshots));
  const retained = (backups: ClusterSnapshot[]) =>
    [...Map.groupBy(backups, ({ tenant }) => tenant)].flatMap(([tenant, group]) =>
      tenant === undefined
        ? retainedBackups(group, policy)
        : group.slice(0, MAX_TENANT_BACKUPS).filter(({ atMs }) => all[0].atMs - atMs <= MANUAL_RETENTION_MS)
    );
  return [...new Set([all, complete, intact].flatMap(retained))];
}

/** Returns the ids of the restic snapshots that no retained backup includes. */
export function expiredSnapshots(snapshots: readonly Snapshot[], policy: RetentionPolicy): string[] {
  const newest = backupsIn(snapshots).at(-1);
  if (newest === undefined) return [];
  const kept = retainedIn(snapshots, policy);
  const labels = new Set(kept.map(({ label }) => label));
  const used = new Set(kept.flatMap(({ uses }) => [...uses]));
  return snapshots.filter((snapshot) => {
    const label = tagOf(snapshot, "backup") ?? "";
    // Select for deletion the restic snapshots that no retained backup uses. Skip snapshots whose label is
    // newer than that of the last complete backup, because they belong to a backup in progress.
    return isLabel(label) && compareLabels(label, newest.label) < 0 && !labels.has(label) &&
      !used.has(snapshot.id.slice(0, SHORT_ID));
  }).map(({ id }) => id);
}

/**
 * Compares the labels that identify offsite backups, for sorting with the oldest first. A label is two
 * numbers separated by a dot.
 */
export function compareLabels(a: string, b: string): number {
  const [left, right] = [a, b].map((label) => label.split(".").map(Number));
  return left[0] - right[0] || left[1] - right[1];
}
