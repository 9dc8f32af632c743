import { existsSync } from "node:fs";
import { join, relative } from "node:path";
import type { Allowlist } from "../../../runtime/allowlist.ts";
import { type ForeignFile, openWithoutLinks } from "../../../runtime/files/foreign_trees.ts";
import { helperEnvironment } from "../../../runtime/lib/command.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { findProgram } from "../../../runtime/lib/programs.ts";
import { mountsOfPlace } from "../../../runtime/places/covers.ts";
import type { PlaceMounts } from "../../../runtime/places/mod.ts";
import { locationOf, type Place, type PlaceStore } from "../../../runtime/places/place_store.ts";
import { lastPassMs, lateChanges } from "../../../runtime/volumes/late_changes.ts";
import type { StoredVolume } from "../../../runtime/volumes/mod.ts";
import { type HostMount, mountsAt, readMountTable } from "../../../runtime/volumes/mount_table.ts";
import type { VolumePart } from "../../spec/volume_parts.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { HomeRecords } from "../volumes/home_records.ts";
import type { NodeVolumes } from "../volumes/node_volumes.ts";

export interface ReconcilerOptions {
  nodeId: string;
  store: PlaceStore;
  mounts: PlaceMounts;
  allowlist: Pick<Allowlist, "allowsDockerMounts">;
  volumes: Pick<NodeVolumes, "store" | "copies" | "requireLease" | "sharers">;
  homes: Pick<HomeRecords, "of">;
  manager: Pick<WorkloadManager, "list">;
  apps: {
    /** Reports whether a deployment has succeeded that mounts this part. */
    servesWith(application: string, part: VolumePart): boolean;
  };
  signal: AbortSignal;
}

/** Makes the mounts of one place at a time agree with where its volume is. */
export class Reconciler {
  /** Volumes of the places that are covered, or are about to be, by their ids. The watchdog uncovers them when their lease ends. */
  readonly leased = new Map<string, string>();
  readonly #options: ReconcilerOptions;
  /** Originals that are mount points, and so have no path any more, until their inspection; by the ids of their places. */
  readonly #originals = new Map<string, ForeignFile | undefined>();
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
    let place = lock && await store.get(id);
    if (place === undefined) return;
    if (!place.isPlaced) {
      if (!apps.servesWith(place.application, place)) return;
      using opened = new DisposableStack();
      const original = opened.use(this.#openIfPresent(place.path));
      place = await store.put(await mounts.take(place));
      if (place.isMountPoint) {
        this.#originals.set(id, original);
        opened.move();
      }
    }
    const volume = await this.#heldVolume(place);
    const source = volume &&
      join(await Deno.realPath(mounts.volumes.path(volume.name)), "data", place.subpath);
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

  /** Does what visits all files of a new place. That follows its cover, for which other applications may wait. */
  async inspect(id: string): Promise<void> {
    const { store, signal } = this.#options;
    const place = await store.get(id);
    if (place === undefined || place.lateChanges !== undefined || mountsOfPlace(place).cover === undefined) {
      return;
    }
    using original = this.#originals.get(id) ?? this.#openIfPresent(place.original);
    this.#originals.delete(id);
    const sinceMs = await this.#copiedAtMs(place);
    const found = original === undefined ? [] : await lateChanges(original, { sinceMs, signal });
    using _lock = await store.lock(id);
    const present = await store.get(id);
    if (present?.isPlaced) await store.put({ ...present, lateChanges: found });
  }

  /** Returns the time up to which the volume has the original's changes. After a move, only its age tells. */
  async #copiedAtMs({ volume, sentAtMs = 0 }: Place): Promise<number> {
    const { store } = this.#options.volumes;
    return Math.max(sentAtMs, await lastPassMs(store, volume) ?? 0) ||
      ((await store.get(volume))?.createdAtMs ?? 0);
  }

  #openIfPresent(path: string | undefined): ForeignFile | undefined {
    return path !== undefined && existsSync(path) ? openWithoutLinks(path) : undefined;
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

/** Reports whether a cover still shows the folder at `source`, which a workload may have renamed or deleted. Touches no file. */
function isCurrent(
  cover: HostMount,
  { source, table }: { source: string; table: readonly HostMount[] },
): boolean {
  const [{ device, root, path, options: [access] }] = mountsAt(source, table);
  return cover.device === device && cover.root === join(root, relative(path, source)) &&
    cover.options[0] === access;
}
