/** Decides when the folders of a project need the files of another revision. See `AppRevision.folder_versions`. */

import type { AppRevision, Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { partName, partOf, type VolumePart } from "../../../spec/volume_parts.ts";
import { SWEEP_MS } from "./limits.ts";
import type { AppStep, Situation } from "./situation.ts";

/** Number of failed attempts after which replicas no longer wait for their files. The attempts go on. */
export const MAX_AWAITED_ATTEMPTS = 3;

/** Versions by {@linkcode partName}. A folder without an entry has the empty version. */
export type FolderVersions = AppRevision["folderVersions"];
export type FolderVersion = VolumePart & { version: string };
type Revision = Pick<AppRevision, "services" | "folderVersions">;

/** Returns the parts of volumes that services mount, by name. */
export function mountedParts(services: readonly Service[]): Map<string, VolumePart> {
  const mounts = services.flatMap(({ template }) => template!.mounts).filter(({ type }) => type === "volume");
  return new Map(mounts.map(partOf).map((part) => [partName(part), part]));
}

/** Returns the parts that a revision mounts, with its versions of them. */
export function foldersOf({ services, folderVersions }: Revision): FolderVersion[] {
  const parts = mountedParts(services.map(({ service }) => service!));
  return Array.from(parts, ([name, part]) => ({ ...part, version: versionOf(name, folderVersions) }));
}

/** Returns those of {@linkcode foldersOf} that have other versions in `present`. */
export function differingFolders(revision: Revision | undefined, present: FolderVersions): FolderVersion[] {
  if (revision === undefined) return [];
  return foldersOf(revision).filter((each) => each.version !== versionOf(partName(each), present));
}

/** Returns `AppRollout.folder_versions` at the beginning of a rollout. The client has sent its edits before. */
export function versionsAtBegin(target: Revision, before: FolderVersions = {}): FolderVersions {
  const unknown = differingFolders(target, before).map((each) => [partName(each), "?"]);
  const known = Object.entries(before).filter(([, version]) => version !== "");
  return Object.fromEntries([...known, ...unknown]);
}

/**
 * Returns the step that gives the folders the files of the revision that is to run, if one is due, and whether all other steps wait
 * for it. Nothing waits for a lost node, because it can take the start of a replica to get its volumes back.
 */
export function folderSteps(situation: Situation): { steps: AppStep[]; isAwaited: boolean } {
  const { rollout, target, serving, memory, nowMs } = situation;
  const differing = differingFolders(rollout.phase === "failed" ? serving : target, rollout.folderVersions);
  const folders = differing.filter(({ volume }) => situation.absentHolder([volume]) === undefined);
  if (folders.length < differing.length) memory.wakeAt(nowMs + SWEEP_MS);
  if (folders.length === 0) return { steps: [], isAwaited: false };
  const isAwaited = (memory.failureOf("files")?.count ?? 0) < MAX_AWAITED_ATTEMPTS;
  return { steps: [{ kind: "files", folders }], isAwaited };
}

function versionOf(name: string, versions: FolderVersions): string {
  return Object.hasOwn(versions, name) ? versions[name] : "";
}
