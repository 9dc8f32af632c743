import { join, relative } from "node:path";
import type { Allowlist } from "../../../runtime/allowlist.ts";
import { type ForeignFile } from "../../../runtime/files/foreign_trees.ts";
import { helperEnvironment } from "../../../runtime/lib/command.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { findProgram } from "../../../runtime/lib/programs.ts";
import { hasDiskAt, mountsOfPlace } from "../../../runtime/places/covers.ts";
import type { PlaceMounts } from "../../../runtime/places/mod.ts";
import { locationOf, type Place, type PlaceStore } from "../../../runtime/places/place_store.ts";
import type { StoredVolume } from "../../../runtime/volumes/mod.ts";
import { type HostMount, mountsAt, readMountTable } from "../../../runtime/volumes/mount_table.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { HomeRecords } from "../volumes/home_records.ts";
import type { NodeVolumes } from "../volumes/node_volumes.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { presentDirectory } from "../../../runtime/lib/processes.ts";
import { inspectOriginal } from "../../../runtime/places/inspection.ts";
import { PlaceTransitions } from "../../../runtime/places/transitions.ts";
import { isWithin } from "../../../runtime/volumes/names.ts";

export interface ReconcilerOptions {
  nodeId: string;
  store: PlaceStore;
  mounts: PlaceMounts;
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

/** Makes the mounts of one place at a time agree with where its volume is. */
export class Reconciler {
  /** Volumes of the places that are covered, or are about to be, by their ids. The watchdog uncovers them when their lease ends. */
  readonly leased = new Map<string, string>();
  readonly #options: ReconcilerOptions;
  /** Originals that are mount points, and so have no path any more, until their inspection; by the ids of their places. */
  readonly #originals = new Map<string, ForeignFile>();
  readonly #bans = new Set<{ names: readonly string[] }>();
  /** Number of bans so far. What was learned about a volume before one of them may be outdated. */
  #banCount = 0;

  constructor(options: ReconcilerOptions) {
    this.#options = options;
  }

  /** Keeps the places of these volumes from being covered, until disposal. */
  ban(names: readonly string[]): Disposable {
    const ban = { names };
    this.#bans.add(ban);
    this.#banCount++;
    return { [Symbol.dispose]: () => void this.#bans.delete(ban) };
  }

  /** Takes the next steps for a place, unless root's command is changing it. Throws why it cannot be live on this node. */
  async reconcile(id: string): Promise<void> {
    const { store, mounts, apps } = this.#options;
    using lock = await store.tryLock(id);
    const transitions = new PlaceTransitions(mounts);
    let place = lock && await transitions.recover(id);
    if (place === undefined) return;
    // An agent that was started by hand could run no program once its working directory has gone.
    if (isWithin(presentDirectory() ?? "/", locationOf(place))) Deno.chdir("/");
    if (!place.isPlaced) {
      if (!place.isAsked && !apps.servesWith(place.application, place)) return;
      place = await transitions.take(place);
    }
    if (
      place.isMountPoint && place.lateChanges === undefined && hasDiskAt(locationOf(place)) &&
      !this.#originals.has(id)
    ) {
      this.#originals.set(id, mounts.openBelow(place));
      place = await mounts.freeze(place, this.#originals.get(id)!);
    }
    const volume = await this.#heldVolume(place);
    const source = volume &&
      join(await Deno.realPath(mounts.volumes.path(volume.name)), "data");
    const table = readMountTable();
    const { failing, cover } = mountsOfPlace(place, table);
    if (failing === undefined) mounts.block(place);
    else if (failing.path !== locationOf(place)) place = await store.put({ ...place, movedTo: failing.path });
    if (cover && source && isCurrent(cover, { source, table })) {
      return mounts.setUnbindable(cover, this.#barsDocker);
    }
    if (cover !== undefined) mounts.uncover(place);
    this.leased.delete(id);
    if (volume !== undefined && !this.#isBusy(volume.name)) await this.#show(place, volume);
  }

  /** See {@linkcode inspectOriginal}. */
  async inspect(id: string): Promise<void> {
    await inspectOriginal(id, { ...this.#options, below: this.#originals.get(id) });
    if ((await this.#options.store.get(id))?.lateChanges !== undefined) this.closeOriginal(id);
  }

  /** Lets the file system below a place be unmounted. No inspection may be running. */
  closeOriginal(id: string): void {
    this.#originals.get(id)?.[Symbol.dispose]();
    this.#originals.delete(id);
  }

  async #show(place: Place, { name, isMirrored }: StoredVolume): Promise<void> {
    const { mounts, volumes, signal } = this.#options;
    const banCount = this.#banCount;
    const problem = isMirrored ? volumes.copies.mirrors?.status(name).problem : undefined;
    if (problem !== undefined) {
      throw new RuntimeError("unavailable", `Cannot use volume "${name}": ${problem}`);
    }
    this.leased.set(place.id, name);
    await volumes.requireLease(name, signal);
    using files = await mounts.openFiles(place);
    if (banCount !== this.#banCount || this.#isBusy(name)) return;
    mounts.cover(place, files);
    mounts.setUnbindable(mountsOfPlace(place).cover!, this.#barsDocker);
  }

  /** Returns the volume of a place if this node is its home, and has its current copy. */
  async #heldVolume({ application, volume: name }: Place): Promise<StoredVolume | undefined> {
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

/** Reports whether a cover still shows the folder at `source`, which a restore may have replaced. Touches no file. */
function isCurrent(
  cover: HostMount,
  { source, table }: { source: string; table: readonly HostMount[] },
): boolean {
  const [{ device, root, path, options: [access] }] = mountsAt(source, table);
  return cover.device === device && cover.root === join(root, relative(path, source)) &&
    cover.options[0] === access;
}
