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

/** What makes the edited parts of a volume equal to those of the folder. */
export interface EditPlan {
  sent: FolderFile[];
  removed: FolderFile[];
  /** Edited parts that a service has changed too. */
  conflicts: string[];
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

/** Compares the `edited` parts. `local` and `remote` must have the contents of their files. */
export function planEdits(
  edited: ReadonlySet<string>,
  { base, local, remote }: { base: Summary; local: readonly FolderFile[]; remote: readonly FolderFile[] },
): EditPlan {
  const plan: EditPlan = { sent: [], removed: [], conflicts: [] };
  const [ours, theirs] = [local, remote].map((files) => partsOf(files, base.depth));
  const [here, there] = [local, remote].map((files) => new Map(files.map((file) => [file.path, file])));
  for (const part of edited) {
    const [wanted, found] = [ours.get(part) ?? [], theirs.get(part) ?? []];
    const harmless = [base.parts.get(part)?.content, digestOfFiles(wanted, "content")];
    if (found.length > 0 && !harmless.includes(digestOfFiles(found, "content"))) plan.conflicts.push(part);
    for (const file of wanted) {
      const { type, content, mode } = there.get(file.path) ?? {};
      if (type !== file.type || content !== file.content || mode !== file.mode) plan.sent.push(file);
    }
    for (const file of found) if (here.get(file.path)?.type !== file.type) plan.removed.push(file);
  }
  return plan;
}

function fits(paths: readonly string[]): boolean {
  return paths.length * PART_BYTES + new TextEncoder().encode(paths.join("")).length <= MAX_SUMMARY_BYTES;
}
