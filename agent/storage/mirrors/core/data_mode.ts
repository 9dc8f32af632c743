/**
 * Decides which volumes use ext4 data journaling. When one program syncs a file, ext4 also makes the new
 * length of another program's log durable, but not the appended data. After a crash, that log ends in zeros,
 * and Redis refuses to start. Only journaling the data prevents this. It slows commits down, so a volume with
 * a single writer does not use it. See "Files after a crash" in docs/explanations/storage.md.
 *
 * @module
 */
import type { DataMode } from "../../../../runtime/mirror/contract.ts";
import { isOfManagedDirectory } from "../../../../runtime/volumes/generated_names.ts";

/**
 * Returns the ext4 data mode for a volume that `writerCount` replicas mount writable. The volume of a managed
 * directory always counts as having several writers, because programs on the host also write to it. It journals
 * by inode, so that the directories of databases can be exempt.
 */
export function dataModeFor(name: string, writerCount: number): DataMode {
  if (isOfManagedDirectory(name)) return "by-inode";
  return writerCount > 1 ? "journaled" : "ordered";
}

/**
 * Returns whether a mount's ext4 data mode gives at least the crash guarantees of the `wanted` mode.
 * `present` is undefined for a mount made by version 0.4.0.
 */
export function suffices(present: DataMode | undefined, wanted: DataMode): boolean {
  return present === "journaled" || present === wanted;
}
