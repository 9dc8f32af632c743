import { join, relative } from "node:path";
import type { Allowlist } from "../../../runtime/access/allowlist.ts";
import { helperEnvironment } from "../../../runtime/lib/command.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { isWithin } from "../../../runtime/lib/paths.ts";
import { findProgram } from "../../../runtime/lib/programs.ts";
import { mountsOfManagedDirectory } from "../../../runtime/managed_directories/layers.ts";
import type { ManagedMounts } from "../../../runtime/managed_directories/mod.ts";
import {
  locationOf,
  type ManagedDirectory,
  type ManagedDirectoryStore,
} from "../../../runtime/managed_directories/store.ts";
import type { StoredVolume } from "../../../runtime/volumes/mod.ts";
import { type HostMount, mountsAt, readMountTable } from "../../../runtime/volumes/mount_table.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { HomeNodeRecords } from "../volumes/home_node_records.ts";
import type { NodeVolumes } from "../volumes/node_volumes.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { workingDirectoryPath } from "../../../runtime/lib/processes.ts";
import { WriteBlocks } from "../../../runtime/managed_directories/write_block.ts";
import { ManagedDirectoryTransitions } from "../../../runtime/managed_directories/transitions.ts";

export interface ReconcilerOptions {
  nodeId: string;
  store: ManagedDirectoryStore;
  mounts: ManagedMounts;
  allowlist: Pick<Allowlist, "allowsDockerMounts">;
  volumes: Pick<NodeVolumes, "store" | "copies" | "requireLease" | "sharers">;
  homes: Pick<HomeNodeRecords, "of">;
  manager: Pick<WorkloadManager, "list">;
  apps: {
    /**
     * Returns whether the application is deployed with a service that mounts this volume. Returns false
     * during a migration from Docker until its rollout has succeeded, because the migration can still be
     * undone.
     */
    servesWith(application: string, directory: { volume: string }): boolean;
    names: ReadonlySet<string>;
    /** Returns whether the application's migration from Docker can still be undone. */
    isWithheld(application: string): boolean;
  };
  log: Log;
  signal: AbortSignal;
}

/** Updates the mounts of one managed directory at a time to match where its volume currently is. */
export class Reconciler {
  /**
   * The volume name of each managed directory that is mounted or about to be, by the directory's id. The
   * watchdog unmounts a directory when its volume's lease ends.
   */
  readonly leased = new Map<string, string>();
  readonly #options: ReconcilerOptions;
  readonly #blocks: WriteBlocks;
  readonly #bans = new Set<{ names: readonly string[] }>();
  /**
   * Number of calls of {@linkcode ban}, which forbids mounting certain volumes. An operation compares the
   * count before and after it waits, to detect that its information about a volume may be outdated.
   */
  #banCount = 0;

  constructor(options: ReconcilerOptions) {
    this.#options = options;
    this.#blocks = new WriteBlocks(options.mounts);
  }

  /** Prevents these volumes from being mounted at their managed directories, until the result is disposed. */
  ban(names: readonly string[]): Disposable {
    const ban = { names };
    this.#bans.add(ban);
    this.#banCount++;
    return { [Symbol.dispose]: () => void this.#bans.delete(ban) };
  }

  /**
   * Brings the mounts of a managed directory into line with where its volume is. Does nothing while a CLI
   * command run by root holds the directory's lock. Throws the reason if the volume cannot be mounted on this
   * node.
   */
  async reconcile(id: string): Promise<void> {
    const { store, mounts, apps } = this.#options;
    using lock = await store.tryLock(id);
    const transitions = new ManagedDirectoryTransitions(mounts);
    let managed = lock && await transitions.recover(id);
    if (managed === undefined) return;
    // If the agent's working directory is inside the managed directory, change to `/` first. An agent that
    // was started by hand there could not run any program once its working directory is gone.
    if (isWithin(workingDirectoryPath() ?? "/", locationOf(managed))) Deno.chdir("/");
    if (!managed.isTaken) {
      if (!managed.isAsked && !apps.servesWith(managed.application, managed)) {
        return await this.#adjustWriteBlock(managed);
      }
      managed = await transitions.take(await this.#blocks.restore(managed));
    }
    const volume = await this.#heldVolume(managed);
    const source = volume &&
      join(await Deno.realPath(mounts.volumes.path(volume.name)), "data");
    const table = readMountTable();
    const { failing, live } = mountsOfManagedDirectory(managed, table);
    if (failing === undefined) mounts.block(managed);
    else if (failing.path !== locationOf(managed)) {
      managed = await store.put({ ...managed, movedTo: failing.path });
    }
    if (live && source && isCurrent(live, { source, table })) {
      return mounts.setUnbindable(live, this.#barsDocker);
    }
    if (live !== undefined) mounts.unmountLive(managed);
    this.leased.delete(id);
    if (volume !== undefined && !this.#isBusy(volume.name)) await this.#show(managed, volume);
  }

  /** Cuts off the shells in the old directory that a managed directory has replaced, and lifts its write block. */
  async finish(id: string): Promise<void> {
    const { store } = this.#options;
    using _lock = await store.lock(id);
    const managed = await store.get(id);
    if (managed?.isTaken) await this.#blocks.finish(managed);
  }

  /**
   * Blocks writes to a directory that awaits its deployment, for as long as root's command asks for that. If
   * the command fails or dies, the block is lifted, unless a migration's services are using the volume.
   */
  async #adjustWriteBlock(managed: ManagedDirectory): Promise<void> {
    const { store, apps } = this.#options;
    const { id, application } = managed;
    if (await store.isWriteBlockRequested(id)) await this.#blocks.impose(managed);
    else if (apps.names.has(application) && apps.isWithheld(application)) await this.#blocks.restore(managed);
    else await this.#blocks.lift(managed);
  }

  async #show(managed: ManagedDirectory, { name, isMirrored }: StoredVolume): Promise<void> {
    const { mounts, volumes, signal } = this.#options;
    const banCount = this.#banCount;
    const problem = isMirrored ? volumes.copies.mirrors?.status(name).problem : undefined;
    if (problem !== undefined) throw cannot(`use volume "${name}"`, "unavailable", problem);
    this.leased.set(managed.id, name);
    await volumes.requireLease(name, signal);
    using files = await mounts.openFiles(managed);
    if (banCount !== this.#banCount || this.#isBusy(name)) return;
    mounts.cover(managed, files);
    mounts.setUnbindable(mountsOfManagedDirectory(managed).live!, this.#barsDocker);
  }

  /**
   * Returns the volume behind a managed directory, if the application's directories belong on this node and
   * this node has the volume's current copy.
   */
  async #heldVolume({ application, volume: name }: ManagedDirectory): Promise<StoredVolume | undefined> {
    const { nodeId, homes, volumes: { store, copies } } = this.#options;
    const volume = await store.get(name);
    if (volume === undefined || volume.takenFrom !== undefined) return undefined;
    const isHome = (homes.of(application)?.nodeId ?? nodeId) === nodeId;
    return isHome && copies.stateOf(volume) === "current" ? volume : undefined;
  }

  /** Reports whether a volume is being moved, restored or converted. */
  #isBusy(name: string): boolean {
    const { volumes, manager } = this.#options;
    return volumes.copies.reserved.has(name) ||
      this.#bans.values().some(({ names }) => names.includes(name)) ||
      manager.list().some(({ hold }) => hold?.volumes.includes(name));
  }

  /**
   * Whether Docker must be blocked from mounting managed directories, so that a habitual `docker compose up`
   * cannot start a second database on the live files.
   */
  get #barsDocker(): boolean {
    const dirs = [...helperEnvironment().PATH.split(":"), "/snap/bin"];
    return ["docker", "dockerd"].some((name) => findProgram(name, dirs)) &&
      !this.#options.allowlist.allowsDockerMounts();
  }
}

/**
 * Returns whether the bind mount at a managed directory still shows the volume's directory at `source`, which
 * a restore may have replaced. Uses only the mount table, without accessing any file.
 */
function isCurrent(
  live: HostMount,
  { source, table }: { source: string; table: readonly HostMount[] },
): boolean {
  const [{ device, root, path, options: [access] }] = mountsAt(source, table);
  return live.device === device && live.root === join(root, relative(path, source)) &&
    live.options[0] === access;
}
