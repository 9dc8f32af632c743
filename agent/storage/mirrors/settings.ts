import { formatSize } from "../../../runtime/kernel/disk_level.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { cannot, reasonOf } from "../../../runtime/lib/errors.ts";
import { exists } from "../../../runtime/lib/files.ts";
import { KeyedLock } from "../../../runtime/lib/locks.ts";
import { onFailure } from "../../../runtime/lib/log.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { imageUsage, treeUsage, volumeSize } from "../../../runtime/volumes/file_tools.ts";
import { isOfSlot } from "../../../runtime/volumes/generated_names.ts";
import { ownerByName } from "../../../runtime/volumes/names.ts";
import type { Records } from "../../cluster/records/records.ts";
import { MAX_COPIES, volumeNames } from "../../spec/mounts.ts";
import type { VolumeOptions } from "../../spec/volume_options.ts";
import {
  copiesOf,
  DAMAGE_WARNING,
  growsByItself,
  hasImage,
  loweredWarning,
  minCopiesOf,
  mirrorsInSync,
  PLAIN,
  settingsOf,
  wantsImage,
} from "../volumes/core/mirroring.ts";
import type { Register, Update } from "../volumes/core/register.ts";
import {
  awaitsDefaultMinimum,
  chosenCopiesOf,
  copiesFor,
  DEFAULT_MIN_COPIES,
  hasDefaultMinimum,
  hasSpare,
  lacksSpare,
} from "../volumes/core/spare.ts";
import { type MirrorRequest, type PlannedCopies, wantsSnapshots } from "../volumes/mirrored_volumes.ts";
import { type MirrorContext, refusal } from "./context.ts";
import { placementProblem } from "./copy_room.ts";
import { lowerMinimum } from "./core/spare_steps.ts";
import { amend, raiseDefaultMinimum, setCopies, setMinCopies } from "./core/steps.ts";
import {
  copiesAfterSet,
  type CopiesChoice,
  givenSize,
  type GroupChanges,
  groupChanges,
  type GroupVolume,
  mayHaveLostSettings,
  type Minimum,
  type MirrorSettings,
  recoveredSize,
  sizeProblem,
  wholeSize,
} from "./core/mirror_settings.ts";
import type { HeldVolumes } from "./held_volumes.ts";
import type { SizedVolume } from "./spares.ts";

/** Key of the record with the settings for new volumes: a byte for `copies`, and one for `min_copies` if that is set. */
export const DEFAULT_KEY = "volume-default/copies";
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

  /** The settings for new volumes whose workloads request no number of copies. */
  get defaultChoice(): CopiesChoice {
    const [copies, minCopies = 0] = this.#records.get(DEFAULT_KEY)?.value ?? [];
    return { copies: Math.min(copies || 1, MAX_COPIES), minCopies };
  }

  /** The number of copies in {@linkcode defaultChoice}. */
  get byDefault(): number {
    return this.defaultChoice.copies;
  }

  /** Sets the cluster's settings for new volumes. Throws `precondition` if the cluster has too few nodes for them. */
  async setDefault({ copies, minCopies }: CopiesChoice): Promise<void> {
    const settings = copiesFor({ copies, minCopies });
    const isOwnUsable = await this.#context.files.refusal(0) === undefined;
    const needed = { count: settings.wanted - Number(isOwnUsable), includesSpare: hasSpare(settings) };
    const reason = copies === 1
      ? undefined
      : await placementProblem(this.#context, { ...needed, urgentCount: 0 });
    if (reason !== undefined) throw cannot(`keep ${copies} copies of new volumes`, "precondition", reason);
    const hasMinimum = copies > 1 && minCopies > 0;
    await this.#records.put(DEFAULT_KEY, Uint8Array.of(copies, ...hasMinimum ? [minCopies] : []));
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
    // A starting workload converts only a volume that it has to itself. So a shared volume must be converted
    // now, however small it is, if the new workloads' writes need a mirror.
    const needsMirrors = request.options.copies > 1 && request.options.minCopies !== 1;
    const isShared = names.some((name) => manager.usersOf(name).length > 1);
    if (!(needsMirrors && isShared) && await this.#areSmall(names, signal)) return;
    const { changes, minimums } = await this.#changesFor(request);
    const wereServing = names.flatMap((name) => manager.usersOf(name))
      .every(({ phase, health }) => phase !== "backing-off" && health?.status !== "unhealthy");
    let awaiting: string[] = [];
    await this.#apply(changes, async () => {
      awaiting = names.filter((name) => awaitsDefaultMinimum(groups.own(name)?.mirroring));
      for (const name of names) await this.#held.find(name)?.conversions.convert();
    });
    for (const [name, minimum] of minimums) await this.#setMinimum(name, { ...minimum, signal });
    for (const name of awaiting) await this.#awaitDefaultMinimum(name, signal);
    if (wereServing) await manager.awaitUsers(names, signal);
  }

  /**
   * Throws `precondition` unless enough other nodes have space to mirror new volumes with `neededBytes` of
   * data. Implements `MirroredVolumes.checkRoom`.
   */
  async checkRoom({ neededBytes, ...planned }: PlannedCopies & { neededBytes: number }): Promise<void> {
    const settings = this.#settingsForNew(planned);
    const needed = {
      count: Math.min(settings.wanted, MAX_COPIES) - 1,
      urgentCount: Math.max(DEFAULT_MIN_COPIES, planned.minCopies ?? 0) - 1,
      includesSpare: hasSpare(settings),
    };
    const reason = await placementProblem(this.#context, { ...needed, neededBytes });
    if (reason === undefined) return;
    const wouldFitIfEmpty = await placementProblem(this.#context, needed) === undefined;
    const copies = chosenCopiesOf(settings);
    throw cannot(`keep ${copies} copies of the volumes`, "precondition", reason, {
      tag: wouldFitIfEmpty ? "volume-disk-full" : undefined,
    });
  }

  /**
   * Applies the mirror settings that a starting workload requests. Implements `MirroredVolumes.configure`. A
   * volume that other workloads are using is converted later, when all of them can be stopped.
   */
  async configure(request: MirrorRequest, signal?: AbortSignal): Promise<void> {
    const { groups } = this.#context;
    const { filling } = request;
    const recovered = volumeNames(request.mounts).filter((name) => mayHaveLostSettings(groups.own(name)));
    const { changes, minimums } = await this.#changesFor(request);
    await this.#apply(changes, async () => {
      for (const name of volumeNames(request.mounts)) {
        if (filling !== undefined) groups.join(name, filling);
        const isChanged = changes.has(name);
        const isRecovered = recovered.includes(name);
        await this.#starts.run(name, async () => {
          const { mirroring, restoredAtMs } = groups.own(name) ?? {};
          // A default never keeps restored data from being used.
          const awaitsDefault = awaitsDefaultMinimum(mirroring) && (isChanged || restoredAtMs === 0);
          const needsMirrors = awaitsDefault || (minimums.get(name)?.minCopies ?? 0) > 1;
          await this.#prepare(name, { filling, isChanged, isRecovered, needsMirrors, signal });
          if (awaitsDefault) await this.#awaitDefaultMinimum(name, signal);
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

  /** Converts a volume of a starting workload if that is due and possible, and waits for a new volume's mirrors. */
  async #prepare(
    name: string,
    { filling, isChanged, isRecovered, needsMirrors, signal }: Pick<MirrorRequest, "filling"> & {
      isChanged: boolean;
      isRecovered: boolean;
      /** Whether the volume's writes will need a mirror. */
      needsMirrors: boolean;
      signal?: AbortSignal;
    },
  ): Promise<void> {
    const { manager, store, log } = this.#context;
    const volume = this.#held.find(name);
    await volume?.conversions.remountUnused().catch(
      onFailure(log).warn("cannot change the journaling mode of a volume, will retry", { volume: name }),
    );
    if (volume === undefined || !await volume.conversions.isDue()) return;
    const isNew = await this.#isNew(name);
    // Whether the volume was just filled with initial data, and is still a plain directory. Such a volume must
    // be converted to a disk image now, even if this workload changes no mirror settings: another workload that
    // shares the volume may already have changed them.
    const isFilled = !hasImage(volume.mount.value) && volume.conversions.problem === undefined &&
      (await store.get(name))?.workload === "";
    // Delay creating mirrors while the volume is being filled with initial data. Mirrors should go to nodes
    // that can run the volume's workloads, and those workloads do not exist yet. Do not delay if writes need a
    // mirror, because the workloads would then have to wait until all data is copied again.
    const defersMirrors = filling !== undefined && !needsMirrors;
    if (defersMirrors) volume.defersMirrorsUntil = filling.signal;
    if (isNew || ((isChanged || isFilled) && manager.usersOf(name).length === 1)) {
      await volume.conversions.convertUnused(filling?.dataBytes).catch((error) => {
        if (!isRecovered && (isNew || isChanged)) throw error;
        log.warn("cannot mirror a volume, will retry", { volume: name, reason: reasonOf(error) });
      });
    }
    // Wait for the mirrors, because even the first write to a new volume must survive the loss of this node.
    if (isNew && !defersMirrors && volume.mount.isOpen) await volume.repairs.complete({ signal });
  }

  /**
   * Waits until a volume's copies and its spare are in sync, except on nodes that are away, and then puts the
   * default minimum in force. Does nothing for a volume that is not converted yet.
   */
  async #awaitDefaultMinimum(name: string, signal?: AbortSignal): Promise<void> {
    const volume = this.#held.find(name);
    if (volume === undefined || !hasImage(volume.mount.value)) return;
    await volume.completeCopies(signal);
    const { mount } = volume;
    const value = await mount.change(raiseDefaultMinimum(mount.primary, this.#context.nodes.awayCount()));
    if (minCopiesOf(value) === 1 && hasDefaultMinimum(value.mirroring) && !lacksSpare(value.mirroring)) {
      throw refusal(name, { action: "mirror", reason: "too few of its copies are in sync; try again" });
    }
  }

  /**
   * Changes the mirror settings of a volume. The number of copies, the minimum number of copies and snapshot
   * support apply to all volumes that fail over with it. The size applies only to the volume itself. A value
   * that is zero or absent stays unchanged; but see {@linkcode copiesAfterSet}.
   *
   * Resolves with the names of the affected volumes once any new copies are in sync. If the change is not
   * possible, throws `precondition` and changes nothing.
   */
  async set(
    name: string,
    { options, sizeBytes, signal }: { options: VolumeOptions; sizeBytes: number; signal: AbortSignal },
  ): Promise<string[]> {
    const { groups, directories, files, manager } = this.#context;
    const { copies: givenCopies, minCopies: givenMin, snapshots: asked } = options;
    // First wait for any conversion of the volume, between a plain directory and a disk image, that an
    // earlier attempt has left running on this node.
    await this.#held.find(name)?.conversions.idle(signal);
    const { register } = await directories.require(name, { signal });
    // An owner who only sets a minimum above 1 has not asked for fewer copies, so the spare becomes an ordinary copy.
    const keepsSpare = givenMin > 1 && hasSpare(register.mirroring);
    const copies = givenCopies || (keepsSpare ? register.mirroring!.wanted : 0);
    const names = groups.around([name]);
    const users = names.flatMap((each) => manager.usersOf(each));
    const requestedMin = Math.max(0, ...users.map(({ record }) => record.request.volumeMinCopies));
    const turnsMirrorsOn = copies > 1 && this.#settingsOf(name).wanted === 1;
    const minCopies = givenMin || (turnsMirrorsOn ? Math.min(requestedMin, copies) : 0);
    const chosen = copiesAfterSet(register.mirroring, { copies, minCopies, requestedMin });
    const { wanted } = chosen;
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
          ...chosen,
          snapshots,
          // A workload's request for a single copy is not recorded while the volume is a plain directory, so
          // record it now. Otherwise, the workload's next start would look like a new request for one copy,
          // and would undo the change that is being made here.
          requested: before.requested || (asksForOne ? 1 : 0),
          ...(each === name && sizeBytes > 0 && { sizeBytes: wholeSize(sizeBytes) }),
        }];
      })),
      { minCopies },
    );
    for (const each of names) this.#checkMinimum(each, { minCopies, wanted });
    const setMinimums = async (some: readonly string[]) => {
      for (const each of minCopies > 0 ? some : []) {
        const recorded = groups.own(each)?.mirroring?.requestedMin || requestedMin;
        await this.#setMinimum(each, { minCopies, requestedMin: recorded, signal });
      }
    };
    // If `min_copies` decreases, set it first, because a volume that is waiting for copies can be mounted
    // only with the lower value. If it increases, set it last, because the new copies must exist by then.
    await setMinimums(names.filter((each) => minCopies < minCopiesOf(groups.own(each))));
    if (minCopies === 0 || copies > 0 || sizeBytes > 0 || asked !== undefined) {
      await this.#apply(changes, async () => {
        for (const each of names) await this.#held.find(each)?.conversions.convert();
      });
      if (copies > 1) {
        await Promise.all(names.map((each) => this.#held.require(each).completeCopies(signal)));
        for (const each of chosen.defaultsFor ? names : []) await this.#awaitDefaultMinimum(each, signal);
      }
    }
    await setMinimums(names);
    return names;
  }

  /**
   * Lowers the `min_copies` of these volumes to what the cluster can provide, and returns warnings.
   * Implements `MirroredVolumes.fitMinCopies`.
   */
  async fitMinCopies(
    volumeGroups: readonly (readonly string[])[],
    { keepsExplicit = false } = {},
  ): Promise<string[]> {
    const { groups, files, nodes, registers, spares, nodeId } = this.#context;
    const warnings: string[] = [];
    const lower = async (known: Register, count: number) => {
      await registers.change(known, lowerMinimum(count));
      warnings.push(loweredWarning(known, count));
    };
    const defaults: SizedVolume[][] = [];
    for (const names of volumeGroups) {
      const group: SizedVolume[] = [];
      for (const known of names.flatMap((name) => groups.own(name) ?? [])) {
        if (minCopiesOf(known) === 1) continue;
        const isDefault = hasDefaultMinimum(known.mirroring);
        if (keepsExplicit && !isDefault) continue;
        const neededBytes = await this.#dataBytes(known.name);
        const others = nodes.candidates(known.name).filter(({ id }) => id !== nodeId);
        const fits = (count: number) =>
          nodes.choose(others, { count, neededBytes }).then(() => true, () => false);
        if (!hasImage(known)) await files.reclaim(neededBytes);
        const isPossible = hasImage(known) || await files.refusal(neededBytes) === undefined;
        let count = isPossible ? minCopiesOf(known) : 1;
        while (!isDefault && !await fits(count - 1)) count--;
        if (count < minCopiesOf(known)) await lower(known, count);
        else if (isDefault) group.push({ value: known, dataBytes: neededBytes });
      }
      defaults.push(group);
    }
    for (const { value } of await spares.withoutRoom(defaults)) await lower(value, 1);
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
    if (volume === undefined && minCopies <= 1) return;
    const failure = (reason: string) => refusal(name, { action: "set min_copies of", reason });
    if (
      volume === undefined || (minCopies > minCopiesOf(volume.mount.value) && !hasImage(volume.mount.value))
    ) {
      throw failure(
        `it is not mirrored yet; run "${commandLine`hypercore volume set ${name} --copies ${minCopies}`}" first`,
      );
    }
    const { mount, repairs } = volume;
    if (minCopies > Math.max(minCopiesOf(mount.value), mirrorsInSync(mount.value).length + 1)) {
      await repairs.complete({ minCopies, signal });
    }
    if (minCopiesOf(await mount.change(setMinCopies(mount.primary, minimum))) !== (minCopies || 1)) {
      throw failure("too few of its copies are in sync; try again");
    }
  }

  /**
   * Stores new mirror settings, and runs `convert`. If that fails, restores the former settings of the
   * volumes that were not converted.
   */
  async #apply(changes: ReadonlyMap<string, MirrorSettings>, convert: () => Promise<void>): Promise<void> {
    const { groups, registers, log } = this.#context;
    const before = Array.from(
      changes.keys(),
      (name) => ({ name, ...settingsOf(groups.own(name)?.mirroring ?? PLAIN) }),
    );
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
      // The minimum has steps of its own.
      for (const { name, minCopies: _min, requestedMin: _requested, limitBytes = 0, ...former } of before) {
        if (hasImage(groups.own(name)) === wantsImage(changes.get(name))) continue;
        await store(name, (known) => amend(known, { ...former, limitBytes }))
          .catch(onFailure(log).warn("cannot undo the settings of a volume", { name }));
      }
      throw error;
    }
  }

  #settingsOf(name: string): MirrorSettings & Partial<Minimum> {
    const mirroring = this.#context.groups.own(name)?.mirroring ?? PLAIN;
    return { ...mirroring, sizeBytes: givenSize(mirroring) };
  }

  /** Returns the mirrored volumes among `names`, as members of the group that a new volume will join. */
  #joined(names: readonly string[] = []): GroupVolume[] {
    return names.filter((name) => this.#settingsOf(name).wanted > 1)
      .map((name) => ({ name, settings: this.#settingsOf(name), isNew: false, sizeBytes: 0 }));
  }

  /** Returns the settings that a volume would get if it were created now. */
  #settingsForNew({ copies, minCopies = 0, joins }: PlannedCopies): MirrorSettings {
    const group = [{ name: "", isNew: true, sizeBytes: 0 }, ...this.#joined(joins)];
    return groupChanges(group, { copies, minCopies, byDefault: this.defaultChoice }).changes.get("") ?? PLAIN;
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
    { mounts, options, filling }: MirrorRequest,
    deadline?: AbortSignal,
  ): Promise<GroupChanges> {
    const { groups, manager, store, signal } = this.#context;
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
    const joined = this.#joined(filling?.joins?.filter((name) => !sizes.has(name)));
    const asked = {
      ...options,
      byDefault: filling ? { copies: 1, minCopies: 0 } : this.defaultChoice,
      isMinimumRequested: [...group, ...joined].flatMap(({ name }) => manager.usersOf(name))
        .some(({ record }) => record.request.volumeMinCopies > 0),
    };
    const changesWith = (snapshots: boolean | undefined) => {
      const all = groupChanges([...group, ...joined], { ...asked, snapshots });
      // The volumes that a seeded volume will join change only when their workloads start.
      for (const { name } of joined) for (const each of [all.changes, all.minimums]) each.delete(name);
      return all;
    };
    let { changes, minimums } = changesWith(options.snapshots);
    const flattened = [...changes.keys()].filter((name) =>
      hasImage(groups.own(name)) && wantsImage(this.#settingsOf(name)) && !wantsImage(changes.get(name))
    );
    // The new settings would convert these volumes from disk images back to plain directories. Keep the disk
    // images if a volume is large, because the workload would have to wait while all its files are copied.
    for (const path of flattened.map((name) => store.dataPath(name))) {
      if (await exists(path) && isSmall(await imageUsage(path) ?? await treeUsage([path], signal))) continue;
      ({ changes, minimums } = changesWith(true));
    }
    for (const [name, { minCopies }] of minimums) {
      this.#checkMinimum(name, { minCopies, wanted: (changes.get(name) ?? this.#settingsOf(name)).wanted });
    }
    const minCopies = Math.max(0, ...minimums.values().map((each) => each.minCopies));
    return { changes: await this.#checked(changes, { minCopies, isStart: true, deadline }), minimums };
  }

  /**
   * Validates the new mirror settings of volumes, and returns them with sizes that are large enough for the
   * existing data. Throws `precondition` if the cluster cannot provide the copies.
   */
  async #checked(
    changes: ReadonlyMap<string, MirrorSettings>,
    { minCopies, isStart = false, deadline }: {
      minCopies: number;
      isStart?: boolean;
      deadline?: AbortSignal;
    },
  ): Promise<Map<string, MirrorSettings>> {
    const checked = new Map<string, MirrorSettings>();
    const group = { ownBytes: 0, mirrorBytes: 0 };
    for (const [name, settings] of changes) {
      const neededBytes = await this.#dataBytes(name, { isForDirectory: !wantsImage(settings), deadline });
      const sized = { ...settings, sizeBytes: await this.#checkedSize(name, { ...settings, isStart }) };
      const isRecovered = isStart && mayHaveLostSettings(this.#context.groups.own(name));
      if (isRecovered && sized.sizeBytes > 0) sized.sizeBytes = recoveredSize(sized.sizeBytes, neededBytes);
      // A recovered volume gets its spare later, if a node has room for it.
      if (isRecovered) sized.wanted = chosenCopiesOf(sized);
      const reason = isRecovered
        ? undefined
        : await this.#blocker(name, { ...sized, minCopies, neededBytes, group });
      const action = settings.wanted === 1 ? "convert" : `keep ${chosenCopiesOf(settings)} copies of`;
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
    { wanted, defaultsFor, snapshots, sizeBytes, minCopies, neededBytes, group }: MirrorSettings & {
      minCopies: number;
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
    const includesSpare = hasSpare({ wanted, defaultsFor });
    return await placementProblem(this.#context, {
      count,
      urgentCount: Math.max(DEFAULT_MIN_COPIES, minCopies) - Math.max(1, having.length),
      includesSpare,
      having,
      neededBytes: group.mirrorBytes,
    });
  }
}

function isSmall({ bytes, inodes }: typeof SMALL_DATA): boolean {
  return bytes <= SMALL_DATA.bytes && inodes <= SMALL_DATA.inodes;
}
