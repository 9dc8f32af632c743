/**
 * Managed directories: paths on the host, approved by root, at which a volume is bind-mounted so that its
 * files appear there. {@linkcode ManagedDirectories} maintains those mounts, and publishes this node as the
 * application's home node. reconciler.ts decides what to do for each path, and runtime/managed_directories
 * performs the mounts.
 */

import {
  CoverService,
  type CoverStatus,
  FindWritersRequestSchema,
  IdentifiedPathSchema,
  type SettleCoversRequest,
} from "../../../proto/gen/hypercore/v1/cover_pb.ts";
import { onFailure } from "../../../runtime/lib/log.ts";
import { openWithoutLinks } from "../../../runtime/trees/foreign_trees.ts";
import { AbortScope, allDone, sleep, untilAborted } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { exists, isEmptyDirectory } from "../../../runtime/lib/files.ts";
import { KeyedLock } from "../../../runtime/lib/locks.ts";
import { type Loop, repeat } from "../../../runtime/lib/repeat.ts";
import { SharedRuns } from "../../../runtime/lib/shared_runs.ts";
import {
  isUnbindableInNewNamespace,
  mountsOfManagedDirectory,
} from "../../../runtime/managed_directories/layers.ts";
import { ManagedMounts } from "../../../runtime/managed_directories/mod.ts";
import {
  locationOf,
  type ManagedDirectory,
  ManagedDirectoryStore,
} from "../../../runtime/managed_directories/store.ts";
import { otherMountsOf, programsIn } from "../../../runtime/managed_directories/programs.ts";
import { writablePathsOf } from "../../../runtime/machine/writable_paths.ts";
import { writersOf } from "../../../runtime/access/write_history.ts";
import { clientApi } from "../../rpc/access.ts";
import { all, rules } from "../../rpc/scope.ts";
import type { Feature } from "../../rpc/mod.ts";
import { lateChangesText } from "../../spec/home/home_text.ts";
import type { VolumeUser } from "../../workloads/volume_provider.ts";
import type { HomeNodeRecords } from "../volumes/home_node_records.ts";
import type { ManagedDirectoryVolumes } from "../volumes/managed_directory_volumes.ts";
import { Reconciler, type ReconcilerOptions } from "./reconciler.ts";
import { PlainCopy } from "../../../runtime/managed_directories/plain_copy.ts";
import { evictShells } from "../../../runtime/managed_directories/stale_shells.ts";
import { ManagedDirectoryTransitions } from "../../../runtime/managed_directories/transitions.ts";
import type { StoredVolume } from "../../../runtime/volumes/mod.ts";

/**
 * Interval between reconciliations, in milliseconds: `WAITING_MS` while a managed directory's volume is not
 * mounted, and `STEADY_MS` otherwise.
 */
const [WAITING_MS, STEADY_MS] = [1_000, 5_000];
/** How long a stopping agent waits for a managed directory whose volume is stalled, in milliseconds. */
const CLOSE_MS = 2_000;
/** How long a restore waits for a managed directory to be mounted again, in milliseconds. */
const REMOUNT_MS = 30_000;
/** The key under which postponed ends take their turn and record their problem. No volume has this name. */
const POSTPONED_ENDS = "postponed ends";

export interface ManagedDirectoriesOptions extends Omit<ReconcilerOptions, "store" | "mounts" | "signal"> {
  nodeName: string;
  dataDir: string;
  homes: HomeNodeRecords;
}

/** The managed directories of this node. Their mounts stay in place when the agent exits. */
export class ManagedDirectories implements Feature, ManagedDirectoryVolumes {
  readonly clientApis = [clientApi(CoverService, {
    methods: {
      settle: (request, { signal }) => untilAborted(this.#settle(request), signal),
      findWriters: async ({ paths }) => {
        const writable = await writablePathsOf(this.#options.dataDir);
        return { writers: paths.map((each) => writersOf(each, writable)) };
      },
    },
    access: { settle: { role: "operate" }, findWriters: { role: "operate", scope: "any" } },
    fields: [
      rules(FindWritersRequestSchema, all("nested", "paths")),
      rules(IdentifiedPathSchema, all("free", "path fileId")),
    ],
  })];
  readonly #options: ManagedDirectoriesOptions;
  readonly #store: ManagedDirectoryStore;
  readonly #mounts: ManagedMounts;
  readonly #reconciler: Reconciler;
  /**
   * Serializes the work on managed directories. The key is the volume's name, so that a stalled volume does
   * not delay the others. The work on an old directory uses the managed directory's id as its key instead.
   */
  readonly #turns = new KeyedLock();
  readonly #publishing = new SharedRuns(() => this.#publish());
  readonly #closing = new AbortController();
  /** Why the latest reconciliation failed, by the id of the managed directory. */
  readonly #problems = new Map<string, string>();
  /** The managed directories that the latest call of {@linkcode #read} found. */
  #known: readonly ManagedDirectory[] = [];
  #loop: Loop | undefined;

  constructor(options: ManagedDirectoriesOptions) {
    this.#options = options;
    const store = this.#store = new ManagedDirectoryStore(options.dataDir);
    const mounts = this.#mounts = new ManagedMounts(options.dataDir);
    this.#reconciler = new Reconciler({ ...options, store, mounts, signal: this.#closing.signal });
  }

  /**
   * Finds the volumes that the previous run of the agent has left mounted at managed directories. Call this
   * before the volumes' leases are taken over.
   */
  async load(): Promise<void> {
    for (const managed of await this.#read()) {
      if (mountsOfManagedDirectory(managed).live !== undefined) {
        this.#reconciler.leased.set(managed.id, managed.volume);
      }
    }
  }

  start(): void {
    this.#loop = repeat(() => this.#reconcileAll(), {
      everyMs: () => this.#isSteady ? STEADY_MS : WAITING_MS,
      startsNow: true,
      onError: onFailure(this.#options.log).warn(
        "cannot report the state of the managed directories to the cluster",
      ),
    });
  }

  users(): VolumeUser[] {
    const { copies } = this.#options.volumes;
    return Array.from(
      this.#reconciler.leased,
      ([id, name]) => ({ id, volumes: [name], mayFailOver: copies.isMirrored(name), isRunning: true }),
    );
  }

  async pathsOf(name: string): Promise<string[]> {
    return (await this.#read()).filter(({ volume, isTaken }) => isTaken && volume === name).map(locationOf);
  }

  wake(name: string): void {
    if (this.#known.some(({ volume }) => volume === name)) this.#loop?.wake();
  }

  async awaitLive(name: string, signal: AbortSignal): Promise<string[]> {
    const { homes, nodeId } = this.#options;
    using patience = new AbortScope([signal], { timeoutMs: REMOUNT_MS });
    for (;;) {
      const own = (await this.#read()).filter(({ volume, isTaken, application }) =>
        volume === name && isTaken && (homes.of(application)?.nodeId ?? nodeId) === nodeId
      );
      const reconciled = allDone(own.map((managed) => this.#reconcile(managed)));
      await untilAborted(reconciled, patience.signal).catch(() => signal.throwIfAborted());
      const waiting = own.filter((managed) => mountsOfManagedDirectory(managed).live === undefined);
      if (waiting.length === 0 || patience.signal.aborted) {
        return waiting.map((managed) =>
          `${locationOf(managed)} cannot be read: ${
            this.#problems.get(managed.id) ?? "its volume is not mounted there yet"
          }`
        );
      }
      await sleep(WAITING_MS, patience.signal).catch(() => {}); // The next pass notices the abort.
    }
  }

  async seal(names: readonly string[]): Promise<Disposable> {
    using stack = new DisposableStack();
    stack.defer(() => this.#loop?.wake());
    stack.use(this.#reconciler.ban(names));
    for (const managed of this.#known.filter(({ volume }) => names.includes(volume))) {
      await this.#mounts.seal(managed, () => this.#options.volumes.sharers?.refresh());
    }
    return stack.move();
  }

  async sealPlain(names: readonly string[]): Promise<Disposable> {
    const stored = await Promise.all(names.map((name) => this.#options.volumes.store.get(name)));
    return await this.seal(names.filter((_, at) => !stored[at]?.isMirrored));
  }

  isCutOff(path: string): boolean {
    const managed = this.#known.find((each) => locationOf(each) === path);
    return managed === undefined || mountsOfManagedDirectory(managed).live?.path !== path;
  }

  async releaseEmpty(name: string): Promise<boolean> {
    const { signal } = this.#closing;
    let isReleased = false;
    for (const managed of await this.#read()) {
      if (managed.volume !== name || mountsOfManagedDirectory(managed).live === undefined) continue;
      if (!await isEmptyDirectory(this.#mounts.volumes.dataPath(name))) return false;
      // Turn the empty managed directory back into a plain directory. Use the normal copying procedure
      // although it is empty, to preserve its owner and mode, and any file that is written in the meantime.
      using copy = await PlainCopy.open({ ...managed, path: locationOf(managed) }, this.#store);
      await copy.begin(signal);
      await copy.finish(signal);
      await copy.install();
      await this.#publishing.run();
      isReleased = true;
    }
    return isReleased;
  }

  async evictShells({ name, isMirrored }: StoredVolume, keptAs: string): Promise<void> {
    // Skip a mirrored volume: its disk image was unmounted, so no program can use its files any more. Only
    // the files of a plain directory stay accessible to shells and other programs after the volume is
    // replaced.
    if (isMirrored || (await this.pathsOf(name)).length === 0) return;
    await Deno.realPath(this.#mounts.volumes.dataPath(keptAs)).then(evictShells).catch(
      onFailure(this.#options.log).warn(
        "cannot block access to the old files of a volume that was replaced",
        { name },
      ),
    );
  }

  unmountLive(name: string): void {
    using _ban = this.#reconciler.ban([name]);
    for (const managed of this.#known.filter(({ volume }) => volume === name)) {
      try {
        this.#mounts.unmountLive(managed);
      } catch (error) {
        this.#report(managed, error);
      }
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    await this.#loop?.stop();
    using patience = new AbortScope([], { timeoutMs: CLOSE_MS });
    await untilAborted(this.#turns.idle(), patience.signal).catch(() => {}); // Ignore the timeout and shut down anyway, because work on a managed directory may hang on a stalled volume.
  }

  async #reconcileAll(): Promise<void> {
    const due = (await this.#read()).filter(({ volume }) => !this.#turns.isBusy(volume));
    for (const managed of due) {
      void this.#reconcile(managed).then(async () => {
        if (managed.writeBlock && !this.#turns.isBusy(managed.id)) await this.#finish(managed);
      });
    }
    if (!this.#turns.isBusy(POSTPONED_ENDS)) void this.#completeEnds();
    await this.#publishing.run();
  }

  get #isSteady(): boolean {
    return this.#known.every(({ id }) => this.#reconciler.leased.has(id) && !this.#problems.has(id));
  }

  async #settle({ application, awaitsInspection }: SettleCoversRequest) {
    const own = async () => (await this.#read()).filter((each) => each.application === application);
    // Reconcile the managed directories twice. If this node has just become the application's home node, the
    // first pass only publishes that fact, and the second pass mounts the directories.
    for (let pass = 0; pass < 2; pass++) {
      await allDone((await own()).map((managed) => this.#reconcile(managed)));
      if (awaitsInspection) await allDone((await own()).map((managed) => this.#finish(managed)));
      await this.#publishing.run();
    }
    return { covers: await Promise.all((await own()).map((managed) => this.#status(managed))) };
  }

  async #status(managed: ManagedDirectory) {
    const { live } = mountsOfManagedDirectory(managed);
    const state: CoverStatus["state"] = !managed.isTaken ? "pending" : live ? "live" : "away";
    const directory = await this.#describe(managed);
    const { path, volume, original, problem, lateChanges } = directory;
    const warnings = [
      lateChanges.length > 0 && lateChangesText(directory, this.#options.nodeName),
      original !== "" && await oldDirectoryWarning({ path, original }),
      live?.isUnbindable && !await isUnbindableInNewNamespace(managed) &&
      "this kernel cannot keep Docker from mounting managed directories, so do not mount them in Docker's containers",
    ];
    return { path, volume, original, problem, state, warning: warnings.filter(Boolean).join("\n") };
  }

  /** Reconciles the mounts of one managed directory. Records any error instead of throwing it. */
  async #reconcile(managed: ManagedDirectory): Promise<void> {
    const { signal } = this.#closing;
    try {
      await this.#turns.run(managed.volume, () => this.#reconciler.reconcile(managed.id), { signal });
      this.#problems.delete(managed.id);
    } catch (error) {
      if (!signal.aborted) this.#report(managed, error);
    }
  }

  /** Finishes the conversion's work on the old directory. Logs any error instead of throwing it. */
  async #finish({ id, path }: ManagedDirectory): Promise<void> {
    const { signal } = this.#closing;
    await this.#turns.run(id, () => this.#reconciler.finish(id), { signal }).catch((error) => {
      if (signal.aborted) return;
      this.#options.log.warn(
        "the old directory of a managed directory stays read-only while programs use it",
        {
          path,
          reason: reasonOf(error),
        },
      );
    });
  }

  /** Lifts the write blocks on disks that were not mounted during an undo or a purge. Logs any error. */
  async #completeEnds(): Promise<void> {
    const { signal } = this.#closing;
    const complete = () => new ManagedDirectoryTransitions(this.#mounts).completeEnds();
    const problems = await this.#turns.run(POSTPONED_ENDS, complete, { signal })
      .catch((error) => signal.aborted ? [] : [reasonOf(error)]);
    const reason = problems.join("; ");
    if (reason !== "" && reason !== this.#problems.get(POSTPONED_ENDS)) {
      this.#options.log.warn("cannot lift the write block of a former managed directory", { reason });
    }
    this.#problems.set(POSTPONED_ENDS, reason);
  }

  async #publish(): Promise<void> {
    const { homes, nodeName: node } = this.#options;
    const { leased } = this.#reconciler;
    const leasedIds = [...leased.keys()];
    const all = await this.#read();
    const taken = all.filter(({ isTaken }) => isTaken);
    for (const id of leasedIds.filter((id) => !taken.some((each) => each.id === id))) leased.delete(id);
    const byApplication = Map.groupBy(taken, ({ application }) => application);
    for (const [application, managedDirectories] of byApplication) {
      const folders = await Promise.all(managedDirectories.map(async (managed) => {
        // Publish the path of the old directory only once its write block is lifted, because the CLI invites
        // the user to delete that directory.
        const directory = await this.#describe({
          ...managed,
          original: managed.writeBlock ? undefined : managed.original,
        });
        return leased.has(managed.id) && mountsOfManagedDirectory(managed).live !== undefined
          ? directory
          : { ...directory, problem: directory.problem || "its volume is not mounted there yet" };
      }));
      await homes.publish(application, {
        node,
        folders,
        askedAtMs: Math.max(...managedDirectories.map(({ askedAtMs }) => askedAtMs)),
      });
    }
    for (const application of homes.published()) {
      if (!byApplication.has(application)) await homes.withdraw(application);
    }
  }

  async #describe(managed: ManagedDirectory) {
    const { id, volume, original = "" } = managed;
    const hasOldDirectory = original !== "" && await exists(original);
    const { lateChanges = [], lateEdits }: Partial<ManagedDirectory> = hasOldDirectory || managed.isMountPoint
      ? managed
      : {};
    return {
      path: locationOf(managed),
      volume,
      original: hasOldDirectory ? original : "",
      lateChanges,
      lateEdits: lateEdits && { ...lateEdits, list: this.#store.editList(id) },
      problem: this.#problems.get(id) ?? "",
    };
  }

  async #read(): Promise<readonly ManagedDirectory[]> {
    return this.#known = await this.#store.list();
  }

  #report({ id, path }: ManagedDirectory, error: unknown): void {
    const reason = reasonOf(error);
    if (reason !== this.#problems.get(id)) {
      this.#options.log.warn("a managed directory is unavailable", { path, reason });
    }
    this.#problems.set(id, reason);
  }
}

/**
 * Returns a warning if programs that were using a directory when it was set aside are still using the old
 * directory.
 */
async function oldDirectoryWarning(
  { path, original }: { path: string; original: string },
): Promise<string | undefined> {
  using tree = openWithoutLinks(original);
  const mounting = (await otherMountsOf(tree)).map(({ program }) => program);
  const programs = [...new Set([...await programsIn(original), ...mounting])];
  if (programs.length === 0) return undefined;
  return `the old directory of ${path} is still used by ${programs.join(", ")}; restart those programs`;
}
