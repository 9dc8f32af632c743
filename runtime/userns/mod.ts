/**
 * User namespaces, in which a container's root is an unprivileged user of the host ({@linkcode UserNamespaces}).
 * Each container gets its own host ids (`id_ranges.ts`), and ID-mapped mounts of its files
 * (`id_mapped_mounts.ts`). `mount_calls.ts` has the system calls for mounts and namespaces.
 */

import { dirname } from "node:path";
import { reasonOf } from "../lib/errors.ts";
import { directories } from "../lib/files.ts";
import type { Log } from "../lib/log.ts";
import { IDS_PER_CONTAINER } from "./id_ranges.ts";
import type { MountCalls, OpenNamespace } from "./mount_calls.ts";
import type { IdMappedMount } from "./id_mapped_mounts.ts";

/**
 * Name of the directory in which {@linkcode UserNamespaces.enable} makes a test mount. No container can have
 * this id.
 */
const PROBE = ".probe";

/** Owner id (uid and gid) on disk of files that the host's root creates in a layer, such as overlayfs' whiteouts. */
const HOST_ROOT_ID = IDS_PER_CONTAINER;

/**
 * Lets containers run in user namespaces, in which root is an unprivileged user of the host. Files are stored with the owner ids
 * that the container sees, and ID-mapped mounts translate these to host ids. This requires Linux 5.19 and a file system that
 * supports ID-mapped mounts.
 */
export class UserNamespaces {
  readonly #stateDir: string;
  readonly #dir: string;
  readonly #calls: MountCalls;
  #blocker: string | undefined = "turned off by --userns host";

  /**
   * `stateDir` is the directory of the containers' root file systems. The ID-mapped mounts are created in its subdirectory
   * `layers`.
   */
  constructor(stateDir: string, calls: MountCalls) {
    this.#calls = calls;
    this.#stateDir = stateDir;
    this.#dir = `${stateDir}/layers`;
  }

  /** Reason why user namespaces are disabled; undefined if they are enabled. */
  get obstacle(): string | undefined {
    return this.#blocker;
  }

  /**
   * Enables user namespaces if this machine supports them; otherwise sets {@linkcode obstacle} and logs a
   * warning. `snapshotsDir` is the snapshotter's directory.
   */
  async enable(snapshotsDir: string, { log, signal }: { log: Log; signal?: AbortSignal }): Promise<void> {
    const reason = this.#blocker = await this.#findBlocker(snapshotsDir, signal);
    if (reason === undefined) return;
    log.warn("root in workloads is root on the host: this machine cannot give them user namespaces", {
      reason,
    });
  }

  /** Tries to mount an overlay with an ID-mapped layer. Returns the reason of a failure; undefined on success. */
  async #findBlocker(snapshotsDir: string, signal?: AbortSignal): Promise<string | undefined> {
    const dir = `${this.#dir}/${PROBE}`;
    const [image, empty, root] = ["image", "empty", "root"].map((name) => `${dir}/${name}`);
    try {
      for (const path of [empty, root]) await Deno.mkdir(path, { recursive: true, mode: 0o700 });
      const closed = await closedDirectory(this.#stateDir);
      if (closed !== undefined) return `other users have no access to "${closed}"`;
      const mounts = [{ source: snapshotsDir, target: image, isReadOnly: true }];
      using ids = await this.mapIds(1);
      this.#mount(mounts, ids);
      this.#calls.mountOverlay(root, `lowerdir=${empty}:${image}`);
      return undefined;
    } catch (error) {
      signal?.throwIfAborted();
      return reasonOf(error);
    } finally {
      this.release(PROBE);
    }
  }

  /** Returns the directory below which {@linkcode mount} creates a container's ID-mapped mounts. */
  mountDir(id: string): string {
    return `${this.#dir}/${id}`;
  }

  /**
   * Returns the file at which {@linkcode mount} makes a container's user namespace available to the runtime.
   * A path such as `/proc/PID/fd/N` would not work: runc 1.1.15 mistakes it for the namespace of that
   * process, and rejects the spec's id mappings.
   * See tools/upstream-bugs/runc-namespace-by-descriptor.sh.
   */
  namespaceFile(id: string): string {
    return `${this.mountDir(id)}/userns`;
  }

  /**
   * Creates a user namespace in which root is the host user `firstHostId`, for use with {@linkcode mount}. It exists until
   * disposal.
   */
  mapIds(firstHostId: number): Promise<OpenNamespace> {
    return this.#calls.createUsers([
      { inside: 0, outside: firstHostId, size: IDS_PER_CONTAINER },
      // overlayfs creates files in the writable layer as the host's root, which therefore needs an id in the user namespace.
      { inside: HOST_ROOT_ID, outside: 0, size: 1 },
    ]);
  }

  /**
   * Creates ID-mapped bind mounts of a container's directories within {@linkcode mountDir}. `ids` is the user namespace from
   * {@linkcode mapIds} that determines how file owners are translated. Also mounts the user namespace that owns the network
   * namespace `netnsPath` at {@linkcode namespaceFile}.
   *
   * {@linkcode release} unmounts all of them, also after a failure. The bind mounts are needed only until the container's task is created, because the task has
   * its own mounts.
   */
  async mount(
    id: string,
    { mounts, ids, netnsPath }: {
      mounts: readonly IdMappedMount[];
      ids: Promise<OpenNamespace>;
      netnsPath: string;
    },
  ): Promise<void> {
    this.#mount(mounts, await ids);
    this.mountOwner(id, netnsPath);
  }

  /** Mounts the user namespace that owns a network namespace at {@linkcode namespaceFile}, whose directory must exist. */
  mountOwner(id: string, netnsPath: string): void {
    using network = this.#calls.openNamespace(netnsPath);
    using owner = this.#calls.openOwner(network);
    Deno.writeTextFileSync(this.namespaceFile(id), "", { createNew: true, mode: 0o400 });
    this.#calls.bind(owner.path, this.namespaceFile(id));
  }

  /**
   * Removes all mounts in a container's {@linkcode mountDir}, including those left behind by a killed agent. Idempotent.
   */
  release(id: string): void {
    const dir = `${this.#dir}/${id}`;
    try {
      const paths = Array.from(Deno.readDirSync(dir), ({ name }) => `${dir}/${name}`);
      // Unmount everything before removing any mount point. If a container mounts the host's root directory,
      // that bind mount contains copies of the other mounts, and their mount points cannot be removed until
      // it is gone.
      for (const path of paths) this.#calls.unmountCopy(path);
      // Do not remove recursively. If a directory is still mounted, its removal must fail instead of deleting
      // the mounted layers.
      for (const path of paths) Deno.removeSync(path);
      Deno.removeSync(dir);
    } catch (error) {
      if (!(error instanceof Deno.errors.NotFound)) throw error;
    }
  }

  /**
   * Returns the ids of containers that still have mounts in their {@linkcode mountDir}, including those left behind by a killed
   * agent.
   */
  owners(): Promise<string[]> {
    return directories(this.#dir);
  }

  #mount(mounts: readonly IdMappedMount[], ids: OpenNamespace): void {
    for (const mount of mounts) this.#calls.mountMapped(mount, ids);
  }
}

/**
 * Returns the innermost directory on a path that other users cannot enter, because it lacks the execute permission for them.
 * Returns undefined if there is none.
 */
async function closedDirectory(path: string): Promise<string | undefined> {
  for (let dir = path; dir !== dirname(dir); dir = dirname(dir)) {
    if (((await Deno.stat(dir)).mode! & 0o001) === 0) return dir;
  }
  return undefined;
}
