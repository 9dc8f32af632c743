import { posix } from "node:path";
import type { Mount, VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Service } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { commandLine } from "../../runtime/lib/wording/command_line.ts";
import { isWithin, requestedVolumes } from "./mounts.ts";
import { isPublicPath, isSystemPath, isVolumeName } from "../../runtime/volumes/names.ts";
import { entryFor } from "../../runtime/access/allowlist.ts";
import { owningApplication } from "./replica_name.ts";
import { belongsToNode } from "./host/system_paths.ts";

type Mounting = Pick<VmSpawnRequest, "mounts">;

/**
 * Whether a mount is a pinned directory: a host directory that counts as data, and so keeps its workload on
 * that node.
 */
export function isPinned({ type, source, readOnly, pinned }: Mount): boolean {
  return type === "bind" && (pinned ?? (!readOnly && !isSystemPath(posix.resolve("/", source))));
}

/** Returns the normalized paths of the host directories that pin a workload to its node. */
export function pinnedDirectories({ mounts }: Mounting): string[] {
  return [...new Set(mounts.filter(isPinned).map(({ source }) => posix.resolve("/", source)))];
}

/**
 * Returns the host directories that pin a workload to its node and that it can write to. A replacement for
 * such a workload must not start until the old one has stopped.
 */
export function writtenDirectories({ mounts }: Mounting): string[] {
  return pinnedDirectories({ mounts: mounts.filter(({ readOnly }) => !readOnly) });
}

/**
 * Returns the host directories in which a workload may store data. These are its {@linkcode
 * writtenDirectories} without sockets and other system paths.
 */
export function dataPaths(request: Mounting): string[] {
  return writtenDirectories(request).filter((path) => !belongsToNode(path));
}

/**
 * Returns the host paths that services write to, and that no backup includes. Leaves out the directories that
 * the services explicitly exclude from backups, and paths inside the `settled` directories.
 */
export function unprotectedPaths(services: readonly Service[], settled: readonly string[]): string[] {
  const left = [...settled, ...services.flatMap(({ excludedFolders }) => excludedFolders)];
  return [...new Set(services.flatMap(({ template }) => dataPaths(template)))]
    .filter((path) => !left.some((directory) => isWithin(path, directory)));
}

/**
 * Returns the advice for a host path that is missing from backups: how to include it, or to exclude
 * it explicitly.
 */
export function howToSave(path: string): string {
  const exclude = commandLine`hypercore up --exclude-folder ${path}`;
  return `"hypercore up --backup every=1h" includes the project's files, and "${exclude}" leaves that path out`;
}

/**
 * Returns the bind mount sources that a workload needs on whichever node runs it, except for the public paths
 * that all nodes allow.
 */
export function unpinnedPaths({ mounts }: Mounting): string[] {
  return mounts.filter((mount) =>
    mount.type === "bind" && !isPinned(mount) && !isPublicPath(mount.source) && mount.home === ""
  )
    .map(({ source }) => source);
}

/**
 * Whether a workload has data that outlives it: a volume, or a writable host directory that pins it to its
 * node.
 */
export function hasData(request: Mounting): boolean {
  return requestedVolumes(request).length > 0 || writtenDirectories(request).length > 0;
}

/** Whether two normalized paths are equal, or one contains the other. */
export function overlaps(a: string, b: string): boolean {
  const [left, right] = [a, b].map((path) => path.endsWith("/") ? path : `${path}/`);
  return left.startsWith(right) || right.startsWith(left);
}

/** Returns the first of `paths` that overlaps one of `others`; undefined if there is none. */
export function commonDirectory(paths: readonly string[], others: readonly string[]): string | undefined {
  return paths.find((path) => others.some((other) => overlaps(path, other)));
}

/**
 * Returns the name or id of the node to which a request is bound, or undefined if it can run anywhere. The
 * binding can come from its `node` field, a placement constraint, a bind mount on its application's home
 * node, or an automatic tie to that home node (`homeTie`).
 */
export function namedNode(
  { node, constraints, mounts, homeTie }: Pick<VmSpawnRequest, "node" | "constraints" | "mounts" | "homeTie">,
): string | undefined {
  return node ||
    constraints.map((text) => /^node\.(?:name|id)\s*=(?!~)\s*(.+)$/.exec(text.trim())?.[1]).find(Boolean) ||
    pinnedHome({ mounts }) || homeTie?.node;
}

/**
 * Whether the user has explicitly chosen a workload's node. Only such a choice lets a workload move away from
 * the host directories that hold its data. An automatic tie to the application's home node does not count.
 */
export function hasChosenNode(request: VmSpawnRequest): boolean {
  return namedNode({ ...request, homeTie: undefined }) !== undefined;
}

/**
 * Whether a workload has placement constraints. Ignores the architecture constraint from the Compose key
 * `platform`, which does not ask for a different node.
 */
export function hasPlacement({ constraints }: Pick<VmSpawnRequest, "constraints">): boolean {
  return constraints.some((text) => !text.startsWith("node.arch="));
}

/**
 * Returns the name of the home node to which a workload's bind mounts pin it, or undefined if there is none.
 * See `Mount.home`.
 */
export function pinnedHome({ mounts }: Mounting): string | undefined {
  return mounts.find((mount) => mount.home !== "" && isPinned(mount))?.home;
}

/**
 * Returns the advice, for error messages, on how to move a workload to another node although it mounts host
 * directories that pin it to its node.
 */
export function howToLeave({ replica, mounts }: Pick<VmSpawnRequest, "replica" | "mounts">): string {
  if (pinnedHome({ mounts }) !== undefined) {
    return 'to use another node, copy the project with its data there and run "hypercore checkout APP DIR" and "hypercore up" as root';
  }
  const choice = replica === undefined
    ? "spawn it with --node NODE"
    : 'deploy it with the placement constraint "node.hostname == NODE"';
  return `to use the directory of another node, copy the data there and ${choice}`;
}

/**
 * Whether a workload can run on any node: it is not part of a global service, names no node, and mounts no
 * host directories that pin it to a node. Ignores volumes.
 */
export function isPortable(request: VmSpawnRequest): boolean {
  return !request.replica?.isGlobal && namedNode(request) === undefined &&
    pinnedDirectories(request).length === 0;
}

/** Returns how many replicas of a service may run on one node; infinite if there is no limit. */
export function maxReplicasPerNode({ onePerNode, maxPerNode }: VmSpawnRequest): number {
  return onePerNode ? 1 : maxPerNode || Infinity;
}

/** Returns the setting with which the user chooses the node of a service or workload, for messages. */
export function nodeSetting({ replica }: Pick<VmSpawnRequest, "replica">): string {
  return replica ? 'the placement constraint "node.hostname == NODE"' : "--node";
}

/**
 * Returns a workload's host path in the form of `ProbeRequest.paths`. That form includes the application,
 * because a node may allow a path for one application only.
 */
export function probedPath(request: Pick<VmSpawnRequest, "replica" | "job">, path: string): string {
  return entryFor(owningApplication(request), path);
}

/** Returns the mounts through which all replicas of a service write to the same data, if it has several. */
export function commonWrites({ template, isGlobal }: Service): Mount[] {
  const { mounts, onePerNode } = template;
  return mounts.filter((mount) => {
    if (mount.readOnly) return false;
    if (mount.type === "volume") return !isGlobal && isVolumeName(mount.source);
    if (mount.type !== "bind") return mount.type === "share";
    // With one replica per node, each has a directory of its own, unless the nodes share the directory.
    if ((onePerNode || isGlobal) && mount.pinned !== false) return false;
    return dataPaths({ mounts: [{ ...mount, pinned: undefined }] }).length > 0;
  });
}
