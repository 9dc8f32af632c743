import { createHash } from "node:crypto";
import { create } from "@bufbuild/protobuf";
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { JointOrder, JointReport } from "../../../proto/gen/hypercore/v1/joint_pb.ts";
import {
  type SavedVolume,
  SavedVolumeSchema,
  SavedWorkloadSchema,
  type UploadVolumesResponse,
} from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { isDirectory, removeAll, writeAtomically } from "../../../runtime/lib/files.ts";
import { KeyedLock } from "../../../runtime/lib/locks.ts";
import { isAnonymous } from "../../../runtime/volumes/generated_names.ts";
import type { AppStore } from "../../scheduling/apps/app_store.ts";
import type { VolumeSource } from "../../storage/backups/backup_pass.ts";
import {
  backUpConsistently,
  type BackupNode,
  type VolumeBackup,
} from "../../storage/backups/consistent_backup.ts";
import { type Participant, takePart } from "../../storage/backups/joint_run.ts";
import { isHash } from "../../storage/backups/repository.ts";
import { RepositoryStore } from "../../storage/backups/repository_store.ts";
import { Restic, type ResticNode } from "../../storage/backups/restic.ts";
import { volumeNames } from "../../spec/mounts.ts";
import { groupWith } from "../../spec/service_groups.ts";
import type { NodeVolume, WorkloadManager } from "../../workloads/manager.ts";
import type { OffsiteRecords } from "./offsite_records.ts";
import { isLabel } from "./snapshots.ts";
import { TargetRepository } from "./target_repository.ts";
import { UploadProgress } from "./upload_progress.ts";

/** File in the repository with each volume's newest backup, as `[volume id, snapshot, mount]`. It also shows that the repository is complete. */
const NEWEST_FILE = "newest.json";

export interface UploaderOptions extends ResticNode, StagingOptions, BackupNode {
  manager: BackupNode["manager"] & Pick<WorkloadManager, "list">;
  apps: Pick<AppStore, "adopted">;
  offsiteRecords: Pick<OffsiteRecords, "required" | "requireConfirmed" | "settings" | "listen">;
}

/** What a node has contributed to a backup. */
export type Upload = Pick<UploadVolumesResponse, "volumes" | "workloads" | "problems">;

/** What the steps of a backup share. */
interface Session {
  label: string;
  repository: TargetRepository;
  staging: Staging;
}

/** Does this node's part of an offsite backup: takes snapshots of its volumes on its own disk, and copies them to the target. */
export class Uploader implements AsyncDisposable {
  readonly #options: UploaderOptions;
  readonly #lock = new KeyedLock();
  readonly #closing = new AbortController();
  /** The volumes that have a snapshot for the backup with this label, by name. */
  #staged = { label: "", volumes: new Map<string, SavedVolume>(), progress: new UploadProgress() };

  constructor(options: UploaderOptions) {
    this.#options = options;
  }

  /** Removes the temporary files of an earlier run of the agent. From now on, frees the disk whenever there is no target. */
  async start(): Promise<void> {
    const { dir, offsiteRecords, log } = this.#options;
    const warn = (error: unknown) =>
      log.warn("cannot remove files of offsite backups", { reason: reasonOf(error) });
    await TargetRepository.clean(dir).catch(warn);
    const free = () =>
      void this.#lock.run("", async () => {
        if (offsiteRecords.settings() !== undefined) return;
        await Staging.remove(dir);
        await removeAll(`${dir}/cache`);
      }).catch(warn);
    this.#closing.signal.addEventListener("abort", offsiteRecords.listen(free));
    free();
    await this.#lock.idle();
  }

  /** Takes snapshots of an application's volumes, at one moment with the other participants of a run. */
  stage(orders: AsyncIterable<JointOrder>, signal: AbortSignal): AsyncIterable<JointReport> {
    const work = async ({ order }: JointOrder, { barrier, signal }: Participant) => {
      if (order.case !== "offsite") {
        throw new RuntimeError(
          "invalid",
          "Cannot take part in the backup: the first message does not describe an offsite backup",
        );
      }
      const { label, volumes: names } = order.value;
      await this.#inSession({ label, signal }, async (session) => {
        await barrier();
        await this.#snapshot(this.#withShared(names, await this.#held()), { ...session, barrier });
      });
      return {};
    };
    return takePart(orders, { work, signal });
  }

  /** Takes snapshots of the volumes that have none for this backup yet, and copies all to the target. Throws its errors. */
  upload(label: string, signal: AbortSignal): Promise<Upload> {
    const { manager, apps } = this.#options;
    const workloads = manager.list().filter(({ id, spec: { name }, record: { request, outcome } }) =>
      outcome === undefined && isRecoverable(request) && apps.adopted({ id, name }) === undefined
    ).map(({ id, record: { request } }) => create(SavedWorkloadSchema, { id, request }));
    return this.#inSession({ label, signal }, async (session) => {
      const held = await this.#held();
      const problems: string[] = [];
      const tried = new Set(this.#staged.volumes.keys());
      for (const { name } of held) {
        if (tried.has(name)) continue;
        const group = this.#withShared([name], held);
        for (const volume of group) tried.add(volume.name);
        await this.#snapshot(group, { ...session, barrier: () => Promise.resolve([]) }).catch((error) => {
          session.repository.signal.throwIfAborted();
          problems.push(reasonOf(error));
        });
      }
      const volumes = [...this.#staged.volumes.values()];
      await this.#copy(volumes, { ...session, held });
      // The repository may be damaged, or have filled the disk with data that no snapshot has.
      if (problems.some((problem) => problem.startsWith('Cannot run "restic'))) {
        await session.staging.discard();
      }
      return { volumes, workloads, problems };
    });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort(new RuntimeError("canceled", "Cannot go on with the backup: the agent is stopping"));
    await this.#lock.idle();
  }

  async #inSession<T>(
    { label, signal }: { label: string; signal: AbortSignal },
    work: (session: Session) => Promise<T>,
  ): Promise<T> {
    if (!isLabel(label)) {
      throw new RuntimeError("invalid", "Cannot take part in the backup: its label is malformed");
    }
    const { dir, containerdNamespace, diskReserve, offsiteRecords } = this.#options;
    using scope = new AbortScope([signal, this.#closing.signal]);
    return await this.#lock.run("", async () => {
      offsiteRecords.requireConfirmed("take part in the backup");
      const { target } = offsiteRecords.required("take part in the backup");
      await using repository = await TargetRepository.open(target, {
        dir,
        containerdNamespace,
        signal: scope.signal,
      });
      const staging = await Staging.open(repository, { dir, diskReserve });
      if (this.#staged.label !== label) {
        this.#staged = { label, volumes: new Map(), progress: new UploadProgress() };
      }
      return await work({ label, repository, staging });
    }, scope);
  }

  /** Returns this node's named volumes that have data. */
  async #held(): Promise<NodeVolume[]> {
    const held: NodeVolume[] = [];
    for (const volume of await this.#options.manager.volumes()) {
      const { name, path } = volume;
      // The directory exists from the first mount on.
      if (!isAnonymous(name) && path !== undefined && await isDirectory(path)) held.push(volume);
    }
    return held;
  }

  /** Returns the volumes with these names, and those that workloads use together with them. */
  #withShared(names: readonly string[], held: readonly NodeVolume[]): NodeVolume[] {
    const active = this.#options.manager.list().filter(({ record }) => record.outcome === undefined);
    const { volumes } = groupWith(names, active, ({ spec }) => volumeNames(spec.mounts));
    return held.filter(({ name }) => volumes.includes(name));
  }

  /** Takes snapshots of volumes at one moment. */
  async #snapshot(
    volumes: readonly NodeVolume[],
    { label, staging, repository: { signal }, barrier }: Session & Pick<Participant, "barrier">,
  ): Promise<void> {
    const { volumeRecords } = this.#options;
    for (const { name } of volumes) await this.#options.volumes.confirm(name, signal);
    const requests = volumes.map((volume) => ({
      ...staging.access,
      files: this.#staged.progress.noting(volume.name, staging.access.files),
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
      this.#staged.volumes.set(
        name,
        create(SavedVolumeSchema, { ...saved, isUsed: usedBy !== undefined, context: contexts.get(name) }),
      );
    }
  }

  async #copy(
    volumes: readonly SavedVolume[],
    { repository, staging, held }: Session & { held: readonly NodeVolume[] },
  ): Promise<void> {
    const { signal } = repository;
    try {
      using progress = this.#staged.progress.follow(volumes, this.#options.volumes.operations);
      await repository.copyFrom(staging.path, volumes.map(({ snapshot }) => snapshot), progress);
    } catch (error) {
      // Also for a full target: each further attempt would leave more snapshots here.
      if (!signal.aborted) await staging.discard();
      throw error;
    }
    await staging.prune(new Set(held.map(({ id }) => id)), signal).catch(async (error) => {
      signal.throwIfAborted();
      this.#options.log.warn("cannot prune the snapshots of offsite backups", { reason: reasonOf(error) });
      await staging.discard();
    });
  }
}

/** Reports whether a recovery starts a workload by itself: replicas and jobs come from their records, and others may have done their work. */
export function isRecoverable({ replica, job, restart }: VmSpawnRequest): boolean {
  return replica === undefined && job === undefined && restart !== "no";
}

interface StagingOptions {
  /** This node's directory for offsite backups. */
  dir: string;
  /** Fraction of the disk that must stay free. */
  diskReserve: number;
}

/**
 * The repository on this node's own disk in which its volumes are backed up before they are copied to the target, so that no workload
 * is paused for a slow or silent target. It keeps only the newest snapshot of each volume, and can be deleted at any time.
 */
class Staging {
  readonly restic: Restic;
  readonly path: string;
  /** Options with which {@linkcode restic} uses the repository. */
  readonly access: Pick<VolumeSource, "repository" | "files" | "password">;
  readonly #dir: string;
  readonly #store: RepositoryStore;
  #newest = new Map<string, VolumeBackup>();

  private constructor(
    { target: { url, recoveryKey }, containerdNamespace }: TargetRepository,
    { dir, diskReserve }: StagingOptions,
  ) {
    const repository = `offsite@${
      createHash("sha256").update(`${url}\n${recoveryKey}`).digest("hex").slice(0, 16)
    }`;
    this.#dir = dir;
    this.#store = new RepositoryStore(`${dir}/staging`, { reserve: diskReserve });
    this.restic = new Restic(`${dir}/staging/cache`, { containerdNamespace });
    this.path = `${this.#store.dir}/${repository}`;
    this.access = { repository, files: this.#store.files(repository), password: recoveryKey };
  }

  /** Opens the repository for a target. Creates it if necessary, in place of that for another target. */
  static async open(target: TargetRepository, options: StagingOptions): Promise<Staging> {
    const staging = new Staging(target, options);
    const newest = await readNewest(`${staging.path}/${NEWEST_FILE}`);
    if (newest === undefined) {
      await Staging.remove(options.dir);
      await target.createSource(staging.path);
      await staging.keep(new Map());
      return staging;
    }
    staging.#newest = newest;
    await staging.#store.clean();
    if ((await Array.fromAsync(staging.access.files.list("locks"))).length > 0) {
      await staging.restic.run(["unlock"], { ...staging.access, signal: target.signal });
    }
    return staging;
  }

  /** Deletes the repository of a node, if there is one. */
  static async remove(dir: string): Promise<void> {
    await removeAll(`${dir}/staging`);
  }

  /** Returns a volume's newest backup; undefined if it has none. */
  newestOf(volumeId: string): VolumeBackup | undefined {
    return this.#newest.get(volumeId);
  }

  /** Records the newest snapshots of these volumes, by volume id. */
  async keep(snapshots: ReadonlyMap<string, VolumeBackup>): Promise<void> {
    this.#newest = new Map([...this.#newest, ...snapshots]);
    const rows = Array.from(this.#newest, ([id, { snapshot, mount }]) => [id, snapshot, mount]);
    await writeAtomically(`${this.path}/${NEWEST_FILE}`, JSON.stringify(rows));
  }

  /** Deletes all but the newest snapshots of these volumes, with their data. */
  async prune(volumeIds: ReadonlySet<string>, signal: AbortSignal): Promise<void> {
    const { files } = this.access;
    this.#newest = new Map([...this.#newest].filter(([id]) => volumeIds.has(id)));
    await this.keep(new Map());
    const kept = new Set(this.#newest.values().map(({ snapshot }) => snapshot));
    const old = (await Array.fromAsync(files.list("snapshots"))).filter(({ name }) => !kept.has(name));
    for (const file of old) await files.remove(file);
    if (old.length > 0) await this.restic.run(["prune"], { ...this.access, signal });
  }

  /** Deletes the repository after an error that may come from damage to it. The next backup reads all files again. */
  async discard(): Promise<void> {
    await removeAll(`${this.path}/${NEWEST_FILE}`);
    await Staging.remove(this.#dir);
  }
}

/** Returns undefined if the file is missing or damaged. */
async function readNewest(path: string): Promise<Map<string, VolumeBackup> | undefined> {
  try {
    const rows: string[][] = JSON.parse(await Deno.readTextFile(path));
    if (!rows.every(([, snapshot]) => isHash(snapshot))) return undefined;
    return new Map(rows.map(([id, snapshot, mount = ""]) => [id, { snapshot, mount }]));
  } catch {
    return undefined;
  }
}
