/** Three-way comparison of a folder, its volume, and the summary of what was last sent. Without I/O. */

import { digestOfFiles, type FolderFile } from "../../../../agent/storage/volumes/core/folder_files.ts";
import type { FolderPart } from "../../../../proto/gen/hypercore/v1/folder_pb.ts";

/**
 * Maximum size of a summary, which all members store, and of the paths in a request, bytes. To stay below it, deeper trees
 * count as one file.
 */
export const MAX_SUMMARY_BYTES = 131_072;
/** Size of a part without its path, bytes. */
const PART_BYTES = 64;

export type Part = Omit<FolderPart, "$typeName">;

/** See the message `FolderSummary`. */
export interface Summary {
  depth?: number;
  parts: ReadonlyMap<string, Part>;
}

/** What brings the edited parts of a folder to its volume. */
export interface EditPlan {
  sent: FolderFile[];
  /** Files of the folder that differ from the volume's only in their permissions. */
  newModes: FolderFile[];
  /** Files of the volume whose place a sent one of the same type takes. */
  replaced: FolderFile[];
  removed: FolderFile[];
  /** Edited parts that a service has changed too, or in which a file would give way to one of another type. */
  conflicts: string[];
  /** Parts with files that the folder lacks and that stay in the volume, as the next summary must describe them. */
  retained: Map<string, Part>;
  /** Parts in which the folder now has what a service has written. They stay protected from older checkouts. */
  copiedBack: string[];
}

/** Groups files by the path of their part. */
export function partsOf(files: readonly FolderFile[], depth: number | undefined): Map<string, FolderFile[]> {
  return Map.groupBy(files, ({ path }) => path.split("/").slice(0, depth).join("/") || ".");
}

/** Returns the greatest depth at which a summary of these files fits; undefined if each can be a part. */
export function depthFor(files: readonly FolderFile[]): number | undefined {
  if (fits(files.map(({ path }) => path))) return undefined;
  let depth = 0;
  while (fits([...partsOf(files, depth + 1).keys()])) depth++;
  return depth;
}

/** Returns the paths of the parts that were added, deleted or changed. Both summaries have one depth. */
export function editedParts(base: Summary, now: Summary): Set<string> {
  return new Set([...base.parts.keys(), ...now.parts.keys()].filter((path) => {
    const [before, after] = [base.parts.get(path), now.parts.get(path)];
    return before?.content !== after?.content || before?.modes !== after?.modes;
  }));
}

/** Returns paths, none within another, whose trees contain these parts. */
export function coveringPaths(parts: ReadonlySet<string>): string[] {
  const outermost = [...parts].filter((path) =>
    !path.split("/").some((_, at, all) => parts.has(all.slice(0, at).join("/")))
  );
  return fits(outermost) ? outermost : ["."];
}

/** The three sides of a comparison. `local` and `remote` must have the contents of the edited parts' files. */
interface Sides {
  base: Summary;
  local: readonly FolderFile[];
  remote: readonly FolderFile[];
  /** Whether files that the folder lacks are deleted. Otherwise `remote` need not have the parts that it lacks entirely. */
  deletes: boolean;
}

/** Compares the `edited` parts. */
export function planEdits(edited: ReadonlySet<string>, { base, local, remote, deletes }: Sides): EditPlan {
  const plan: EditPlan = {
    sent: [],
    newModes: [],
    replaced: [],
    removed: [],
    conflicts: [],
    retained: new Map(),
    copiedBack: [],
  };
  const [ours, theirs] = [local, remote].map((files) => partsOf(files, base.depth));
  const [here, there] = [local, remote].map((files) => new Map(files.map((file) => [file.path, file])));
  const isThere = ({ path, type, content }: FolderFile) =>
    there.get(path)?.type === type && there.get(path)!.content === content;
  for (const part of edited) {
    const [wanted, found] = [ours.get(part) ?? [], theirs.get(part) ?? []];
    const before = base.parts.get(part);
    for (const file of wanted) {
      if (isThere(file) && there.get(file.path)!.mode !== file.mode) plan.newModes.push(file);
    }
    if (digestOfFiles(wanted, "content") === before?.content) continue;
    const sent = wanted.filter((file) => !isThere(file));
    const staying = deletes ? [] : found.filter(({ path }) => !here.has(path));
    const removed = found.filter(({ path, type }) =>
      here.has(path) ? here.get(path)!.type !== type : deletes
    );
    const isWritten = found.length > 0 &&
      (before?.written || digestOfFiles(found, "content") !== before?.content);
    const isEqual = sent.length + removed.length + staying.length === 0;
    if (isWritten && isEqual && base.parts.size > 0) plan.copiedBack.push(part);
    if (isWritten ? sent.length + removed.length > 0 : !deletes && removed.length > 0) {
      plan.conflicts.push(part);
    }
    for (const file of removed) plan.removed.push(file);
    for (const file of sent) {
      plan.sent.push(file);
      if (there.get(file.path)?.type === file.type) plan.replaced.push(there.get(file.path)!);
    }
    if (deletes || before === undefined || (wanted.length > 0 && staying.length === 0)) continue;
    const content = digestOfFiles([...wanted, ...staying], "content");
    plan.retained.set(part, sent.length === 0 ? before : { ...before, stamp: "", content });
  }
  return plan;
}

/** Returns the files and links of the volume that a plan replaces or deletes. */
export function lostFiles({ replaced, removed }: Pick<EditPlan, "replaced" | "removed">): FolderFile[] {
  return [...replaced, ...removed].filter(({ type }) => type !== "d");
}

/**
 * Adds to a folder's summary what a plan has learned about the volume. Retained parts are then no edits of a checkout that still has
 * them. Returns undefined if there is nothing to add, or if it does not fit.
 */
export function summaryAfter(now: Summary, { retained, copiedBack }: EditPlan): Summary | undefined {
  const parts = new Map([...now.parts, ...retained]);
  for (const path of copiedBack) parts.set(path, { ...parts.get(path)!, written: true });
  return retained.size + copiedBack.length > 0 && fits([...parts.keys()])
    ? { depth: now.depth, parts }
    : undefined;
}

function fits(paths: readonly string[]): boolean {
  return paths.length * PART_BYTES + new TextEncoder().encode(paths.join("")).length <= MAX_SUMMARY_BYTES;
}
