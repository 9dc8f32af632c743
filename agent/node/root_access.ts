import { basename, dirname, resolve } from "node:path";
import {
  allowCommand,
  type AllowedPath,
  Allowlist,
  entryFor,
  opensDirectory,
  parseAllowance,
  pathEntry,
  projectEntry,
  subjectOf,
} from "../../runtime/allowlist.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { ManagedDirectoryConsent } from "../../runtime/managed_directories/consent.ts";
import { leadsTo, mountsOfManagedDirectory } from "../../runtime/managed_directories/layers.ts";
import { deleteOldDirectory, findOldDirectories } from "../../runtime/managed_directories/old_directories.ts";
import { ManagedDirectoryTransitions, type Remains } from "../../runtime/managed_directories/transitions.ts";
import {
  locationOf,
  type ManagedDirectory,
  ManagedDirectoryStore,
  type VolumeAtPath,
} from "../../runtime/managed_directories/store.ts";
import { type Destination, PlainCopy } from "../../runtime/managed_directories/plain_copy.ts";
import { isWithin } from "../../runtime/volumes/names.ts";
import { allowedDirectory, follow, missingEntries } from "../../runtime/volumes/node_paths.ts";
import { SourceDisks } from "../../runtime/volumes/source_disks.ts";
import type { Mount } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { openWithoutLinks } from "../../runtime/files/foreign_trees.ts";
import { removeAll, syncDirectory } from "../../runtime/lib/files.ts";
import { copyInto } from "../../runtime/volumes/setuid_files.ts";
import { fileIdOf, WriteHistory } from "../../runtime/write_history.ts";
import { type DeclaredPath, DeclaredPaths } from "../../runtime/declared_paths.ts";
import { ManagedMounts } from "../../runtime/managed_directories/mod.ts";

export { allowCommand, deleteOldDirectory, entryFor, PlainCopy, subjectOf };
export type { DeclaredPath, Destination, ManagedDirectory };
export { IDS_PER_CONTAINER } from "../../runtime/userns/id_ranges.ts";
export { type IdMaps, mountAtPrivatePath } from "../../runtime/userns/private_mount.ts";
export { packFiles, volumeSize } from "../../runtime/volumes/file_tools.ts";

/**
 * What root on a node can do without its agent: look at any folder, begin and end covered folders, and change the allowlist as `node allow` does. The
 * permissions of files decide that, and no call of the API takes part.
 */
export class RootAccess {
  /** All entries that its methods take and return are those of paths, and count only for `application`. */
  constructor(private readonly dataDir: string, private readonly application: string) {}

  /** Returns a path without symbolic links; undefined if the agent would not follow them. */
  realPath(path: string): Promise<string | undefined> {
    return follow(path, this.#paths()).then(({ path }) => path, (error) => {
      if (error instanceof RuntimeError) return undefined;
      throw error;
    });
  }

  /**
   * Returns the entry that the allowlist lacks for a mount; undefined if it lacks none. Also undefined for what takes more than a
   * question: a path behind a workload's link, and one with the cluster's keys. With `allowsSetuid`, a path without links that
   * is written also needs to be free of the setuid filter.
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
    if (entry === undefined) return undefined;
    const path = subjectOf(entry);
    const keysDir = await Deno.realPath(this.dataDir);
    return isWithin(keysDir, path) || isWithin(path, keysDir) ? undefined : entry;
  }

  /** Reports whether this node gives all workloads an access to a path without symbolic links. */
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

  /** Creates a folder with its parents, durably, unless something is at its path. Throws for a symbolic link on the way. */
  async createPath(path: string): Promise<void> {
    using root = openWithoutLinks("/");
    using _created = root.openOrCreate(path.slice(1));
    using parent = openWithoutLinks(dirname(path));
    await syncDirectory(parent.path);
  }

  /**
   * Adds entries as the user has seen them: a link that has appeared in their paths since then is not followed. Returns a function that
   * restores the application's earlier entries for these paths.
   */
  async allow(shown: readonly string[]): Promise<() => Promise<void>> {
    const entries = shown.map((each) => parseAllowance(entryFor(this.application, each)));
    const subjects = entries.map(subjectOf);
    const allowlist = this.#allowlist;
    const replaced = allowlist.list().stored.filter((entry) => subjects.includes(subjectOf(entry)));
    await allowlist.add(entries);
    return async () => {
      await allowlist.remove(entries);
      await allowlist.add(replaced);
    };
  }

  /** Returns a path at, in or around a folder that all workloads may mount, and whether a flag of the agent allows it. */
  openPathAt(directory: string): { path: string; isFlag: boolean } | undefined {
    const { stored, flags } = this.#allowlist.list();
    const entry = [...stored, ...flags].find((each) => opensDirectory(each, directory));
    return entry === undefined ? undefined : { path: subjectOf(entry), isFlag: flags.includes(entry) };
  }

  /** Keeps a project's folder from being allowed to all workloads. */
  async addProject(directory: string): Promise<void> {
    const entry = parseAllowance(projectEntry(directory));
    if (!this.#allowlist.list().stored.map(subjectOf).includes(entry)) await this.#allowlist.add([entry]);
  }

  /**
   * Adds paths that services mount for writing to the {@linkcode WriteHistory}, which then recognizes them after a renaming too. Ignores
   * paths that this node does not provide.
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

  /** The file systems on which the host paths of all applications have been on this node. */
  get sourceDisks(): SourceDisks {
    return new SourceDisks(this.dataDir);
  }

  /** Returns the application's covered folders on this node, also those that wait for a deployment. */
  async managedDirectories(): Promise<ManagedDirectory[]> {
    return (await this.#managedDirectories.list()).filter(({ application }) =>
      application === this.application
    );
  }

  /** Returns the paths of the application's covered folders that no longer lead to their mounts, and where those are. */
  async strayPaths(): Promise<{ path: string; mountPath: string }[]> {
    return (await this.managedDirectories()).flatMap((managed) => {
      if (!managed.isTaken) return [];
      const mountPath = mountsOfManagedDirectory(managed).failing?.path ?? managed.path;
      return leadsTo(managed.path, managed) ? [] : { path: managed.path, mountPath };
    });
  }

  /** See {@linkcode ManagedDirectoryConsent.obstacle}. */
  managedDirectoryBlocker(path: string): Promise<string | undefined> {
    return new ManagedDirectoryConsent(this.#managedDirectories, this.application).obstacle(path);
  }

  /** See {@linkcode ManagedDirectoryConsent.give}. */
  allowManagedDirectories(
    directories: readonly VolumeAtPath[],
    options?: { isAsked?: boolean },
  ): Promise<() => Promise<void>> {
    return new ManagedDirectoryConsent(this.#managedDirectories, this.application).give(directories, options);
  }

  /**
   * Creates a folder that only root can enter, with the files that `write` puts into a draft in the data directory. No workload that may write
   * around the folder can redirect that. Throws `AlreadyExists`, or `precondition` if a workload may have made a link in its path.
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

  /** Opens the copy that makes a plain folder or file of a volume. */
  async plainCopy(destination: Destination): Promise<PlainCopy> {
    await new WriteHistory(this.dataDir).add([{
      path: destination.path,
      fileId: "",
      hasUnknownWriters: true,
    }]);
    return await PlainCopy.open(destination, this.#managedDirectories);
  }

  /** See {@linkcode findOldDirectories}. */
  oldDirectories(convertedPaths: readonly string[]): Promise<string[]> {
    return findOldDirectories(this.application, { store: this.#managedDirectories, convertedPaths });
  }

  /** Ends a covered folder, so that its path is gone. See {@linkcode ManagedDirectoryTransitions.end}. */
  endManagedDirectory(path: string): Promise<void> {
    return this.#end([path], "nothing");
  }

  /** Ends these covered folders, by default all, and gives their paths back to the originals. Can be repeated. */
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
