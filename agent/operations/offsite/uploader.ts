import { create } from "@bufbuild/protobuf";
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { JointOrder, JointReport } from "../../../proto/gen/hypercore/v1/joint_pb.ts";
import {
  type SavedVolume,
  SavedVolumeSchema,
  SavedWorkloadSchema,
  type UploadVolumesRequest,
  type UploadVolumesResponse,
} from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { cannot, reasonOf } from "../../../runtime/lib/errors.ts";
import { isDirectory, removeAll } from "../../../runtime/lib/files.ts";
import { KeyedLock } from "../../../runtime/lib/locks.ts";
import { intervalText } from "../../../runtime/lib/text.ts";
import { isAnonymous } from "../../../runtime/volumes/generated_names.ts";
import type { AppStore } from "../../apps/store/app_store.ts";
import { backUpConsistently, type BackupNode } from "../../storage/backups/consistent_backup.ts";
import { type Participant, takePart } from "../../storage/backups/lockstep.ts";
import { type Restic, ResticError, type ResticNode } from "../../storage/backups/restic.ts";
import { volumeNames } from "../../spec/mounts.ts";
import { staysUntilExpiry } from "../../spec/ttl.ts";
import { groupWith } from "../../spec/service_groups.ts";
import type { NodeVolume, WorkloadManager } from "../../workloads/manager.ts";
import { deadlineOf, LateWork } from "./late_work.ts";
import type { OffsiteRecords } from "./offsite_records.ts";
import { isLabel } from "./snapshots.ts";
import { Staging, type StagingOptions } from "./staging.ts";
import { TargetRepository } from "./target_repository.ts";
import { UploadProgress } from "./upload_progress.ts";

export interface UploaderOptions extends ResticNode, StagingOptions, BackupNode {
  manager: BackupNode["manager"] & Pick<WorkloadManager, "list">;
  apps: Pick<AppStore, "adopted">;
  offsiteRecords: Pick<OffsiteRecords, "required" | "requireConfirmed" | "settings" | "listen">;
}

export type UploadRequest = Omit<UploadVolumesRequest, "$typeName">;

/** One node's contribution to an offsite backup. */
export type Upload = Pick<UploadVolumesResponse, "volumes" | "workloads" | "problems" | "lateVolumes">;

/** The state that is shared by all steps of one offsite backup on this node. */
interface Session {
  label: string;
  repository: TargetRepository;
  staging: Staging;
  /** How long the backup waits for one application or volume, in milliseconds; see {@linkcode deadlineOf}. */
  deadlineMs: number;
}

/**
 * Does this node's part of an offsite backup: snapshots the node's volumes into a local staging repository,
 * and copies the snapshots to the target.
 */
export class Uploader implements AsyncDisposable {
  readonly #options: UploaderOptions;
  readonly #lock = new KeyedLock();
  readonly #closing = new AbortController();
  readonly #late = new LateWork();
  readonly #restic: Restic;
  /** The staging repository of the latest backup, which background work may still be using. */
  #staging: Staging | undefined;
  /** The newest snapshot of each volume, by volume name, with the label of the backup that requested it. */
  readonly #staged = new Map<string, { label: string; saved: SavedVolume }>();
  #progress = { label: "", packs: new UploadProgress() };

  constructor(options: UploaderOptions) {
    this.#options = options;
    this.#restic = Staging.createRestic(options);
  }

  /**
   * Removes the temporary files of an earlier run of the agent. From then on, deletes the staging repository
   * and the cache whenever no target is set.
   */
  async start(): Promise<void> {
    const { dir, offsiteRecords, log } = this.#options;
    const warn = (error: unknown) =>
      log.warn("cannot remove files of offsite backups", { reason: reasonOf(error) });
    await TargetRepository.clean(dir).catch(warn);
    const free = () =>
      void this.#lock.run("", async () => {
        if (offsiteRecords.settings() !== undefined) return;
        await this.#late.cancel();
        await Staging.remove(dir);
        await removeAll(`${dir}/cache`);
      }).catch(warn);
    this.#closing.signal.addEventListener("abort", offsiteRecords.listen(free));
    free();
    await this.#lock.idle();
  }

  /**
   * Takes snapshots of an application's volumes, at the same point in time as the other participating nodes.
   */
  stage(orders: AsyncIterable<JointOrder>, signal: AbortSignal): AsyncIterable<JointReport> {
    const work = async ({ order }: JointOrder, { barrier, signal }: Participant) => {
      if (order.case !== "offsite") {
        const reason = "the first message does not describe an offsite backup";
        throw cannot("take part in the backup", "invalid", reason);
      }
      const { label, volumes: names } = order.value;
      let read: Promise<void> | undefined;
      await this.#inSession({ label, signal }, async (session) => {
        await barrier();
        const group = this.#withShared(names, await this.#held());
        const busy = group.find(({ name }) => this.#late.volumes.has(name));
        if (busy !== undefined) {
          throw cannot(`back up volume "${busy.name}"`, "conflict", "its last backup is still running");
        }
        const work = async (late: AbortSignal) => {
          using scope = new AbortScope([signal, late]);
          await this.#snapshot(group, { ...session, barrier, signal: scope.signal });
        };
        await this.#inTime(group, { ...session, work: (late) => read = work(late) });
      });
      // Wait for the reading of the volumes only here, after the next application's backup has been allowed
      // to start. A slow read that misses its deadline then does not hold up that backup.
      await read;
      return {};
    };
    return takePart(orders, { work, signal });
  }

  /**
   * Uploads this node's volumes for an offsite backup. First takes a snapshot of each volume that has none
   * for this backup yet. Then copies the snapshots to the offsite repository, except for volumes that miss
   * the deadline. Throws if the offsite repository reports an error.
   */
  upload({ label, pendingVolumes, acceptsLate }: UploadRequest, signal: AbortSignal): Promise<Upload> {
    const { manager, apps } = this.#options;
    const workloads = manager.list().filter(({ id, spec: { name }, record: { request, outcome } }) =>
      outcome === undefined && isRecoverable(request) && apps.adopted({ id, name }) === undefined
    ).map(({ id, record: { request } }) => create(SavedWorkloadSchema, { id, request }));
    return this.#inSession({ label, signal }, async (opened) => {
      const session = acceptsLate ? opened : { ...opened, deadlineMs: Infinity };
      const held = await this.#held();
      const late = this.#late.volumes;
      for (const [name, { label: stagedFor, saved }] of this.#staged) {
        const isWanted = stagedFor === label || pendingVolumes.includes(name) || late.has(name);
        if (!isWanted || !held.some(({ id }) => id === saved.id)) this.#staged.delete(name);
      }
      const errors = await this.#snapshotRest(held, { ...session, late });
      const staged = Array.from(this.#staged.values(), ({ saved }) => saved);
      await this.#copy(staged.filter(({ name }) => !late.has(name)), { ...session, held, late });
      // After a restic error, discard the local repository in which the backup is staged before its upload.
      // It may be damaged, or may have filled the disk with unreferenced data.
      if (errors.some((error) => error instanceof ResticError)) await this.#discard();
      const lateVolumes = this.#withShared([...late], held).map(({ name }) => name);
      const volumes = staged.filter(({ name }) => !lateVolumes.includes(name));
      return {
        volumes,
        workloads,
        problems: [...this.#lateProblems(late, opened), ...errors.map(reasonOf)],
        lateVolumes,
      };
    });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort(cannot("go on with the backup", "canceled", "the agent is stopping"));
    await this.#lock.idle();
    await this.#late.cancel();
  }

  async #inSession<T>(
    { label, signal }: { label: string; signal: AbortSignal },
    work: (session: Session) => Promise<T>,
  ): Promise<T> {
    if (!isLabel(label)) throw cannot("take part in the backup", "invalid", "its label is malformed");
    const { dir, resticProcesses, offsiteRecords } = this.#options;
    using scope = new AbortScope([signal, this.#closing.signal]);
    return await this.#lock.run("", async () => {
      offsiteRecords.requireConfirmed("take part in the backup");
      const settings = offsiteRecords.required("take part in the backup");
      await using repository = await TargetRepository.open(settings.target, {
        dir,
        resticProcesses,
        signal: scope.signal,
      });
      const staging = await this.#openStaging(repository);
      if (this.#progress.label !== label) this.#progress = { label, packs: new UploadProgress() };
      return await work({ label, repository, staging, deadlineMs: deadlineOf(settings) });
    }, scope);
  }

  /**
   * Returns the local restic repository in which backups are staged before their upload to an offsite target.
   * Reuses the open repository while background work is using it, because opening it again would remove its
   * temporary files and locks.
   */
  async #openStaging(repository: TargetRepository): Promise<Staging> {
    if (!this.#staging?.isFor(repository.target)) {
      await this.#late.cancel();
      this.#staged.clear();
    }
    if (this.#late.isEmpty) {
      this.#staging = await Staging.open(repository, { ...this.#options, restic: this.#restic });
    }
    return this.#staging!;
  }

  /**
   * Deletes the local staging repository of an offsite backup after an error, unless background work is still
   * using it.
   */
  async #discard(): Promise<void> {
    if (!this.#late.isEmpty) return;
    this.#staged.clear();
    await this.#staging!.discard();
  }

  /**
   * Runs `work`, a part of the offsite backup of `volumes`, until the backup's deadline. Returns false if the
   * work has not finished by then, in which case it continues in the background.
   */
  #inTime(
    volumes: readonly { name: string }[],
    { work, deadlineMs, repository: { signal } }: Session & { work(signal: AbortSignal): Promise<void> },
  ): Promise<boolean> {
    const names = volumes.map(({ name }) => name);
    const onLateError = (error: unknown) =>
      this.#options.log.warn("cannot finish an offsite backup that continued in the background", {
        volumes: names,
        reason: reasonOf(error),
      });
    return this.#late.run(work, { volumes: names, deadlineMs, signal, onLateError });
  }

  /**
   * Returns problem messages for the volumes that have missed the backup's deadline. Reports only those that
   * are being read or uploaded, since they hold up the rest. If there are none, reports all late volumes.
   */
  #lateProblems(late: ReadonlySet<string>, { deadlineMs }: Session): string[] {
    const active = late.intersection(
      new Set(this.#options.volumes.operations.list().map(({ volume }) => volume)),
    );
    return Array.from(
      active.size > 0 ? active : late,
      (name) =>
        `the backup of volume "${name}" is taking more than ${
          intervalText(Math.ceil(deadlineMs / 1000))
        }, and continues in the background`,
    );
  }

  /** Returns this node's named volumes that have data. */
  async #held(): Promise<NodeVolume[]> {
    const held: NodeVolume[] = [];
    for (const volume of await this.#options.manager.volumes()) {
      const { name, path } = volume;
      // A volume's directory is created at its first mount, so a volume without one has no data.
      if (!isAnonymous(name) && path !== undefined && await isDirectory(path)) held.push(volume);
    }
    return held;
  }

  /** Returns the volumes with these names, plus the volumes that workloads use together with them. */
  #withShared(names: readonly string[], held: readonly NodeVolume[]): NodeVolume[] {
    const active = this.#options.manager.list().filter(({ record }) => record.outcome === undefined);
    const { volumes } = groupWith(names, active, ({ spec }) => volumeNames(spec.mounts));
    return held.filter(({ name }) => volumes.includes(name));
  }

  /**
   * Takes snapshots of the volumes that have none for this offsite backup yet. Adds the names of the volumes
   * that miss the backup's deadline to `late`. Returns the errors of failed snapshots.
   */
  async #snapshotRest(
    held: readonly NodeVolume[],
    { late, ...session }: Session & { late: Set<string> },
  ): Promise<unknown[]> {
    const errors: unknown[] = [];
    const tried = new Set(this.#staged.keys());
    for (const { name } of held) {
      if (tried.has(name)) continue;
      const group = this.#withShared([name], held);
      for (const volume of group) tried.add(volume.name);
      if (group.some((volume) => late.has(volume.name))) continue;
      const work = (signal: AbortSignal) =>
        this.#snapshot(group, { ...session, barrier: () => Promise.resolve([]), signal });
      try {
        if (!await this.#inTime(group, { ...session, work })) {
          for (const volume of group) late.add(volume.name);
        }
      } catch (error) {
        session.repository.signal.throwIfAborted();
        errors.push(error);
      }
    }
    return errors;
  }

  /** Takes snapshots of several volumes at the same point in time. */
  async #snapshot(
    volumes: readonly NodeVolume[],
    { label, staging, barrier, signal }: Session & Participant,
  ): Promise<void> {
    const { volumeRecords } = this.#options;
    for (const { name } of volumes) this.#staged.delete(name);
    for (const { name } of volumes) await this.#options.volumes.confirm(name, signal);
    const requests = volumes.map((volume) => ({
      ...staging.access,
      files: this.#progress.packs.noting(volume.name, staging.access.files),
      volume,
      previous: staging.newestOf(volume.id),
      tags: [`volume=${volume.name}`, `id=${volume.id}`, `backup=${label}`],
    }));
    const { backups, contexts, atMs } = await backUpConsistently(requests, {
      ...this.#options,
      restic: staging.restic,
      destination: "offsite",
      barrier,
      signal,
    });
    await staging.keep(new Map(volumes.map(({ id }, i) => [id, backups[i]])));
    for (const [i, { id, name, workload, target, usedBy }] of volumes.entries()) {
      const { generation, epoch } = volumeRecords.get(id) ?? {};
      const { snapshot } = backups[i];
      const saved = { id, name, snapshot, atMs: BigInt(atMs), workload, target, generation, epoch };
      this.#staged.set(name, {
        label,
        saved: create(SavedVolumeSchema, {
          ...saved,
          isUsed: usedBy !== undefined,
          context: contexts.get(name),
        }),
      });
    }
  }

  /**
   * Copies the volumes' snapshots to the offsite repository. Adds the names of the volumes that miss the
   * backup's deadline to `late`.
   */
  async #copy(
    volumes: readonly SavedVolume[],
    { held, late, ...session }: Session & { held: readonly NodeVolume[]; late: Set<string> },
  ): Promise<void> {
    const { staging, repository: { signal } } = session;
    try {
      for (let rest = volumes; rest.length > 0;) {
        const deadlineMs = this.#late.isFull ? Infinity : session.deadlineMs;
        const slow = await this.#copyUntilSlow(rest, { ...session, deadlineMs, signal });
        if (slow === undefined) break;
        rest = rest.filter((volume) => volume !== slow);
        const work = async (signal: AbortSignal) =>
          void await this.#copyUntilSlow([slow], { ...session, deadlineMs: Infinity, signal });
        if (!await this.#inTime([slow], { ...session, deadlineMs: 0, work })) late.add(slow.name);
      }
    } catch (error) {
      // Delete the local repository in which snapshots wait for their upload. Do so even if the offsite
      // target is merely full, because each further attempt would leave more snapshots on the local disk.
      if (!signal.aborted) await this.#discard();
      throw error;
    }
    if (!this.#late.isEmpty) return;
    await staging.prune(new Set(held.map(({ id }) => id)), signal).catch(async (error) => {
      signal.throwIfAborted();
      this.#options.log.warn("cannot prune the snapshots of offsite backups", { reason: reasonOf(error) });
      await this.#discard();
    });
  }

  /**
   * Copies the volumes' snapshots to the offsite repository. Uses a single restic process, because each
   * process must first load that repository's index. Stops at a volume that misses the upload deadline, and
   * returns that volume. A later call skips the snapshots that were already copied.
   */
  async #copyUntilSlow(
    volumes: readonly SavedVolume[],
    { repository: { target }, staging, deadlineMs, signal }: Session & { signal: AbortSignal },
  ): Promise<SavedVolume | undefined> {
    const { dir, resticProcesses } = this.#options;
    const missed = new AbortController();
    using scope = new AbortScope([signal, missed.signal]);
    await using repository = await TargetRepository.open(target, {
      dir,
      resticProcesses,
      signal: scope.signal,
    });
    using progress = this.#progress.packs.follow(volumes, this.#options.volumes.operations);
    let current: SavedVolume | undefined;
    let deadline: AbortScope | undefined;
    try {
      await repository.copyFrom(staging.path, volumes.map(({ snapshot }) => snapshot), {
        onPacks(packs) {
          progress.onPacks(packs);
          const volume = volumes.find(({ snapshot }) => snapshot.startsWith(packs.snapshot));
          if (volume === current || missed.signal.aborted) return;
          current = volume;
          deadline?.[Symbol.dispose]();
          deadline = new AbortScope([], { timeoutMs: deadlineMs });
          deadline.signal.addEventListener("abort", () => missed.abort());
        },
      });
    } catch (error) {
      if (!missed.signal.aborted || signal.aborted || current === undefined) throw error;
      return current;
    } finally {
      deadline?.[Symbol.dispose]();
    }
  }
}

/**
 * Returns whether a workload is saved in offsite backups, so that a recovery starts it. Replicas and jobs are
 * excluded because they are restored from their records. Workloads with the restart policy "no" are excluded
 * because they may have already done their work, and those that stay until they expire because their files
 * are not saved.
 */
export function isRecoverable(request: VmSpawnRequest): boolean {
  const { replica, job, restart } = request;
  return replica === undefined && job === undefined && restart !== "no" && !staysUntilExpiry(request);
}
