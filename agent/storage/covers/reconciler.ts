import { join, relative } from "node:path";
import type { Allowlist } from "../../../runtime/allowlist.ts";
import { type ForeignFile } from "../../../runtime/files/foreign_trees.ts";
import { helperEnvironment } from "../../../runtime/lib/command.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { findProgram } from "../../../runtime/lib/programs.ts";
import { hasDiskAt, mountsOfCover } from "../../../runtime/covers/layers.ts";
import type { CoverMounts } from "../../../runtime/covers/mod.ts";
import { type Cover, type CoverStore, locationOf } from "../../../runtime/covers/cover_store.ts";
import type { StoredVolume } from "../../../runtime/volumes/mod.ts";
import { type HostMount, mountsAt, readMountTable } from "../../../runtime/volumes/mount_table.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { HomeRecords } from "../volumes/home_records.ts";
import type { NodeVolumes } from "../volumes/node_volumes.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { presentDirectory } from "../../../runtime/lib/processes.ts";
import { inspectOriginal } from "../../../runtime/covers/inspection.ts";
import { CoverTransitions } from "../../../runtime/covers/transitions.ts";
import { isWithin } from "../../../runtime/volumes/names.ts";

export interface ReconcilerOptions {
  nodeId: string;
  store: CoverStore;
  mounts: CoverMounts;
  allowlist: Pick<Allowlist, "allowsDockerMounts">;
  volumes: Pick<NodeVolumes, "store" | "copies" | "requireLease" | "sharers">;
  homes: Pick<HomeRecords, "of">;
  manager: Pick<WorkloadManager, "list">;
  apps: {
    /** Reports whether a deployment has succeeded that mounts this volume. */
    servesWith(application: string, folder: { volume: string }): boolean;
  };
  log: Log;
  signal: AbortSignal;
}

/** Makes the mounts of one cover at a time agree with where its volume is. */
export class Reconciler {
  /** Volumes of the covers that are covered, or are about to be, by their ids. The watchdog uncovers them when their lease ends. */
  readonly leased = new Map<string, string>();
  readonly #options: ReconcilerOptions;
  /** Originals that are mount points, and so have no path any more, until their inspection; by the ids of their covers. */
  readonly #originals = new Map<string, ForeignFile>();
  readonly #bans = new Set<{ names: readonly string[] }>();
  /** Number of bans so far. What was learned about a volume before one of them may be outdated. */
  #banCount = 0;

  constructor(options: ReconcilerOptions) {
    this.#options = options;
  }

  /** Keeps the covers of these volumes from being covered, until disposal. */
  ban(names: readonly string[]): Disposable {
    const ban = { names };
    this.#bans.add(ban);
    this.#banCount++;
    return { [Symbol.dispose]: () => void this.#bans.delete(ban) };
  }

  /** Takes the next steps for a cover, unless root's command is changing it. Throws why it cannot be live on this node. */
  async reconcile(id: string): Promise<void> {
    const { store, mounts, apps } = this.#options;
    using lock = await store.tryLock(id);
    const transitions = new CoverTransitions(mounts);
    let cover = lock && await transitions.recover(id);
    if (cover === undefined) return;
    // An agent that was started by hand could run no program once its working directory has gone.
    if (isWithin(presentDirectory() ?? "/", locationOf(cover))) Deno.chdir("/");
    if (!cover.isTaken) {
      if (!cover.isAsked && !apps.servesWith(cover.application, cover)) return;
      cover = await transitions.take(cover);
    }
    if (
      cover.isMountPoint && cover.lateChanges === undefined && hasDiskAt(locationOf(cover)) &&
      !this.#originals.has(id)
    ) {
      this.#originals.set(id, mounts.openBelow(cover));
      cover = await mounts.freeze(cover, this.#originals.get(id)!);
    }
    const volume = await this.#heldVolume(cover);
    const source = volume &&
      join(await Deno.realPath(mounts.volumes.path(volume.name)), "data");
    const table = readMountTable();
    const { failing, live } = mountsOfCover(cover, table);
    if (failing === undefined) mounts.block(cover);
    else if (failing.path !== locationOf(cover)) cover = await store.put({ ...cover, movedTo: failing.path });
    if (live && source && isCurrent(live, { source, table })) {
      return mounts.setUnbindable(live, this.#barsDocker);
    }
    if (live !== undefined) mounts.uncover(cover);
    this.leased.delete(id);
    if (volume !== undefined && !this.#isBusy(volume.name)) await this.#show(cover, volume);
  }

  /** See {@linkcode inspectOriginal}. */
  async inspect(id: string): Promise<void> {
    await inspectOriginal(id, { ...this.#options, below: this.#originals.get(id) });
    if ((await this.#options.store.get(id))?.lateChanges !== undefined) this.closeOriginal(id);
  }

  /** Lets the file system below a cover be unmounted. No inspection may be running. */
  closeOriginal(id: string): void {
    this.#originals.get(id)?.[Symbol.dispose]();
    this.#originals.delete(id);
  }

  async #show(cover: Cover, { name, isMirrored }: StoredVolume): Promise<void> {
    const { mounts, volumes, signal } = this.#options;
    const banCount = this.#banCount;
    const problem = isMirrored ? volumes.copies.mirrors?.status(name).problem : undefined;
    if (problem !== undefined) {
      throw new RuntimeError("unavailable", `Cannot use volume "${name}": ${problem}`);
    }
    this.leased.set(cover.id, name);
    await volumes.requireLease(name, signal);
    using files = await mounts.openFiles(cover);
    if (banCount !== this.#banCount || this.#isBusy(name)) return;
    mounts.cover(cover, files);
    mounts.setUnbindable(mountsOfCover(cover).live!, this.#barsDocker);
  }

  /** Returns the volume of a cover if this node is its home, and has its current copy. */
  async #heldVolume({ application, volume: name }: Cover): Promise<StoredVolume | undefined> {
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

  /** Whether a habitual `docker compose up` must be kept from starting a second database on the live files. */
  get #barsDocker(): boolean {
    const dirs = [...helperEnvironment().PATH.split(":"), "/snap/bin"];
    return ["docker", "dockerd"].some((name) => findProgram(name, dirs)) &&
      !this.#options.allowlist.allowsDockerMounts();
  }
}

/** Reports whether a live mount still shows the folder at `source`, which a restore may have replaced. Touches no file. */
function isCurrent(
  live: HostMount,
  { source, table }: { source: string; table: readonly HostMount[] },
): boolean {
  const [{ device, root, path, options: [access] }] = mountsAt(source, table);
  return live.device === device && live.root === join(root, relative(path, source)) &&
    live.options[0] === access;
}
