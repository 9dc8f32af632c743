import { formatSize } from "../../../runtime/disk_level.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { exists } from "../../../runtime/lib/files.ts";
import { KeyedLock } from "../../../runtime/lib/locks.ts";
import { imageUsage, treeUsage, volumeSize } from "../../../runtime/volumes/file_tools.ts";
import { isOfSlot } from "../../../runtime/volumes/generated_names.ts";
import { ownerByName } from "../../../runtime/volumes/names.ts";
import type { Records } from "../../cluster/records/records.ts";
import { MAX_COPIES, volumeNames } from "../../spec/mounts.ts";
import {
  copiesOf,
  DAMAGE_WARNING,
  growsByItself,
  hasImage,
  loweredWarning,
  minCopiesOf,
  mirrorsInSync,
  PLAIN,
  wantsImage,
} from "../volumes/core/mirroring.ts";
import type { Register, Update } from "../volumes/core/register.ts";
import type { MirrorRequest } from "../volumes/mirrored_volumes.ts";
import { type MirrorContext, refusal } from "./context.ts";
import { amend, lowerMinCopies, setCopies, setMinCopies } from "./core/steps.ts";
import {
  changedMinimums,
  changedSettings,
  givenSize,
  mayHaveLostSettings,
  type Minimum,
  type MirrorSettings,
  recoveredSize,
  sizeProblem,
  wholeSize,
} from "./core/mirror_settings.ts";
import type { HeldVolumes } from "./held_volumes.ts";

/** Key of the record whose single byte is the default number of copies for new volumes. */
export const DEFAULT_KEY = "volume-default/copies";
/** Smallest cluster that still has a majority after the loss of one node. */
const MIN_NODES = 3;
/**
 * The largest volume that a deployment converts to a disk image between stopping a replica and starting its
 * successor. Larger volumes are converted in advance.
 */
export const SMALL_DATA = { bytes: 16 << 20, inodes: 1_000 };
/**
 * How long this node may spend measuring the size of plain directories when it is asked whether it can run a
 * workload, in milliseconds. For directories that take longer, the free space is checked only before they are
 * converted to disk images.
 */
const OFFER_MS = 2_000;

/**
 * Validates and applies the mirror settings that workloads and operators request for the volumes whose
 * primary is this node.
 */
export class SettingsManager {
  readonly #context: MirrorContext;
  readonly #held: HeldVolumes;
  readonly #records: Pick<Records, "get" | "put">;
  /**
   * If several workloads start at the same time with the same new volume, this lock makes them wait until the
   * volume's copies exist.
   */
  readonly #starts = new KeyedLock();

  constructor(
    context: MirrorContext,
    { held, records }: { held: HeldVolumes; records: Pick<Records, "get" | "put"> },
  ) {
    this.#context = context;
    this.#held = held;
    this.#records = records;
  }

  /** The default number of copies for new volumes whose workloads request no number. */
  get byDefault(): number {
    return Math.min(this.#records.get(DEFAULT_KEY)?.value?.[0] || 1, MAX_COPIES);
  }

  /**
   * Sets the cluster's default number of copies for new volumes. Throws `precondition` if the cluster has too
   * few nodes for that number.
   */
  async setDefault(copies: number): Promise<void> {
    const isOwnUsable = await this.#context.files.refusal(0) === undefined;
    const reason = copies === 1
      ? undefined
      : await this.#placementProblem({ count: copies - Number(isOwnUsable) });
    if (reason !== undefined) {
      throw new RuntimeError("precondition", `Cannot keep ${copies} copies of new volumes: ${reason}`);
    }
    await this.#records.put(DEFAULT_KEY, Uint8Array.of(copies));
  }

  /**
   * Throws if the mirror settings that a workload requests cannot be provided. Implements
   * `MirroredVolumes.check`.
   */
  async check(request: MirrorRequest): Promise<void> {
    using deadline = new AbortScope([], { timeoutMs: OFFER_MS });
    await this.#changesFor(request, deadline.signal);
  }

  /**
   * Converts large volumes to disk images ahead of a deployment, while their workloads still run. Implements
   * `MirroredVolumes.convertEarly`.
   */
  async convertEarly(request: MirrorRequest, signal: AbortSignal): Promise<void> {
    const { groups, manager } = this.#context;
    const names = groups.around(volumeNames(request.mounts));
    for (const name of names) await this.#held.find(name)?.conversions.idle(signal);
    if (await this.#areSmall(names, signal)) return;
    const { changes, minimums } = await this.#changesFor(request);
    const wereServing = names.flatMap((name) => manager.usersOf(name))
      .every(({ phase, health }) => phase !== "backing-off" && health?.status !== "unhealthy");
    await this.#apply(changes, async () => {
      for (const name of names) await this.#held.find(name)?.conversions.convert();
    });
    for (const [name, minimum] of minimums) await this.#setMinimum(name, { ...minimum, signal });
    if (wereServing) await manager.awaitUsers(names, signal);
  }

  /**
   * Throws `precondition` unless enough other nodes have space to mirror new volumes with `neededBytes` of
   * data. Implements `MirroredVolumes.checkRoom`.
   */
  async checkRoom({ copies, neededBytes }: { copies: number; neededBytes: number }): Promise<void> {
    const count = Math.min(copies, MAX_COPIES) - 1;
    const reason = await this.#placementProblem({ count, neededBytes });
    if (reason === undefined) return;
    const wouldFitIfEmpty = await this.#placementProblem({ count, neededBytes: 0 }) === undefined;
    throw new RuntimeError("precondition", `Cannot keep ${copies} copies of the volumes: ${reason}`, {
      tag: wouldFitIfEmpty ? "volume-disk-full" : undefined,
    });
  }

  /**
   * Applies the mirror settings that a starting workload requests. Implements `MirroredVolumes.configure`. A
   * volume that other workloads are using is converted later, when all of them can be stopped.
   */
  async configure(request: MirrorRequest, signal?: AbortSignal): Promise<void> {
    const { manager, groups, store, log } = this.#context;
    const { filling } = request;
    const recovered = volumeNames(request.mounts).filter((name) => mayHaveLostSettings(groups.own(name)));
    const { changes, minimums } = await this.#changesFor(request);
    await this.#apply(changes, async () => {
      for (const name of volumeNames(request.mounts)) {
        await this.#starts.run(name, async () => {
          const volume = this.#held.find(name);
          await volume?.conversions.remountUnused().catch((error) =>
            log.warn("cannot change the journaling mode of a volume, will retry", {
              volume: name,
              reason: reasonOf(error),
            })
          );
          if (volume === undefined || !await volume.conversions.isDue()) return;
          const isNew = await this.#isNew(name);
          // Whether the volume was just filled with initial data, and is still a plain directory. Such a
          // volume must be converted to a disk image now, even if this workload changes no mirror settings:
          // another workload that shares the volume may already have changed them.
          const isFilled = !hasImage(volume.mount.value) && volume.conversions.problem === undefined &&
            (await store.get(name))?.workload === "";
          // Delay creating mirrors while the volume is being filled with initial data. Mirrors should go to
          // nodes that can run the volume's workloads, and those workloads do not exist yet. Do not delay if
          // `min_copies` is above 1, because writes then need a mirror.
          const defersMirrors = filling !== undefined && request.minCopies < 2;
          if (defersMirrors) volume.defersMirrorsUntil = filling.signal;
          if (isNew || ((changes.has(name) || isFilled) && manager.usersOf(name).length === 1)) {
            await volume.conversions.convertUnused(filling?.dataBytes).catch((error) => {
              if (!recovered.includes(name) && (isNew || changes.has(name))) throw error;
              log.warn("cannot mirror a volume, will retry", { volume: name, reason: reasonOf(error) });
            });
          }
          // Wait for the mirrors, because even the first write to a new volume must survive the loss of this
          // node.
          if (isNew && !defersMirrors && volume.mount.isOpen) await volume.repairs.complete({ signal });
        }, { signal });
      }
      for (const [name, minimum] of minimums) {
        // Skip a new volume that this workload does not mount. Another workload is creating it, and will set
        // its `min_copies`.
        if (!volumeNames(request.mounts).includes(name) && await this.#isNew(name)) continue;
        await this.#starts.run(name, () => this.#setMinimum(name, { ...minimum, signal }), { signal });
      }
    });
  }

  /**
   * Changes the mirror settings of a volume. The number of copies, the minimum number of copies and snapshot
   * support apply to all volumes that fail over with it. The size applies only to the volume itself. A value
   * that is zero or absent stays unchanged.
   *
   * Resolves with the names of the affected volumes once their copies are in sync. If the change is not
   * possible, throws `precondition` and changes nothing.
   */
  async set(
    name: string,
    { copies, minCopies, sizeBytes, snapshots: asked, signal }: {
      snapshots?: boolean;
      copies: number;
      minCopies: number;
      sizeBytes: number;
      signal: AbortSignal;
    },
  ): Promise<string[]> {
    const { groups, directories, files, manager } = this.#context;
    // First wait for any conversion of the volume, between a plain directory and a disk image, that an
    // earlier attempt has left running on this node.
    await this.#held.find(name)?.conversions.idle(signal);
    const { register } = await directories.require(name, { signal });
    const wanted = copies || (register.mirroring?.wanted ?? 1);
    const snapshots = asked ?? register.mirroring?.snapshots;
    if (sizeBytes > 0 && !wantsImage({ wanted, snapshots })) {
      throw refusal(name, {
        action: "resize",
        reason: "a volume that is a plain directory has no size limit; add --copies 2 or --snapshots",
      });
    }
    const givenBytes = givenSize(register.mirroring ?? PLAIN);
    if (sizeBytes > 0 && hasImage(register) && wholeSize(sizeBytes) < givenBytes) {
      const plain = snapshots ? "--copies 1 --no-snapshots" : "--copies 1";
      const reason = `it has ${formatSize(givenBytes)} and can only grow; to shrink it, set ${plain} first`;
      throw refusal(name, { action: "resize", reason });
    }
    if (
      sizeBytes > 0 && hasImage(register) &&
      (await files.get(register.copyId).primary.fileSystem())?.isDamaged
    ) {
      throw refusal(name, { action: "resize", reason: DAMAGE_WARNING });
    }
    const names = groups.around([name]);
    const users = names.flatMap((each) => manager.usersOf(each));
    if (asked === false && users.some(({ spec }) => wantsSnapshots(spec))) {
      const reason = "its workload asks for them; deploy that without the setting snapshots first";
      throw refusal(name, { action: "turn off the snapshots of", reason });
    }
    const asksForOne = users.some(({ record }) => record.request.volumeCopies === 1);
    const changes = await this.#checked(
      new Map(names.map((each) => {
        const before = this.#settingsOf(each);
        return [each, {
          ...before,
          wanted,
          snapshots,
          // A workload's request for a single copy is not recorded while the volume is a plain directory, so
          // record it now. Otherwise, the workload's next start would look like a new request for one copy,
          // and would undo the change that is being made here.
          requested: before.requested || (asksForOne ? 1 : 0),
          ...(each === name && sizeBytes > 0 && { sizeBytes: wholeSize(sizeBytes) }),
        }];
      })),
    );
    for (const each of names) this.#checkMinimum(each, { minCopies, wanted });
    const setMinimums = async (some: readonly string[]) => {
      for (const each of minCopies > 0 ? some : []) {
        const requestedMin = groups.own(each)?.mirroring?.requestedMin ||
          Math.max(0, ...manager.usersOf(each).map(({ record }) => record.request.volumeMinCopies));
        await this.#setMinimum(each, { minCopies, requestedMin, signal });
      }
    };
    // If `min_copies` decreases, set it first, because a volume that is waiting for copies can be mounted
    // only with the lower value. If it increases, set it last, because the new copies must exist by then.
    await setMinimums(names.filter((each) => minCopies < minCopiesOf(groups.own(each))));
    if (minCopies === 0 || copies > 0 || sizeBytes > 0 || asked !== undefined) {
      await this.#apply(changes, async () => {
        for (const each of names) await this.#held.find(each)?.conversions.convert();
      });
      if (wanted > 1) {
        await Promise.all(names.map((each) => this.#held.require(each).completeCopies(signal)));
      }
    }
    await setMinimums(names);
    return names;
  }

  /**
   * Lowers the `min_copies` of these volumes to what the cluster can provide, and returns warnings.
   * Implements `MirroredVolumes.fitMinCopies`.
   */
  async fitMinCopies(names: readonly string[]): Promise<string[]> {
    const { groups, files, nodes, registers, nodeId } = this.#context;
    const warnings: string[] = [];
    for (const name of names) {
      const known = groups.own(name);
      if (known === undefined || minCopiesOf(known) === 1) continue;
      const neededBytes = await this.#dataBytes(name);
      const others = nodes.candidates(name).filter(({ id }) => id !== nodeId);
      const fits = (count: number) =>
        nodes.choose(others, { count, neededBytes }).then(() => true, () => false);
      if (!hasImage(known)) await files.reclaim(neededBytes);
      const isPossible = hasImage(known) || await files.refusal(neededBytes) === undefined;
      let count = isPossible ? minCopiesOf(known) : 1;
      while (!await fits(count - 1)) count--;
      if (count === minCopiesOf(known)) continue;
      await registers.change(known, lowerMinCopies(count));
      warnings.push(loweredWarning(known, count));
    }
    return warnings;
  }

  /** Throws `precondition` if `minCopies` exceeds the volume's number of copies, `wanted`. */
  #checkMinimum(name: string, { minCopies, wanted }: { minCopies: number; wanted: number }): void {
    if (minCopies > wanted) {
      throw refusal(name, {
        action: "set min_copies of",
        reason: `${minCopies} exceeds its number of copies, ${wanted}; raise that too`,
      });
    }
  }

  /**
   * Stores a volume's `min_copies` once that many copies are in sync. Throws `precondition` if that many
   * cannot be brought in sync.
   */
  async #setMinimum(name: string, { signal, ...minimum }: Minimum & { signal?: AbortSignal }): Promise<void> {
    const volume = this.#held.find(name);
    const { minCopies } = minimum;
    if (volume === undefined && minCopies === 1) return;
    const failure = (reason: string) => refusal(name, { action: "set min_copies of", reason });
    if (
      volume === undefined || (minCopies > minCopiesOf(volume.mount.value) && !hasImage(volume.mount.value))
    ) {
      throw failure(`it is not mirrored yet; run "hypercore volume set ${name} --copies ${minCopies}" first`);
    }
    const { mount, repairs } = volume;
    if (minCopies > Math.max(minCopiesOf(mount.value), mirrorsInSync(mount.value).length + 1)) {
      await repairs.complete({ signal });
    }
    if (minCopiesOf(await mount.change(setMinCopies(mount.primary, minimum))) !== minCopies) {
      throw failure("too few of its copies are in sync; try again");
    }
  }

  /**
   * Stores new mirror settings, and runs `convert`. If that fails, restores the former settings of the
   * volumes that were not converted.
   */
  async #apply(changes: ReadonlyMap<string, MirrorSettings>, convert: () => Promise<void>): Promise<void> {
    const { groups, registers, log } = this.#context;
    const before = Array.from(changes.keys(), (name) => ({ name, ...groups.own(name)?.mirroring ?? PLAIN }));
    const store = async (name: string, step: (known: Register) => Update) => {
      const known = groups.own(name);
      if (known !== undefined) this.#held.follow(await registers.change(known, step(known)));
    };
    try {
      for (const [name, settings] of changes) {
        await store(name, (known) => setCopies(known, settings));
        await this.#held.find(name)?.mount.applySettings();
      }
      await convert();
    } catch (error) {
      for (const { name, wanted, snapshots, requested, sizeBytes, limitBytes = 0 } of before) {
        if (hasImage(groups.own(name)) === wantsImage(changes.get(name))) continue;
        await store(name, (known) => amend(known, { wanted, snapshots, requested, sizeBytes, limitBytes }))
          .catch((
            cause,
          ) => log.warn("cannot undo the settings of a volume", { name, reason: reasonOf(cause) }));
      }
      throw error;
    }
  }

  #settingsOf(name: string): MirrorSettings & Partial<Minimum> {
    const mirroring = this.#context.groups.own(name)?.mirroring ?? PLAIN;
    return { ...mirroring, sizeBytes: givenSize(mirroring) };
  }

  async #areSmall(names: readonly string[], signal: AbortSignal): Promise<boolean> {
    const { groups, store } = this.#context;
    if (names.some((name) => hasImage(groups.own(name)))) return false;
    using scope = new AbortScope([signal], { timeoutMs: OFFER_MS });
    try {
      return isSmall(await treeUsage(names.map((name) => store.dataPath(name)), scope.signal));
    } catch (error) {
      if (signal.aborted || !scope.signal.aborted) throw error;
      return false;
    }
  }

  async #isNew(name: string): Promise<boolean> {
    const { groups, store } = this.#context;
    return !hasImage(groups.own(name)) && !await exists(store.dataPath(name));
  }

  /**
   * Returns the mirror settings and the minimum numbers of copies that a request changes, by volume name.
   * Throws `precondition` if the changes are not possible.
   */
  async #changesFor(
    { mounts, copies, minCopies, filling }: MirrorRequest,
    deadline?: AbortSignal,
  ): Promise<{ changes: Map<string, MirrorSettings>; minimums: Map<string, Minimum> }> {
    const { groups, store, signal } = this.#context;
    const sizes = new Map(
      mounts.flatMap((mount) => mount.type === "volume" ? [[mount.name, mount.sizeBytes]] : []),
    );
    const owners = [...sizes.keys().map(ownerByName)];
    const group = await Promise.all(
      groups.around([...sizes.keys()]).map(async (name) => ({
        name,
        settings: groups.own(name)?.mirroring && this.#settingsOf(name),
        isNew: await this.#isNew(name),
        isForeign: !isOfSlot(name) && !owners.includes(ownerByName(name)),
        sizeBytes: sizes.get(name) ?? 0,
      })),
    );
    const asked = { requested: copies, byDefault: filling ? 1 : this.byDefault };
    let changes = changedSettings(group, { ...asked, wantsSnapshots: wantsSnapshots({ mounts }) });
    const flattened = [...changes.keys()].filter((name) =>
      hasImage(groups.own(name)) && wantsImage(this.#settingsOf(name)) && !wantsImage(changes.get(name))
    );
    // The new settings would convert these volumes from disk images back to plain directories. Keep the disk
    // images if a volume is large, because the workload would have to wait while all its files are copied.
    for (const path of flattened.map((name) => store.dataPath(name))) {
      if (await exists(path) && isSmall(await imageUsage(path) ?? await treeUsage([path], signal))) continue;
      changes = changedSettings(group, { ...asked, wantsSnapshots: true });
    }
    const minimums = changedMinimums(group, minCopies);
    for (const [name, { minCopies }] of minimums) {
      this.#checkMinimum(name, { minCopies, wanted: (changes.get(name) ?? this.#settingsOf(name)).wanted });
    }
    return { changes: await this.#checked(changes, { isStart: true, deadline }), minimums };
  }

  /**
   * Validates the new mirror settings of volumes, and returns them with sizes that are large enough for the
   * existing data. Throws `precondition` if the cluster cannot provide the copies.
   */
  async #checked(
    changes: ReadonlyMap<string, MirrorSettings>,
    { isStart = false, deadline }: { isStart?: boolean; deadline?: AbortSignal } = {},
  ): Promise<Map<string, MirrorSettings>> {
    const checked = new Map<string, MirrorSettings>();
    const group = { ownBytes: 0, mirrorBytes: 0 };
    for (const [name, settings] of changes) {
      const neededBytes = await this.#dataBytes(name, { isForDirectory: !wantsImage(settings), deadline });
      const sized = { ...settings, sizeBytes: await this.#checkedSize(name, { ...settings, isStart }) };
      const isRecovered = isStart && mayHaveLostSettings(this.#context.groups.own(name));
      if (isRecovered && sized.sizeBytes > 0) sized.sizeBytes = recoveredSize(sized.sizeBytes, neededBytes);
      const reason = isRecovered ? undefined : await this.#blocker(name, { ...sized, neededBytes, group });
      const action = settings.wanted === 1 ? "convert" : `keep ${settings.wanted} copies of`;
      if (reason !== undefined) throw refusal(name, { action, reason });
      checked.set(name, sized);
    }
    return checked;
  }

  /**
   * Returns the size to set for a volume. Throws `precondition` if the volume is sized automatically and its
   * data does not fit into the requested size. If `isStart` is set because a workload is starting, returns a
   * larger size rather than throwing.
   */
  async #checkedSize(
    name: string,
    { sizeBytes, isStart, ...settings }: MirrorSettings & { isStart: boolean },
  ): Promise<number> {
    const { groups, files } = this.#context;
    const value = groups.own(name);
    if (!wantsImage(settings) || sizeBytes === 0) return 0;
    if (!hasImage(value) || !growsByItself(value!)) return sizeBytes;
    const { level, allocatedBytes } = await files.get(value!.copyId).usage();
    const dataBytes = level === undefined ? allocatedBytes : level.total.bytes - level.free.bytes;
    if (isStart) return recoveredSize(sizeBytes, dataBytes);
    const reason = sizeProblem(sizeBytes, dataBytes);
    if (reason !== undefined) throw refusal(name, { action: "resize", reason });
    return sizeBytes;
  }

  /**
   * Returns the disk space in bytes that a copy of a volume needs, or 0 if it cannot be measured before
   * `deadline`. A disk image also occupies space for deleted files, but a plain directory does not.
   */
  async #dataBytes(
    name: string,
    { isForDirectory, deadline }: { isForDirectory?: boolean; deadline?: AbortSignal } = {},
  ): Promise<number> {
    const { groups, files, store, signal } = this.#context;
    const value = groups.own(name);
    const countsFiles = isForDirectory && this.#held.find(name)?.mount.isOpen;
    if (hasImage(value) && !countsFiles) return (await files.get(value!.copyId).usage()).allocatedBytes;
    // No additional space is needed for a new volume, or for a volume that is a plain directory and remains
    // one.
    if (await this.#isNew(name) || (isForDirectory && !hasImage(value))) return 0;
    return await volumeSize(store.dataPath(name), deadline ?? signal).catch((error) => {
      if (!deadline?.aborted) throw error;
      return 0;
    });
  }

  /**
   * Returns why the nodes lack the disk space for a volume's new settings, or undefined if they have enough.
   * When several volumes are checked in turn, `group` sums up the bytes that they need on this node and on
   * each new mirror.
   */
  async #blocker(
    name: string,
    { wanted, snapshots, sizeBytes, neededBytes, group }: MirrorSettings & {
      neededBytes: number;
      group: { ownBytes: number; mirrorBytes: number };
    },
  ): Promise<string | undefined> {
    const { groups, files } = this.#context;
    const having = copiesOf(groups.own(name)).map(({ nodeId }) => nodeId);
    if (having.length > 0 !== wantsImage({ wanted, snapshots })) {
      group.ownBytes += neededBytes;
      await files.reclaim(group.ownBytes);
      const own = await files.refusal(group.ownBytes);
      if (own !== undefined) return `its node cannot store a copy: ${own}`;
      const problem = sizeBytes > 0 ? sizeProblem(sizeBytes, neededBytes) : undefined;
      if (problem !== undefined) return problem;
    }
    if (wanted <= this.#settingsOf(name).wanted) return undefined;
    group.mirrorBytes += neededBytes;
    const count = wanted - Math.max(1, having.length);
    return await this.#placementProblem({ count, having, neededBytes: group.mirrorBytes });
  }

  /**
   * Checks whether there are enough nodes for `count` more copies of a volume. Returns the reason if there
   * are not, otherwise undefined. `having` lists the nodes that already have a copy.
   */
  async #placementProblem(
    { count, having = [], neededBytes = 0 }: { count: number; having?: string[]; neededBytes?: number },
  ): Promise<string | undefined> {
    const { nodes, nodeId } = this.#context;
    const candidates = nodes.candidates(nodeId);
    if (candidates.length < MIN_NODES) {
      return `that requires ${MIN_NODES} reachable nodes, and the cluster has ${candidates.length}; add nodes; one can be a small tie-breaker that stores no data`;
    }
    const others = candidates.filter(({ id }) => id !== nodeId && !having.includes(id));
    return await nodes.choose(others, { count, neededBytes }).then(() => undefined, reasonOf);
  }
}

function isSmall({ bytes, inodes }: typeof SMALL_DATA): boolean {
  return bytes <= SMALL_DATA.bytes && inodes <= SMALL_DATA.inodes;
}

function wantsSnapshots({ mounts }: Pick<MirrorRequest, "mounts">): boolean {
  return mounts.some((mount) => mount.type === "volume" && mount.hasSnapshots);
}
