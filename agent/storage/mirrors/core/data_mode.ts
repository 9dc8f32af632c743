/**
 * Which volumes journal their data. When one program syncs a file, ext4 also makes the new length of another program's log durable, but
 * not the appended data. After a crash that log ends in zeros, and Redis refuses to start. Only journaling the data prevents that. It
 * slows commits down, so a volume with a single writer does without. See "Files after a crash" in docs/explanations/mirrors.md.
 *
 * @module
 */
import type { DataMode } from "../../../../runtime/mirror/contract.ts";
import { isOfManagedDirectory } from "../../../../runtime/volumes/generated_names.ts";

/** Returns the mode for a volume that `writerCount` replicas mount writable. The node's own programs also write to a managed directory. */
export function dataModeFor(name: string, writerCount: number): DataMode {
  return isOfManagedDirectory(name) || writerCount > 1 ? "journaled" : "ordered";
}

/** Reports whether a mount gives the guarantees of the `wanted` mode. `present` is undefined for a mount that 0.4.0 has made. */
export function suffices(present: DataMode | undefined, wanted: DataMode): boolean {
  return present === "journaled" || present === wanted;
}
