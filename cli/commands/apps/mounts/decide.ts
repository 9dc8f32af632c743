/** Decides what each bind mount of a Compose file becomes. See docs/guides/files.md. */

import { overlaps } from "../../../../agent/spec/folders.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";

/** A service's mount of a path, as the Compose file has it. */
export interface PathMount {
  readonly service: string;
  readonly target: string;
  /** Absolute and normalized. It may contain symbolic links. */
  readonly path: string;
  readonly isReadOnly: boolean;
  /** Whether the path is relative, or lies in the project's folder. Other paths are those of a node, wherever `up` runs. */
  readonly isOfProject: boolean;
  /** Whether the service asks for several or other nodes, with `deploy.replicas` above 1, `global` or `placement`. */
  readonly isSpread: boolean;
}

/** What the machine on which `up` runs has at a path. */
export interface PathFacts {
  /** The path without symbolic links. */
  readonly realPath: string;
  /** `other` is a socket, a device or a pipe. */
  readonly type: "file" | "folder" | "absent" | "other";
  /** Whether a revision can contain a copy of it. */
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
  readonly mounts: readonly PathMount[];
}

/**
 * Returns one row for each path, in the order of the mounts. A path has a second row, of the kind `sent`, if only some of its services
 * get copies everywhere.
 */
export function decideMounts(mounts: readonly PathMount[], facts: MountFacts): PathRow[] {
  const realPathOf = ({ path }: PathMount) => facts.paths.get(path)?.realPath ?? path;
  const written = mounts.filter(({ isReadOnly }) => !isReadOnly).map(realPathOf);
  const isReadOnly = (mount: PathMount) => !written.some((path) => overlaps(path, realPathOf(mount)));
  const canBeSent = (mount: PathMount) => isReadOnly(mount) && facts.paths.get(mount.path)?.isSmall === true;
  const getsCopies = ({ service, isSpread }: PathMount) =>
    isSpread && mounts.filter((each) => each.service === service && each.isOfProject).every(canBeSent);
  const folderOf = (mount: PathMount) => facts.covered.find((each) => isWithin(realPathOf(mount), each));
  const kindOf = (mount: PathMount): PathRow["kind"] => {
    if (mount.isOfProject && !facts.isAtHome) return isReadOnly(mount) ? "sent" : "filled";
    if (mount.isOfProject && getsCopies(mount)) return "sent";
    return folderOf(mount) === undefined ? "real" : "covered";
  };
  return Array.from(Map.groupBy(mounts, (each) => `${kindOf(each)} ${each.path}`).values(), (group) => {
    const [first] = group;
    const kind = kindOf(first);
    return {
      kind,
      path: first.path,
      facts: facts.paths.get(first.path),
      isReadOnly: isReadOnly(first),
      folder: kind === "covered" ? folderOf(first) : undefined,
      mounts: group,
    };
  });
}
