import { posix } from "node:path";
import type { Mount, VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Service } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { isWithin, requestedVolumes } from "./mounts.ts";
import { isPublicPath, isSystemPath } from "../../runtime/volumes/names.ts";
import { entryFor } from "../../runtime/allowlist.ts";
import { owningApplication } from "./replica_name.ts";
import { belongsToNode } from "./system_paths.ts";

type Mounting = Pick<VmSpawnRequest, "mounts">;

/** Reports whether a mount is a folder of the node that counts as data, and thus keeps its workload on that node. */
export function isPinned({ type, source, readOnly, pinned }: Mount): boolean {
  return type === "bind" && (pinned ?? (!readOnly && !isSystemPath(posix.resolve("/", source))));
}

/** Returns the normalized paths of the folders that keep a workload on its node. */
export function pinnedDirectories({ mounts }: Mounting): string[] {
  return [...new Set(mounts.filter(isPinned).map(({ source }) => posix.resolve("/", source)))];
}

/** Returns the pinned folders to which a workload can write. Its successor must not start before it has stopped. */
export function writtenDirectories({ mounts }: Mounting): string[] {
  return pinnedDirectories({ mounts: mounts.filter(({ readOnly }) => !readOnly) });
}

/** Like {@linkcode writtenDirectories}, without sockets and the other paths of the system. */
export function dataPaths(request: Mounting): string[] {
  return writtenDirectories(request).filter((path) => !belongsToNode(path));
}

/** Returns the real paths that services write, except for those that they exclude, and those in the `settled` folders. */
export function unprotectedPaths(services: readonly Service[], settled: readonly string[]): string[] {
  const left = [...settled, ...services.flatMap(({ excludedFolders }) => excludedFolders)];
  return [...new Set(services.flatMap(({ template }) => dataPaths(template!)))]
    .filter((path) => !left.some((directory) => isWithin(path, directory)));
}

/** Returns the choices about a real path that offsite backups lack, for messages. */
export function howToSave(path: string): string {
  return `"hypercore up --backup every=1h" includes the project's files, and "hypercore up --exclude-folder ${path}" leaves that path out`;
}

/** Returns the paths that a workload needs on any node to which it goes, besides those that all nodes allow. */
export function unpinnedPaths({ mounts }: Mounting): string[] {
  return mounts.filter((mount) =>
    mount.type === "bind" && !isPinned(mount) && !isPublicPath(mount.source) && mount.home === ""
  )
    .map(({ source }) => source);
}

/** Reports whether a workload has data that outlives it: a volume, or a pinned folder to which it can write. */
export function hasData(request: Mounting): boolean {
  return requestedVolumes(request).length > 0 || writtenDirectories(request).length > 0;
}

/** Reports whether two normalized paths are the same folder, or one contains the other. */
export function overlaps(a: string, b: string): boolean {
  const [left, right] = [a, b].map((path) => path.endsWith("/") ? path : `${path}/`);
  return left.startsWith(right) || right.startsWith(left);
}

/** Returns the first of `paths` that overlaps one of `others`; undefined if there is none. */
export function commonDirectory(paths: readonly string[], others: readonly string[]): string | undefined {
  return paths.find((path) => others.some((other) => overlaps(path, other)));
}

/** Returns the name or id of the node that a request names, directly, by a constraint, a real path or a tie. */
export function namedNode(
  { node, constraints, mounts, homeTie }: Pick<VmSpawnRequest, "node" | "constraints" | "mounts" | "homeTie">,
): string | undefined {
  return node ||
    constraints.map((text) => /^node\.(?:name|id)\s*=(?!~)\s*(.+)$/.exec(text.trim())?.[1]).find(Boolean) ||
    pinnedHome({ mounts }) || homeTie?.node;
}

/** Reports whether the user has named a workload's node. Only this lets it leave its folders behind, and a tie to a home does not. */
export function hasChosenNode(request: VmSpawnRequest): boolean {
  return namedNode({ ...request, homeTie: undefined }) !== undefined;
}

/** Reports whether constraints choose a workload's nodes. The Compose key `platform` becomes one too, but asks for no other node. */
export function hasPlacement({ constraints }: Pick<VmSpawnRequest, "constraints">): boolean {
  return constraints.some((text) => !text.startsWith("node.arch="));
}

/** Returns the name of the node whose real paths keep a workload there; undefined if it has none. See `Mount.home`. */
export function pinnedHome({ mounts }: Mounting): string | undefined {
  return mounts.find((mount) => mount.home !== "" && isPinned(mount))?.home;
}

/** Returns how a workload gets to another node despite its pinned folders, for error messages. */
export function howToLeave({ replica, mounts }: Pick<VmSpawnRequest, "replica" | "mounts">): string {
  if (pinnedHome({ mounts }) !== undefined) {
    return 'to use another node, copy the project with its data there and run "hypercore checkout APP DIR" and "hypercore up" as root';
  }
  const choice = replica === undefined
    ? "spawn it with --node NODE"
    : 'deploy it with the placement constraint "node.hostname == NODE"';
  return `to use the directory of another node, copy the data there and ${choice}`;
}

/** Reports whether neither the node that a request names nor its folders keep it on one node. Ignores volumes. */
export function isPortable(request: VmSpawnRequest): boolean {
  return !request.replica?.isGlobal && namedNode(request) === undefined &&
    pinnedDirectories(request).length === 0;
}

/** Returns the setting with which the user names the node of a service or workload. */
export function nodeSetting({ replica }: Pick<VmSpawnRequest, "replica">): string {
  return replica ? 'the placement constraint "node.hostname == NODE"' : "--node";
}

/** Returns a workload's path as in `ProbeRequest.paths`, because a node may allow it for one application only. */
export function probedPath(request: Pick<VmSpawnRequest, "replica" | "job">, path: string): string {
  return entryFor(owningApplication(request), path);
}
