/**
 * Covered folders: the paths of this machine at which root has agreed to see the live files of volumes. {@linkcode Places} follows that
 * consent, and publishes this node as the home. reconciler.ts decides about each path, and runtime/places has the mounts.
 */

import { PlaceService, type SettlePlacesRequest } from "../../../proto/gen/hypercore/v1/place_pb.ts";
import { AbortScope, allDone, untilAborted } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { exists, isEmptyDirectory } from "../../../runtime/lib/files.ts";
import { KeyedLock } from "../../../runtime/lib/locks.ts";
import { SharedRuns } from "../../../runtime/lib/shared_runs.ts";
import { nextTick } from "../../../runtime/lib/ticks.ts";
import { barsContainers, mountsOfPlace } from "../../../runtime/places/covers.ts";
import { PlaceMounts } from "../../../runtime/places/mod.ts";
import { locationOf, type Place, PlaceStore } from "../../../runtime/places/place_store.ts";
import { programsIn } from "../../../runtime/places/programs.ts";
import { clientApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import type { VolumeUser } from "../../workloads/volume_provider.ts";
import type { HomeRecords } from "../volumes/home_records.ts";
import type { PlacedVolumes } from "../volumes/placed_volumes.ts";
import { Reconciler, type ReconcilerOptions } from "./reconciler.ts";
import { PlainCopy } from "../../../runtime/places/plain_copy.ts";
import { shutOutShells } from "../../../runtime/places/stale_shells.ts";
import type { StoredVolume } from "../../../runtime/volumes/mod.ts";

/** Interval of reconciling while a place is not live, and otherwise; milliseconds. */
const [WAITING_MS, STEADY_MS] = [1_000, 5_000];
/** Time for which the agent's stop waits for a place whose volume stalls, milliseconds. */
const CLOSE_MS = 2_000;

export interface PlacesOptions extends Omit<ReconcilerOptions, "store" | "mounts" | "signal"> {
  nodeName: string;
  dataDir: string;
  homes: HomeRecords;
}

/** The covered folders of this node. Their mounts outlast the agent. */
export class Places implements Feature, PlacedVolumes {
  readonly clientApis = [clientApi(PlaceService, {
    methods: { settle: (request, { signal }) => untilAborted(this.#settle(request), signal) },
    access: { settle: { role: "operate" } },
  })];
  readonly #options: PlacesOptions;
  readonly #store: PlaceStore;
  readonly #mounts: PlaceMounts;
  readonly #reconciler: Reconciler;
  /** By volume, so that one that stalls delays no other. Inspections go by the id of their place. */
  readonly #turns = new KeyedLock();
  readonly #publishing = new SharedRuns(() => this.#publish());
  readonly #closing = new AbortController();
  /** Why the latest reconciling has failed, by the id of the place. */
  readonly #problems = new Map<string, string>();
  /** Result of the latest {@linkcode #read}. */
  #known: readonly Place[] = [];
  #woken = new AbortController();
  #running: Promise<void> | undefined;

  constructor(options: PlacesOptions) {
    this.#options = options;
    const store = this.#store = new PlaceStore(options.dataDir);
    const mounts = this.#mounts = new PlaceMounts(options.dataDir);
    this.#reconciler = new Reconciler({ ...options, store, mounts, signal: this.#closing.signal });
  }

  /** Finds the covers of an earlier agent. Call it before the leases are taken over. */
  async load(): Promise<void> {
    for (const place of await this.#read()) {
      if (mountsOfPlace(place).cover !== undefined) this.#reconciler.leased.set(place.id, place.volume);
    }
  }

  start(): void {
    this.#running = this.#run();
  }

  users(): VolumeUser[] {
    const { copies } = this.#options.volumes;
    return Array.from(
      this.#reconciler.leased,
      ([id, name]) => ({ id, volumes: [name], mayFailOver: copies.isMirrored(name), isRunning: true }),
    );
  }

  async pathsOf(name: string): Promise<string[]> {
    return (await this.#read()).filter(({ volume, isPlaced }) => isPlaced && volume === name).map(locationOf);
  }

  wake(name: string): void {
    if (this.#known.some(({ volume }) => volume === name)) this.#woken.abort();
  }

  async seal(names: readonly string[]): Promise<Disposable> {
    using stack = new DisposableStack();
    stack.defer(() => this.#woken.abort());
    stack.use(this.#reconciler.ban(names));
    for (const place of this.#known.filter(({ volume }) => names.includes(volume))) {
      await this.#mounts.seal(place, () => this.#options.volumes.sharers?.refresh());
    }
    return stack.move();
  }

  async sealPlain(names: readonly string[]): Promise<Disposable> {
    const stored = await Promise.all(names.map((name) => this.#options.volumes.store.get(name)));
    return await this.seal(names.filter((_, at) => !stored[at]?.isMirrored));
  }

  isCutOff(path: string): boolean {
    const place = this.#known.find((each) => locationOf(each) === path);
    return place === undefined || mountsOfPlace(place).cover?.path !== path;
  }

  async releaseEmpty(name: string): Promise<void> {
    const { signal } = this.#closing;
    for (const place of await this.#read()) {
      if (place.volume !== name || mountsOfPlace(place).cover === undefined) continue;
      if (!await isEmptyDirectory(this.#mounts.volumes.dataPath(name))) return;
      // The copy takes along what is written meanwhile, and the folder's owner and mode.
      using copy = await PlainCopy.open({ ...place, path: locationOf(place) }, this.#store);
      await copy.begin(signal);
      await copy.finish(signal);
      await copy.install();
      await this.#publishing.run();
    }
  }

  async shutOutShells({ name, isMirrored }: StoredVolume, keptAs: string): Promise<void> {
    // An image is shut down when it is unmounted.
    if (isMirrored || (await this.pathsOf(name)).length === 0) return;
    await Deno.realPath(this.#mounts.volumes.dataPath(keptAs)).then(shutOutShells).catch((error) =>
      this.#options.log.warn("cannot shut programs out of a replaced volume", {
        name,
        reason: reasonOf(error),
      })
    );
  }

  uncover(name: string): void {
    using _ban = this.#reconciler.ban([name]);
    for (const place of this.#known.filter(({ volume }) => volume === name)) {
      try {
        this.#mounts.uncover(place);
      } catch (error) {
        this.#report(place, error);
      }
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    this.#woken.abort();
    await this.#running;
    using patience = new AbortScope([], { timeoutMs: CLOSE_MS });
    await untilAborted(this.#turns.idle(), patience.signal).catch(() => {}); // a turn may hang on its volume
  }

  async #run(): Promise<void> {
    while (!this.#closing.signal.aborted) {
      const { signal } = this.#woken = new AbortController();
      try {
        const due = (await this.#read()).filter(({ volume }) => !this.#turns.isBusy(volume));
        for (const place of due) {
          void this.#reconcile(place).then(async () => {
            if (!place.lateChanges && !this.#turns.isBusy(place.id)) await this.#inspect(place);
          });
        }
        await this.#publishing.run();
      } catch (error) {
        this.#options.log.warn("cannot publish the covered folders", { reason: reasonOf(error) });
      }
      const isSteady = this.#known.every(({ id }) =>
        this.#reconciler.leased.has(id) && !this.#problems.has(id)
      );
      await nextTick(isSteady ? STEADY_MS : WAITING_MS, signal);
    }
  }

  async #settle({ application, awaitsInspection }: SettlePlacesRequest) {
    const own = async () => (await this.#read()).filter((each) => each.application === application);
    // A node that takes over from another home covers only after it has published that.
    for (let pass = 0; pass < 2; pass++) {
      await allDone((await own()).map((place) => this.#reconcile(place)));
      if (awaitsInspection) await allDone((await own()).map((place) => this.#inspect(place)));
      await this.#publishing.run();
    }
    return { places: await Promise.all((await own()).map((place) => this.#status(place))) };
  }

  async #status(place: Place) {
    const { cover } = mountsOfPlace(place);
    const state = !place.isPlaced ? "pending" : cover ? "live" : "away";
    const folder = await this.#describe(place);
    const warnings = [
      folder.original !== "" && await originalWarning(folder),
      cover?.isUnbindable && !await barsContainers(place) &&
      "this kernel cannot keep Docker from mounting covered folders, so start no container of Docker with them",
    ];
    return { ...folder, state, warning: warnings.filter(Boolean).join("\n") };
  }

  /** Never throws. */
  async #reconcile(place: Place): Promise<void> {
    const { signal } = this.#closing;
    try {
      await this.#turns.run(place.volume, () => this.#reconciler.reconcile(place.id), { signal });
      this.#problems.delete(place.id);
    } catch (error) {
      if (!signal.aborted) this.#report(place, error);
    }
  }

  /** Never throws. */
  async #inspect({ id, path }: Place): Promise<void> {
    const { signal } = this.#closing;
    await this.#turns.run(id, () => this.#reconciler.inspect(id), { signal }).catch((error) => {
      if (!signal.aborted) {
        this.#options.log.warn("cannot inspect a covered folder", { path, reason: reasonOf(error) });
      }
    });
  }

  async #publish(): Promise<void> {
    const { homes, nodeName: node } = this.#options;
    const { leased } = this.#reconciler;
    const leasedIds = [...leased.keys()];
    const all = await this.#read();
    const placed = all.filter(({ isPlaced }) => isPlaced);
    for (const id of leasedIds.filter((id) => !placed.some((each) => each.id === id))) {
      leased.delete(id);
      if (!this.#turns.isBusy(id)) this.#reconciler.closeOriginal(id);
    }
    const byApplication = Map.groupBy(placed, ({ application }) => application);
    for (const [application, places] of byApplication) {
      const folders = await Promise.all(places.map(async (place) => {
        // Screens invite the user to delete the original, which until its inspection would count as an edit.
        const folder = await this.#describe({ ...place, original: place.lateChanges && place.original });
        return leased.has(place.id) && mountsOfPlace(place).cover !== undefined
          ? folder
          : { ...folder, problem: folder.problem || "its volume is not mounted there yet" };
      }));
      await homes.publish(application, {
        node,
        folders,
        askedAtMs: Math.max(...places.map(({ askedAtMs }) => askedAtMs)),
      });
    }
    for (const application of homes.published()) {
      if (!byApplication.has(application)) await homes.withdraw(application);
    }
  }

  async #describe(place: Place) {
    const { id, volume, original = "" } = place;
    const hasOriginal = original !== "" && await exists(original);
    return {
      path: locationOf(place),
      volume,
      original: hasOriginal ? original : "",
      lateChanges: hasOriginal || place.isMountPoint ? place.lateChanges ?? [] : [],
      problem: this.#problems.get(id) ?? "",
    };
  }

  async #read(): Promise<readonly Place[]> {
    return this.#known = await this.#store.list();
  }

  #report({ id, path }: Place, error: unknown): void {
    const reason = reasonOf(error);
    if (reason !== this.#problems.get(id)) {
      this.#options.log.warn("a covered folder is not live", { path, reason });
    }
    this.#problems.set(id, reason);
  }
}

/** Returns a warning if programs that were in a folder when it was renamed aside still work there. */
async function originalWarning(
  { path, original }: { path: string; original: string },
): Promise<string | undefined> {
  const programs = await programsIn(original);
  if (programs.length === 0) return undefined;
  return `the original of ${path} is still used by ${programs.join(", ")}; restart that`;
}
