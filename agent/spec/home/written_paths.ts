/**
 * Decides which directories of a managed directory need no data journaling, because only a database writes to
 * them. See "Files after a crash" in docs/explanations/storage.md.
 *
 * @module
 */
import { posix } from "node:path";
import type { Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { overlap } from "../../../runtime/lib/paths.ts";
import { databaseAt } from "../../../runtime/volumes/databases.ts";

/** The paths in a volume to which services can write, each with a leading slash. */
export interface WrittenPaths {
  /** The directories to which only one database can write. Never includes the volume's top directory. */
  databases: string[];
  /** All other paths. */
  others: string[];
}

/**
 * Returns the paths in a volume to which these services can write. A disabled service counts, because `run`
 * starts it. `foreign` has further paths that are written, such as by bind mounts of other applications.
 */
export function writtenPaths(
  services: readonly Service[],
  { volume, foreign = [] }: { volume: string; foreign?: readonly string[] },
): WrittenPaths {
  const mounts = services.flatMap((service) => {
    const { mounts, env, imageRef } = service.template;
    return mounts.filter(({ type, source, readOnly }) => type === "volume" && source === volume && !readOnly)
      .map(({ subpath, target }) => {
        const isDatabase = (service.replicas || 1) === 1 &&
          databaseAt(target, { env, imageRef }) !== undefined;
        return { path: posix.resolve("/", subpath), database: isDatabase ? service : undefined };
      });
  });
  const writers = [...mounts, ...foreign.map((path) => ({ path, database: undefined }))];
  const databases = new Set<string>();
  const others = new Set<string>();
  for (const { path, database } of writers) {
    const isOwn = database !== undefined && path !== "/" &&
      writers.every((other) => other.database === database || !overlap(path, other.path));
    (isOwn ? databases : others).add(path);
  }
  return { databases: [...databases].sort(), others: [...others].sort() };
}
