/**
 * Finds the paths that a service hides inside one of its mounts, as `/dev/null:/app/.env` does inside
 * `.:/app`. Tokens reach no more of a node's files than the services show. See docs/trust.md.
 */

import { posix } from "node:path";
import type { Mount, VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppFolders } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { isWithin } from "../../../runtime/lib/paths.ts";
import { hostPathOf } from "./project_home.ts";

/**
 * Returns the paths inside a mount of a host path that other mounts or files of the request cover. Each path
 * is absolute, with the mount's source as its root.
 */
export function hiddenPaths(
  mount: Mount,
  { request, folders }: {
    request: Pick<VmSpawnRequest, "mounts" | "files">;
    folders: Pick<AppFolders, "volumes">;
  },
): string[] {
  const source = hostPathOf(mount, folders);
  if (source === undefined) return [];
  const outer = posix.resolve("/", mount.target);
  const pathOf = (target: string): string => posix.join("/", posix.relative(outer, target));
  const showsSamePath = (target: string): boolean =>
    request.mounts.some((each) =>
      posix.resolve("/", each.target) === target &&
      hostPathOf(each, folders) === posix.join(source, pathOf(target))
    );
  const targets = new Set(
    [...request.mounts, ...request.files].map(({ target }) => posix.resolve("/", target)),
  );
  return [...targets].filter((target) =>
    target !== outer && isWithin(target, outer) && !showsSamePath(target)
  )
    .map(pathOf);
}

/** Returns whether a path is one of the hidden paths, or is inside one. */
export function isHidden(path: string, hidden: readonly string[]): boolean {
  return hidden.some((each) => isWithin(path, each));
}
