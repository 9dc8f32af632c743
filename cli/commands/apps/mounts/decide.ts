/** Decides what each bind mount of a Compose file becomes. See docs/guides/files.md. */

import { overlaps } from "../../../../agent/spec/folders.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { type CoverFacts, foldersToCover } from "./folders_to_cover.ts";

/** A service's mount of a path, as the Compose file has it. */
export interface PathMount {
  readonly service: string;
  readonly target: string;
  /** Absolute and normalized. It may contain symbolic links. */
  readonly path: string;
  readonly isReadOnly: boolean;
  /** Whether the path is relative, or lies in the project's folder. Other paths are those of a node, wherever `up` runs. */
  readonly isOfProject: boolean;
  /**
   * The nodes that the service asks for: `several` by `deploy.replicas` or `placement`, `each` as a global one, and `other` if a replica
   * cannot run on the called node.
   */
  readonly nodes: "any" | "several" | "each" | "other";
  /** Whether the service has several replicas, or one on each node. */
  readonly isReplicated?: boolean;
  /** Whether its runtime can mount no path of a node. */
  readonly takesOnlyCopies?: boolean;
}

/** What the machine on which `up` runs has at a path. */
export interface PathFacts {
  /** The path without symbolic links. */
  readonly realPath: string;
  /** Where the symbolic links on the way are. */
  readonly links: readonly string[];
  /** `other` is a socket, a device or a pipe, and `away` lies in a covered folder whose volume is on another node. */
  readonly type: "file" | "folder" | "absent" | "other" | "away";
  /** Whether a revision can contain a copy that stands for it. */
  readonly isSmall: boolean;
}

/** All that {@linkcode decideMounts} depends on, besides the mounts. */
export interface MountFacts {
  /** Whether root deploys on a node, without `--no-in-place`. */
  readonly isAtHome: boolean;
  /** By `PathMount.path`. It lacks the paths that are not this machine's. */
  readonly paths: ReadonlyMap<string, PathFacts>;
  /** Real paths of the folders that are covered. */
  readonly covered: readonly string[];
  /** Absent if the command covers no further folder. */
  readonly cover?: CoverFacts;
}

/** What becomes of a path. */
export interface PathRow {
  /**
   * - `real`: a bind mount of the node
   * - `covered`: a path in a volume that is mounted at its folder's own path
   * - `sent`: read-only content of the revision
   * - `filled`: a volume that is filled once
   */
  readonly kind: "real" | "covered" | "sent" | "filled";
  /** As in its mounts. */
  readonly path: string;
  /** Undefined if the path is not this machine's. */
  readonly facts: PathFacts | undefined;
  /** Whether no service writes at, in or around it. */
  readonly isReadOnly: boolean;
  /** The covered folder that it lies in, for the kind `covered`. */
  readonly folder?: string;
  /** Whether it is `real`, and services get the copy of the last deployment on other nodes. */
  readonly hasCopy: boolean;
  /** Why it is `real` although its services ask for copies or backups. */
  readonly obstacle?: string;
  readonly mounts: readonly PathMount[];
}

/**
 * Returns one row for each path, in the order of the mounts. A path has a second row, of the kind `sent`, if only some of its services
 * get copies everywhere.
 */
export function decideMounts(mounts: readonly PathMount[], facts: MountFacts): PathRow[] {
  const realPathOf = ({ path }: PathMount) => facts.paths.get(path)?.realPath ?? path;
  const related = (mount: PathMount) =>
    mounts.filter((each) => overlaps(realPathOf(each), realPathOf(mount)));
  const isReadOnly = (mount: PathMount) => related(mount).every((each) => each.isReadOnly);
  const isSmall = (mount: PathMount) => isReadOnly(mount) && facts.paths.get(mount.path)?.isSmall === true;
  const local = mounts.filter(({ path }) => facts.paths.has(path));
  const copyOf = (mount: PathMount): "sent" | "filled" | undefined => {
    const { service, nodes, isOfProject } = mount;
    if (!facts.isAtHome) return isOfProject ? copyElsewhere(mount, { local, facts }) : undefined;
    if (mount.takesOnlyCopies && isSmall(mount)) return "sent";
    if (nodes === "any") return undefined;
    if (nodes === "several") {
      return local.every((each) => each.service !== service || isSmall(each)) ? "sent" : undefined;
    }
    if (!isOfProject) return undefined;
    if (isReadOnly(mount)) return "sent";
    // Each replica of a global service gets a volume, unless that would leave a stale original.
    const isAbsent = (each: PathMount) =>
      each.nodes === "each" && facts.paths.get(each.path)?.type === "absent";
    return related(mount).every(isAbsent) ? "filled" : undefined;
  };
  const copies = new Map(local.map((mount) => [mount, copyOf(mount)]));
  const real = local.filter((mount) => copies.get(mount) === undefined);
  const mounted = Array.from(Map.groupBy(real, realPathOf), ([path, all]) => ({
    path,
    isReadOnly: isReadOnly(all[0]),
    services: all.map(({ service }) => service),
  }));
  const choice = facts.cover && foldersToCover(mounted, facts.cover);
  const covered = [...facts.covered, ...choice?.folders ?? []];
  const groups = Map.groupBy(mounts, (each) => `${copies.get(each)} ${each.path}`);
  return Array.from(groups.values(), (group): PathRow => {
    const [first] = group;
    const { path } = first;
    const row = {
      path,
      facts: facts.paths.get(path),
      isReadOnly: isReadOnly(first),
      hasCopy: false,
      mounts: group,
    };
    const copy = copies.get(first);
    if (copy !== undefined) return { ...row, kind: copy };
    const folder = covered.find((each) => isWithin(realPathOf(first), each));
    if (folder !== undefined) return { ...row, kind: "covered", folder };
    if (isSmall(first)) return { ...row, kind: "real", hasCopy: true };
    return { ...row, kind: "real", obstacle: choice?.obstacles.get(realPathOf(first)) };
  });
}

/** A path is filled if a service writes in the outermost mounted path around it, which becomes one volume. */
function copyElsewhere(
  mount: PathMount,
  { local, facts }: { local: readonly PathMount[]; facts: MountFacts },
): "sent" | "filled" {
  const factsOf = ({ path }: PathMount) => facts.paths.get(path)!;
  const isIn = (inner: PathMount, outer: PathMount) =>
    isWithin(factsOf(inner).realPath, factsOf(outer).realPath);
  // Such a file is a setting that lacks `:ro`, and a volume would keep all replicas on one node.
  const others = local.filter((each) =>
    !(each.isReplicated && factsOf(each).type === "file" && factsOf(each).isSmall)
  );
  const around = others.filter((each) =>
    isIn(mount, each) && (others.includes(mount) || factsOf(each).type !== "file")
  );
  return around.some((outer) => others.some((each) => !each.isReadOnly && isIn(each, outer)))
    ? "filled"
    : "sent";
}
