import { basename, dirname, resolve } from "node:path";
import {
  allowCommand,
  type AllowedPath,
  allowedPath,
  Allowlist,
  entryFor,
  isClusterGrant,
  opensDirectory,
  parseAllowance,
  pathEntry,
  projectEntry,
  subjectOf,
} from "../../runtime/access/allowlist.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { isWithin } from "../../runtime/lib/paths.ts";
import { ManagedDirectoryConsent } from "../../runtime/managed_directories/consent.ts";
import { leadsTo, mountsOfManagedDirectory } from "../../runtime/managed_directories/layers.ts";
import { deleteOldDirectory, findOldDirectories } from "../../runtime/managed_directories/old_directories.ts";
import { ManagedDirectoryTransitions } from "../../runtime/managed_directories/transitions.ts";
import {
  locationOf,
  type ManagedDirectory,
  ManagedDirectoryStore,
  type Remains,
  type VolumeAtPath,
} from "../../runtime/managed_directories/store.ts";
import { type Destination, PlainCopy } from "../../runtime/managed_directories/plain_copy.ts";
import { allowedDirectory, follow, missingEntries } from "../../runtime/volumes/node_paths.ts";
import { SourceDisks } from "../../runtime/volumes/source_disks.ts";
import type { Mount } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { openWithoutLinks } from "../../runtime/trees/foreign_trees.ts";
import { removeAll, syncDirectory } from "../../runtime/lib/files.ts";
import { copyInto } from "../../runtime/volumes/setuid_files.ts";
import { fileIdOf, WriteHistory } from "../../runtime/access/write_history.ts";
import { type DeclaredPath, DeclaredPaths } from "../../runtime/access/declared_paths.ts";
import { DeployedPaths } from "../../runtime/access/deployed_paths.ts";
import { retry } from "../../runtime/lib/retry.ts";
import { CLOSING } from "../../runtime/managed_directories/programs.ts";
import { requireNoWriters } from "../../runtime/managed_directories/write_block.ts";
import { ManagedMounts } from "../../runtime/managed_directories/mod.ts";

export { allowCommand, deleteOldDirectory, entryFor, isClusterGrant, PlainCopy, SourceDisks, subjectOf };
export type { DeclaredPath, Destination, ManagedDirectory };
export { IDS_PER_CONTAINER } from "../../runtime/userns/id_ranges.ts";
export { type IdMaps, mountAtPrivatePath } from "../../runtime/userns/private_mount.ts";
export { packFiles, volumeSize } from "../../runtime/volumes/file_tools.ts";

/**
 * Operations that root can perform on a node without the agent: inspecting any directory, creating and
 * removing managed directories, and changing the allowlist as `node allow` does. They are authorized by file
 * permissions alone, and do not use the API.
 */
export class RootAccess {
  /**
   * The methods handle the node's allowlist of host paths. The entries that they take and return apply only
   * to `application`.
   */
  constructor(private readonly dataDir: string, private readonly application: string) {}

  /** Resolves the symbolic links in a path. Returns undefined if the agent would refuse to follow them. */
  realPath(path: string): Promise<string | undefined> {
    return follow(path, this.#paths()).then(({ path }) => path, (error) => {
      if (error instanceof RuntimeError) return undefined;
      throw error;
    });
  }

  /**
   * Returns the entry that must be added to the node's allowlist of host paths to permit a mount, or
   * undefined if the mount is already permitted.
   *
   * Also returns undefined for paths that are too dangerous to offer at a confirmation prompt: paths that
   * contain the cluster's keys, or go through a symbolic link that a workload controls. A read-only mount of
   * `/` is offered nevertheless, because most monitoring agents need it. The prompt warns about it, and
   * `checkMountRole` lets only administrators control such a service.
   *
   * With `allowsSetuid`, a writable path without links needs an entry that also allows setuid files.
   */
  async missingEntry(
    mount: Pick<Mount, "source" | "readOnly"> & { createSource?: boolean; allowsSetuid?: boolean },
  ): Promise<string | undefined> {
    const wanted = { source: mount.source, isReadOnly: mount.readOnly, createsSource: mount.createSource };
    const unfiltered = { path: mount.source, access: "suid" as const };
    const isFiltered = mount.allowsSetuid && !mount.readOnly && !allowedDirectory(unfiltered, this.#paths());
    const [entry] = isFiltered
      ? [pathEntry(unfiltered)]
      : await missingEntries([wanted], this.#paths()).catch((error) => {
        if (error instanceof RuntimeError) return [];
        throw error;
      });
    if (entry === undefined || (mount.source === "/" && mount.readOnly)) return entry;
    const path = subjectOf(entry);
    const keysDir = await Deno.realPath(this.dataDir);
    return isWithin(keysDir, path) || isWithin(path, keysDir) ? undefined : entry;
  }

  /**
   * Returns those of the `wanted` devices and privileges that this node has not granted to the application.
   */
  missingGrants(wanted: readonly string[]): string[] {
    return this.#allowlist.recordedRefusals(wanted, this.application);
  }

  /**
   * Returns whether this node grants all workloads the `wanted` access. The path must not contain symbolic
   * links.
   */
  isOpenToAll(wanted: AllowedPath): boolean {
    return allowedDirectory(wanted, new Allowlist({ dataDir: this.dataDir }).recordedPaths()) !== undefined;
  }

  /** Returns the TCP and UDP ports of this node that all its workloads may reach. */
  allowedPorts(): number[] {
    return this.#allowlist.ports();
  }

  /** Returns the paths of this node to which some workloads may write. */
  writablePaths(): AllowedPath[] {
    return this.#paths().filter(({ access }) => access !== "ro");
  }

  /**
   * Durably creates a directory and its parents, unless the path already exists. Throws if the path goes
   * through a symbolic link.
   */
  async createPath(path: string): Promise<void> {
    using root = openWithoutLinks("/");
    using _created = root.openOrCreate(path.slice(1));
    using parent = openWithoutLinks(dirname(path));
    await syncDirectory(parent.path);
  }

  /**
   * Adds allowlist entries exactly as they were shown to the user, without following links that have since
   * appeared in their paths. Returns a function that restores the application's previous entries for these
   * paths.
   */
  async allow(shown: readonly string[]): Promise<() => Promise<void>> {
    const entries = shown.map((each) => parseAllowance(entryFor(this.application, each)));
    const subjects = entries.map(subjectOf);
    const allowlist = this.#allowlist;
    const replaced = allowlist.list().stored.filter((entry) => subjects.includes(subjectOf(entry)));
    const paths = shown.flatMap((each) => allowedPath(each) ?? []).map(pathEntry);
    if (paths.length > 0) await new DeployedPaths(this.dataDir, this.application).add(paths);
    await allowlist.add(entries);
    return async () => {
      await allowlist.remove(entries);
      await allowlist.add(replaced);
    };
  }

  /**
   * Returns a path that all workloads may mount and that equals, contains or lies inside `directory`, if
   * there is one. `isFlag` tells whether a command-line flag of the agent allows the path.
   */
  openPathAt(directory: string): { path: string; isFlag: boolean } | undefined {
    const { stored, flags } = this.#allowlist.list();
    const entry = [...stored, ...flags].find((each) => opensDirectory(each, directory));
    return entry === undefined ? undefined : { path: subjectOf(entry), isFlag: flags.includes(entry) };
  }

  /** Marks a directory as a project directory, so that it cannot be allowed for all workloads. */
  async addProject(directory: string): Promise<void> {
    const entry = parseAllowance(projectEntry(directory));
    if (!this.#allowlist.list().stored.map(subjectOf).includes(entry)) await this.#allowlist.add([entry]);
  }

  /**
   * Adds paths that services mount writable to the {@linkcode WriteHistory}, which recognizes them even after
   * a rename. Ignores paths that are neither writable by the allowlist nor in a managed directory.
   */
  async recordWritable(paths: readonly string[]): Promise<void> {
    const provided = [
      ...this.writablePaths().map(({ path }) => path),
      ...(await this.#managedDirectories.list()).map(locationOf),
    ];
    const entries = paths.filter((path) => provided.some((each) => isWithin(path, each)))
      .map((path) => ({ path, fileId: fileIdOf(path), hasUnknownWriters: false }));
    await new WriteHistory(this.dataDir).add(entries);
  }

  /** The paths that the application's Compose files name for its mounts on this node. */
  get declaredPaths(): DeclaredPaths {
    return new DeclaredPaths(this.dataDir, this.application);
  }

  /** The record of which file systems held the host paths of all applications on this node. */
  get sourceDisks(): SourceDisks {
    return new SourceDisks(this.dataDir);
  }

  /**
   * Returns the application's managed directories on this node, including those that still await a
   * deployment.
   */
  async managedDirectories(): Promise<ManagedDirectory[]> {
    return (await this.#managedDirectories.list()).filter(({ application }) =>
      application === this.application
    );
  }

  /**
   * Returns the application's managed directories whose path no longer leads to their mount, each with the
   * mount's current location.
   */
  async strayPaths(): Promise<{ path: string; mountPath: string }[]> {
    return (await this.managedDirectories()).flatMap((managed) => {
      if (!managed.isTaken) return [];
      const mountPath = mountsOfManagedDirectory(managed).failing?.path ?? managed.path;
      return leadsTo(managed.path, managed) ? [] : { path: managed.path, mountPath };
    });
  }

  /**
   * Returns why a host path cannot be converted to a managed directory, or undefined if it can be. See
   * {@linkcode ManagedDirectoryConsent.obstacle}.
   */
  managedDirectoryBlocker(path: string): Promise<string | undefined> {
    return new ManagedDirectoryConsent(this.#managedDirectories, this.application).obstacle(path);
  }

  /**
   * Records root's consent to convert these host directories to managed directories of the application.
   * Returns a function that undoes this. See {@linkcode ManagedDirectoryConsent.give}.
   */
  allowManagedDirectories(
    directories: readonly VolumeAtPath[],
    options?: { isAsked?: boolean },
  ): Promise<() => Promise<void>> {
    return new ManagedDirectoryConsent(this.#managedDirectories, this.application).give(directories, options);
  }

  /**
   * Throws `precondition` if a program on the host keeps a file open for writing in a directory that is about
   * to be converted. Services do not count, because they are stopped later.
   */
  async requireConvertible(path: string): Promise<void> {
    await retry(() => requireNoWriters(path, { ignoresServices: true }), CLOSING);
  }

  /**
   * Asks the agent to block writes to a directory until it is converted. If no deployment uses its volume when
   * the result is disposed or this process dies, the agent lifts the block.
   */
  requestWriteBlock(path: string): Promise<Disposable> {
    const store = this.#managedDirectories;
    return store.requestWriteBlock(store.idOf(path));
  }

  /**
   * Creates a directory that only root can access, and fills it with the files that `write` puts into a
   * staging directory. A workload with write access to a parent directory cannot redirect the writes. Throws
   * `AlreadyExists`, or `precondition` if a workload may have created a link in the path.
   */
  async createDirectory(path: string, write: (draft: string) => Promise<void>): Promise<void> {
    const outer = await this.realPath(dirname(path));
    const name = basename(path);
    if (outer === undefined) {
      throw new RuntimeError("precondition", "a workload can change where that path leads");
    }
    using parent = openWithoutLinks(outer);
    await Deno.mkdir(`${parent.path}/${name}`, { mode: 0o700 });
    try {
      await using held = new AsyncDisposableStack();
      const directory = held.use(parent.open(name));
      const draft = held.adopt(
        await Deno.makeTempDir({ dir: resolve(this.dataDir), prefix: "draft-" }),
        removeAll,
      );
      await write(draft);
      await copyInto(directory, { source: draft });
    } catch (error) {
      await removeAll(`${parent.path}/${name}`);
      throw error;
    }
  }

  /** Opens a copy operation that converts a volume into a plain directory or file at `destination`. */
  async plainCopy(destination: Destination): Promise<PlainCopy> {
    await new WriteHistory(this.dataDir).add([{
      path: destination.path,
      fileId: "",
      hasUnknownWriters: true,
    }]);
    return await PlainCopy.open(destination, this.#managedDirectories);
  }

  /**
   * Returns the application's old directories on this machine, which its managed directories have replaced.
   * See {@linkcode findOldDirectories}.
   */
  oldDirectories(convertedPaths: readonly string[]): Promise<string[]> {
    return findOldDirectories(this.application, { store: this.#managedDirectories, convertedPaths });
  }

  /** Stops managing a directory and removes its path. See {@linkcode ManagedDirectoryTransitions.end}. */
  endManagedDirectory(path: string): Promise<void> {
    return this.#end([path], "nothing");
  }

  /**
   * Stops managing the directories at `paths`, by default all of the application's. Puts back the old
   * directories that were at those paths before they were converted to managed directories. Idempotent.
   */
  putOldDirectoriesBack(paths?: readonly string[]): Promise<void> {
    return this.#end(paths, "original");
  }

  async #end(
    paths: readonly string[] | undefined,
    remains: Remains,
  ): Promise<void> {
    const transitions = new ManagedDirectoryTransitions(new ManagedMounts(this.dataDir));
    for (const { id } of await this.#managedDirectoriesAt(paths)) await transitions.end(id, remains);
  }

  async #managedDirectoriesAt(paths: readonly string[] | undefined): Promise<ManagedDirectory[]> {
    return (await this.managedDirectories()).filter(({ path, movedTo }) =>
      paths?.some((each) => each === path || each === movedTo) ?? true
    );
  }

  get #allowlist(): Allowlist {
    return new Allowlist({ dataDir: this.dataDir });
  }

  get #managedDirectories(): ManagedDirectoryStore {
    return new ManagedDirectoryStore(this.dataDir);
  }

  #paths(): AllowedPath[] {
    return this.#allowlist.recordedPaths(this.application);
  }
}
