/** Decides what undoes an update of a folder, and which of that is still safe later. Without I/O. */

import type { FolderSummary } from "../../../../proto/gen/hypercore/v1/folder_pb.ts";
import type { FolderFile } from "./folder_files.ts";

type FileState = Pick<FolderFile, "type" | "mode" | "content">;
type Files = ReadonlyMap<string, FileState>;

/** See the message `FileChange`. */
export interface FileChange {
  path: string;
  from?: FileState;
  to?: FileState;
}

/** Returns the changes that lead from one state of some files to another. */
export function changesBetween(from: Files, to: Files): FileChange[] {
  return [...new Set([...from.keys(), ...to.keys()])].sort()
    .map((path) => ({ path, from: from.get(path), to: to.get(path) }))
    .filter(({ from, to }) => !isSame(from, to));
}

export function changesOnlyMode({ from, to }: FileChange): boolean {
  return from?.type === "f" && to?.type === "f" && from.content === to.content;
}

/** Reports whether a change creates or replaces its path. */
export function needsContent(change: FileChange): boolean {
  return change.to !== undefined && !changesOnlyMode(change);
}

/** Reports whether a file or link takes the place of a directory. */
export function replacesDirectory({ from, to }: FileChange): boolean {
  return from?.type === "d" && to !== undefined;
}

/**
 * Splits sorted changes into those to make, and those whose files someone else has changed. Omits those that are made already.
 * `present` must have their paths, the parents of these, and all that is in directories which they replace.
 */
export function selectChanges(
  changes: readonly FileChange[],
  present: Files,
): { due: FileChange[]; left: FileChange[] } {
  const due = new Map<string, FileChange>();
  const left: FileChange[] = [];
  const expected = new Map(changes.map(({ path, from }) => [path, from]));
  const foreign = present.entries().filter(([path, file]) => !hasSameContent(file, expected.get(path)));
  const occupied = new Set(foreign.flatMap(([path]) => parentsOf(path)));
  const isDirectory = (path: string) => present.get(path)?.type === "d" || due.get(path)?.to?.type === "d";
  for (const change of changes) {
    const { path, from, to } = change;
    const file = present.get(path);
    const matches = changesOnlyMode(change) ? hasSameMode : hasSameContent;
    if (matches(file, to)) continue;
    const isBlocked = !parentsOf(path).every(isDirectory) ||
      (replacesDirectory(change) && occupied.has(path));
    if (matches(file, from) && !isBlocked) due.set(path, change);
    else left.push(change);
  }
  return { due: [...due.values()], left };
}

/** Returns the summary after changes towards an `earlier` one. A file that was left counts as sent, or it would hold back later edits. */
export function restoredSummary(
  present: FolderSummary,
  { earlier, restored }: { earlier: FolderSummary; restored: readonly FileChange[] },
): FolderSummary {
  const base = { ...earlier, isProvisional: false };
  if (present.depth !== undefined || earlier.depth !== undefined) return base;
  const paths = new Set(restored.map(({ path }) => path));
  const parts = [
    ...Object.entries(present.parts).filter(([path]) => !paths.has(path)),
    ...Object.entries(earlier.parts).filter(([path]) => paths.has(path)),
  ];
  return { ...base, parts: Object.fromEntries(parts) };
}

/** Returns the directories around a relative path, such as `a` and `a/b` for `a/b/c`. */
export function parentsOf(path: string): string[] {
  return Array.from(path.matchAll(/\//g), ({ index }) => path.slice(0, index));
}

/** Returns the paths and their parents, each once. */
export function withParents(paths: readonly string[]): string[] {
  return [...new Set(paths.flatMap((path) => [...parentsOf(path), path]))];
}

function isSame(a?: FileState, b?: FileState): boolean {
  return hasSameContent(a, b) && hasSameMode(a, b);
}

function hasSameContent(a?: FileState, b?: FileState): boolean {
  return a?.type === b?.type && a?.content === b?.content;
}

function hasSameMode(a?: FileState, b?: FileState): boolean {
  return a?.type === b?.type && a?.mode === b?.mode;
}
