/** Answers whether any workload, past or present, could have written a path of this machine. See docs/trust.md. */

import { dirname } from "node:path";
import { hostPathOf } from "../../../../agent/spec/home/project_home.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import type { AppFolders } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { writablePathsOf } from "../../../../runtime/machine/writable_paths.ts";
import {
  fileIdOf,
  type IdentifiedPath,
  type PathWriters,
  type WritablePath,
  WriteHistory,
  writersOf,
} from "../../../../runtime/access/write_history.ts";
import type { Api } from "../../../client/mod.ts";
import { isOnNode } from "../../../client/on_node.ts";
import { managedDirectories } from "../../../compose/managed_directories.ts";
import { fileProblem } from "../../../compose/local_files.ts";
import type { ResolvedPath } from "../../../../runtime/trees/resolved_paths.ts";
import { realPath } from "../../../compose/external_access.ts";
import { CommandError } from "../../../exit.ts";
import type { Io } from "../../../io.ts";
import type { ClientOptions } from "../../../options/mod.ts";
import { printable } from "../../../output/mod.ts";
import { homeOfSudoUser } from "../../../current_project/sudo_user.ts";
import { stateDirectory } from "../../../current_project/stored_consent.ts";

/** Context of the command that checks paths or consent. Without `api`, no agent is called. */
export interface ConsentContext {
  options: ClientOptions;
  api?: Api;
  io: Io;
}

/**
 * Mode bits: write permission for group or others, and the sticky bit, with which users can replace only
 * their own directory entries.
 */
const [WRITABLE_BY_OTHERS, STICKY] = [0o022, 0o1000];
const UNKNOWN: PathWriters = { isMounted: false, hasUnknownWriters: true, containsWritable: true };

/**
 * Tells whether workloads could have written a set of resolved paths, their symbolic links, or any of their
 * parent directories.
 */
export class Writers {
  private constructor(
    private readonly byPath: ReadonlyMap<string, PathWriters>,
    /**
     * Whether this machine is a node on which this user cannot find out which paths workloads can write.
     * Every path then counts as writable.
     */
    readonly isUnknown: boolean,
    /** Whether this machine is a node, judging by the presence of a data directory. */
    readonly isNode: boolean,
  ) {}

  /**
   * Finds out which services can write to the given paths. Asks the agent on this machine, even if the
   * command targets another cluster, and reads the user's list of checked-out projects.
   */
  static async of(resolved: readonly ResolvedPath[], inquiry: ConsentContext): Promise<Writers> {
    const all = new Set(resolved.flatMap(({ realPath, links }) => [realPath, ...links]).flatMap(withParents));
    const paths = Array.from(all, (path) => ({ path, fileId: fileIdOf(path) }));
    const onNode = paths.length === 0 ? [] : await writersOnNode(paths, inquiry);
    const managed = managedDirectories().map(({ path }) => ({ path, fileId: "", hasUnknownWriters: true }));
    const { io } = inquiry;
    const checkouts = [checkoutsFile(io), checkoutsFileOfSudoUser(io)].flatMap((file) =>
      readCheckouts(file, io)
    );
    const imported = [...managed, ...checkouts];
    const entries = paths.map((each, index) => {
      const found = onNode?.[index] ?? UNKNOWN;
      const hasUnknownWriters = found.hasUnknownWriters || writersOf(each, imported).hasUnknownWriters;
      return [each.path, { ...found, hasUnknownWriters }] as const;
    });
    return new Writers(
      new Map(entries),
      onNode === undefined,
      dataAccess(inquiry.options.dataDir) !== "absent",
    );
  }

  /** Reports whether a workload could have written the file, a directory above it, or a symbolic link on the way to it. */
  couldWrite(resolved: ResolvedPath): boolean {
    return this.#around(resolved).some(({ isMounted, hasUnknownWriters }) => isMounted || hasUnknownWriters);
  }

  /**
   * Reports whether a workload is known to have had write access to the path, or to a symbolic link on the
   * way to it, through a mount. Unlike {@linkcode couldWrite}, this returns false if it is merely unknown who
   * could write there.
   */
  wasMounted(resolved: ResolvedPath): boolean {
    return this.#around(resolved).some(({ isMounted }) => isMounted);
  }

  /**
   * Whether a workload could have written to this directory or to any path inside it. {@linkcode couldWrite}
   * considers only the directory itself.
   */
  couldWriteInside(resolved: ResolvedPath): boolean {
    return this.couldWrite(resolved) || this.byPath.get(resolved.realPath)!.containsWritable;
  }

  /**
   * Whether a workload could have created a symbolic link that redirects this path to outside the workload's
   * writable mount.
   */
  hasEscapingLink({ realPath, links }: ResolvedPath): boolean {
    return links.some((link) => {
      const boundary = this.#narrowestWritable(dirname(link));
      return boundary !== undefined && !isWithin(realPath, boundary);
    });
  }

  /** Whether only root, and no workload or other user, could have changed what the path resolves to. */
  isControlledOnlyByRoot({ realPath, links }: ResolvedPath): boolean {
    // Also check that no workload can write to the directories above the resolved path. A workload could have
    // replaced a symbolic link there with a real directory.
    const above = { path: dirname(realPath), realPath: dirname(realPath), links };
    const entries = (links.length > 0 ? links : [realPath]).flatMap(withParents);
    return !this.couldWrite(above) && entries.every(isReplacedOnlyByRoot);
  }

  #around({ realPath, links }: ResolvedPath): PathWriters[] {
    return [realPath, ...links].flatMap(withParents).map((path) => this.byPath.get(path)!);
  }

  /** Returns the innermost mount through which a workload could write to a directory. If the mounts are unknown, that is the directory itself. */
  #narrowestWritable(directory: string): string | undefined {
    for (const path of withParents(directory)) {
      const { isMounted, hasUnknownWriters } = this.byPath.get(path)!;
      if (hasUnknownWriters) return directory;
      if (isMounted) return path;
    }
  }
}

/**
 * Records that a checked-out directory holds files from the cluster, which workloads on any node may have
 * written. `folders` describes the application's mounts, and is given if this node becomes its home node. A
 * failure only prints a warning, because the files are already written.
 */
export async function recordCheckout(
  directory: string,
  { folders, options, io }: ConsentContext & { folders?: AppFolders },
): Promise<void> {
  const path = realPath(directory);
  const entry = { path, fileId: fileIdOf(path), hasUnknownWriters: true };
  const mounted = (folders?.rootMounts ?? []).filter(({ mount }) => !mount!.readOnly)
    .flatMap(({ mount }) => hostPathOf(mount!, folders!) ?? [])
    .filter((each) => isWithin(each, path))
    .map((each) => ({ path: each, fileId: "", hasUnknownWriters: false }));
  const file = checkoutsFile(io);
  try {
    if (dataAccess(options.dataDir) === "open") {
      await new WriteHistory(options.dataDir).add([entry, ...mounted]);
    } else if (file !== undefined) {
      await io.writePrivateFile(file, JSON.stringify([...readCheckouts(file, io), entry]));
    } else throw new Error("HOME is not set");
  } catch (cause) {
    const text =
      `warning: read the files in ${path} before you deploy them with --yes, because this machine cannot record that they came from "hypercore checkout": ${
        fileProblem(cause)
      }`;
    await io.err(`${printable(text, Infinity)}\n`);
  }
}

/**
 * Returns who could have written each path, according to the node on this machine. Returns undefined if this
 * user has no way to find out.
 */
async function writersOnNode(
  paths: readonly IdentifiedPath[],
  { options, api, io }: ConsentContext,
): Promise<PathWriters[] | undefined> {
  const access = dataAccess(options.dataDir);
  if (access !== "closed") {
    const writable = access === "open" ? await writablePathsOf(options.dataDir) : [];
    return paths.map((each) => writersOf(each, writable));
  }
  if (api === undefined || !isOnNode({ options, io })) return undefined;
  const { CoverService } = await import("../../../../proto/gen/hypercore/v1/cover_pb.ts");
  const { writers } = await api.client(CoverService).findWriters({ paths: [...paths] })
    .catch(api.failure("Cannot find out whether workloads can write the project's files"));
  return writers;
}

/** Tells whether this machine has a data directory, and whether the user can read it. */
function dataAccess(dataDir: string): "absent" | "open" | "closed" {
  try {
    Array.from(Deno.readDirSync(dataDir));
    return "open";
  } catch (error) {
    return error instanceof Deno.errors.NotFound ? "absent" : "closed";
  }
}

function readCheckouts(file: string | undefined, io: Io): WritablePath[] {
  try {
    return file === undefined ? [] : JSON.parse(io.readTextFile(file));
  } catch (error) {
    // Treat an unreadable file as empty: a user who cannot access the list of checkouts cannot have added to
    // it.
    if (error instanceof Deno.errors.NotFound || error instanceof Deno.errors.PermissionDenied) return [];
    throw new CommandError(`Cannot read "${file}": ${printable(fileProblem(error))}`, undefined, {
      cause: error,
    });
  }
}

function checkoutsFile(io: Io): string | undefined {
  const state = stateDirectory(io);
  return state && `${state}/checkouts.json`;
}

/**
 * Returns the path of the file that lists the projects checked out by the user who ran sudo. A user may check
 * a project out and then deploy it with sudo, which changes HOME. Root can trust this file, because its
 * entries only make a command stricter.
 */
function checkoutsFileOfSudoUser(io: Io): string | undefined {
  const home = homeOfSudoUser(io);
  return home && `${home}/.local/state/hypercore/checkouts.json`;
}

/** Whether the permissions of the parent directory allow only root to replace the entry at `path`. */
function isReplacedOnlyByRoot(path: string): boolean {
  try {
    const { uid, mode } = Deno.lstatSync(dirname(path));
    const isShared = (mode! & WRITABLE_BY_OTHERS) !== 0;
    return uid === 0 && (!isShared || ((mode! & STICKY) !== 0 && Deno.lstatSync(path).uid === 0));
  } catch {
    return false; // The path has changed while it was being checked, so do not trust it.
  }
}

/** Returns an absolute path and the directories above it, from the inside out. */
function withParents(path: string): string[] {
  return path === "/" ? [path] : [path, ...withParents(dirname(path))];
}
