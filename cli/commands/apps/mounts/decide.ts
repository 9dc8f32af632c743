/** Decides what each bind mount of a Compose file becomes. See docs/guides/files.md. */

import { overlaps } from "../../../../agent/spec/directories.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { directoriesToManage, type ManagedDirectoryFacts } from "./directories_to_manage.ts";

/** A service's bind mount, as written in the Compose file. */
export interface PathMount {
  readonly service: string;
  readonly target: string;
  /** The source path, absolute and normalized. It may contain symbolic links. */
  readonly path: string;
  readonly isReadOnly: boolean;
  /**
   * Whether the path is relative, or inside the project directory. Any other path refers to a node's file
   * system, wherever `up` runs.
   */
  readonly isOfProject: boolean;
  /**
   * The nodes that the service needs: `several` because of `deploy.replicas` or `placement`, `each` for a
   * global service, and `other` if a replica cannot run on the connected node.
   */
  readonly nodes: "any" | "several" | "each" | "other";
  /** Whether the service has several replicas, or is global. */
  readonly isReplicated?: boolean;
  /** Whether the service's runtime cannot bind-mount host paths, and so needs copies. */
  readonly takesOnlyCopies?: boolean;
}

/** What exists at a path on the machine where `up` runs. */
export interface PathFacts {
  /** The path without symbolic links. */
  readonly realPath: string;
  /** Locations of the symbolic links that were followed to resolve the path. */
  readonly links: readonly string[];
  /**
   * The file type. `other` is a socket, device or pipe. `away` means that the path is in a managed directory
   * whose volume is on another node.
   */
  readonly type: "file" | "folder" | "absent" | "other" | "away";
  /**
   * Whether the path is small enough that a copy of its files can be stored in the revision and mounted
   * instead.
   */
  readonly isSmall: boolean;
}

/** The inputs of {@linkcode decideMounts}, other than the mounts. */
export interface MountFacts {
  /**
   * Whether the project's paths are mounted in place. True if root deploys on a node, unless `--no-in-place`
   * is given.
   */
  readonly isInPlace: boolean;
  /** Facts about each local path, by `PathMount.path`. Paths that refer to other machines are absent. */
  readonly paths: ReadonlyMap<string, PathFacts>;
  /** Paths of the existing managed directories, without symbolic links. */
  readonly managed: readonly string[];
  /** Inputs for choosing new managed directories. Absent if the command creates none. */
  readonly managedFacts?: ManagedDirectoryFacts;
}

/** A path that the Compose files mount, and the decision on how to provide it to the services. */
export interface PathRow {
  /**
   * How the path is provided:
   * - `real`: as a bind mount on the node
   * - `covered`: as part of a managed directory
   * - `sent`: as read-only content of the revision
   * - `filled`: as a volume that is seeded once
   */
  readonly kind: "real" | "covered" | "sent" | "filled";
  /** The source path, as in `PathMount.path`. */
  readonly path: string;
  /** What exists at the path. Undefined if the path refers to another machine. */
  readonly facts: PathFacts | undefined;
  /** Whether no service writes to the path, to anything below it, or to a parent directory. */
  readonly isReadOnly: boolean;
  /**
   * The managed directory that contains the path. Set only if the path is provided through a managed
   * directory (the kind `covered`).
   */
  readonly folder?: string;
  /**
   * Whether services on other nodes get a stored copy of the path's files, while services on the node that
   * has the path get a bind mount.
   */
  readonly hasCopy: boolean;
  /** Why the path stays a plain bind mount although its services request mirrors or backups. */
  readonly obstacle?: string;
  readonly mounts: readonly PathMount[];
}

/**
 * Decides how each mounted path is provided to the services, for example as a bind mount or as a copy.
 * Returns one row per path, in the order of the mounts. If some of a path's services always get a copy and
 * others do not, the path gets a second row, of the kind `sent`.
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
    if (!facts.isInPlace) return isOfProject ? copyElsewhere(mount, { local, facts }) : undefined;
    if (mount.takesOnlyCopies && isSmall(mount)) return "sent";
    if (nodes === "any") return undefined;
    if (nodes === "several") {
      return local.every((each) => each.service !== service || isSmall(each)) ? "sent" : undefined;
    }
    if (!isOfProject) return undefined;
    if (isReadOnly(mount)) return "sent";
    // For a service that runs on every node, replace the bind mount with one volume per replica only if the
    // host path does not exist on this machine. An existing directory would no longer receive the service's
    // writes, and would keep outdated files.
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
  const choice = facts.managedFacts && directoriesToManage(mounted, facts.managedFacts);
  const managed = [...facts.managed, ...choice?.folders ?? []];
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
    const folder = managed.find((each) => isWithin(realPathOf(first), each));
    if (folder !== undefined) return { ...row, kind: "covered", folder };
    if (isSmall(first)) return { ...row, kind: "real", hasCopy: true };
    return { ...row, kind: "real", obstacle: choice?.obstacles.get(realPathOf(first)) };
  });
}

/**
 * Chooses how host files are copied when they replace a bind mount. The choice depends on the outermost
 * mounted path that contains this mount's path. If a service writes anywhere in that outer path, it becomes a
 * volume that is seeded once with the files (`filled`). Otherwise the files are sent as read-only content
 * (`sent`).
 */
function copyElsewhere(
  mount: PathMount,
  { local, facts }: { local: readonly PathMount[]; facts: MountFacts },
): "sent" | "filled" {
  const factsOf = ({ path }: PathMount) => facts.paths.get(path)!;
  const isIn = (inner: PathMount, outer: PathMount) =>
    isWithin(factsOf(inner).realPath, factsOf(outer).realPath);
  // Ignore small files that services with several replicas mount. They are usually configuration files that
  // merely lack `:ro`. Putting one in a volume would force all replicas onto one node.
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
