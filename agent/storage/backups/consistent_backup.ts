import { dirname } from "node:path";
import type { BackupContext } from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import { AbortScope, allDone, sleep, untilAborted } from "../../../runtime/lib/async.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { bootId } from "../../../runtime/mirror/daemon.ts";
import { ChangeWatch } from "../../../runtime/volumes/change_watch.ts";
import { adviseSnapshots } from "../../spec/advice.ts";
import type { NodeVolume, WorkloadManager } from "../../workloads/manager.ts";
import type { PauseWork, ResumeEarly } from "../../workloads/pause.ts";
import { unflushedWarning, type VolumeSnapshots } from "../volumes/mirrored_volumes.ts";
import type { NodeVolumes } from "../volumes/node_volumes.ts";
import type { VolumeRecords } from "../volumes/volume_records.ts";
import { backUpFiles, type VolumeSource } from "./backup_pass.ts";
import { backUpDirectories, type Destination, PauseTooLong } from "./directory_backup.ts";
import type { Participant, Report } from "./lockstep.ts";
import { MAX_PAUSED_WAIT_MS, MAX_SNAPSHOT_ATTEMPTS } from "./limits.ts";
import { remedyOverrun } from "./overruns.ts";
import type { Restic } from "./restic.ts";

/**
 * Minimum duration of the pause for a snapshot, in milliseconds: two ticks of the slowest kernel clock. This
 * gives every write after the pause a different timestamp than any write before it, so that the next backup
 * detects the change.
 */
const MIN_PAUSE_MS = 20;

/** The components of a node that a backup of its volumes needs. */
export interface BackupNode {
  manager: Pick<WorkloadManager, "volumes" | "usersOf" | "whilePaused">;
  volumes: Pick<NodeVolumes, "confirm" | "copies" | "operations">;
  volumeRecords: Pick<VolumeRecords, "get">;
  /**
   * Returns the current metadata (node, applications and images) to store with backups of these local
   * volumes, by volume name.
   */
  contextsOf: (names: readonly string[]) => ReadonlyMap<string, BackupContext>;
  /** Returns the current time, in milliseconds since the epoch. */
  nowMs: () => number;
  log: Log;
}

/** A backup of one volume. */
export interface VolumeBackup {
  /** Id of restic's snapshot. */
  snapshot: string;
  /**
   * Identifies the particular mount of the volume's file system from which the backup read the files. Empty
   * if unknown.
   */
  mount: string;
}

/** A volume that has data on this node, and the repository for its backup. */
export interface BackupRequest
  extends Pick<VolumeSource, "repository" | "files" | "password" | "nodeId" | "tags"> {
  volume: NodeVolume;
  /** The volume's newest earlier backup in the repository that receives this backup. */
  previous?: VolumeBackup;
}

export interface ConsistentBackupOptions extends BackupNode, Participant {
  restic: Pick<Restic, "run" | "forgetSnapshots" | "processes">;
  destination: Destination;
  /**
   * Whether it is certain that no other node takes part in the backup. If so, an unused volume that is a
   * plain directory is read only once, without a preliminary backup.
   */
  isAlone?: boolean;
  /** The earliest time that the restore point may have, in milliseconds since the epoch. */
  earliestMs?: number;
}

/** Backups of several volumes as of one instant. */
export interface ConsistentBackup {
  /**
   * `atMs` is the restore point's time, on which the participating nodes have agreed. `clockMs` is the time
   * by this node's clock. Both are in milliseconds since the epoch.
   */
  atMs: number;
  clockMs: number;
  /** The backup of each volume, in the order of the requests. */
  backups: VolumeBackup[];
  /**
   * The metadata to store with each volume's backup, by volume name. It is captured while the workloads are
   * paused, because the application can be updated later, while the data is being read.
   */
  contexts: ReadonlyMap<string, BackupContext>;
  /** Warnings about data that the backups may lack. */
  warnings: string[];
}

/**
 * Backs up volumes of this node as of the same instant as the volumes of the other participating nodes. The
 * workloads' pauses on all nodes overlap, so the result is crash-consistent, as after a simultaneous power
 * cut.
 *
 * A disk image gets a snapshot during the pause, which is read afterwards. The changes of a plain directory
 * must be read during the pause, for which only that directory's users stay paused.
 *
 * Returns once all participants have read their volumes. Throws if a snapshot has broken, or if a volume's
 * copy is no longer the current one.
 */
export async function backUpConsistently(
  requests: readonly BackupRequest[],
  options: ConsistentBackupOptions,
): Promise<ConsistentBackup> {
  const { volumes, volumes: { operations }, volumeRecords, signal } = options;
  const mounts = requests.map(({ volume }) => mountOf(volume, volumeRecords));
  const images: VolumeSource[] = [];
  const folders: VolumeSource[] = [];
  for (const [i, { volume: { name, path }, previous, ...repository }] of requests.entries()) {
    // Give restic the previous snapshot, so that it skips files with unchanged timestamps. Do so only if the
    // volume has not been remounted since, because a crash can keep a synced write but lose its timestamp,
    // and restic would miss that change.
    const parent = previous?.mount === mounts[i] ? previous.snapshot : undefined;
    const kind = await volumes.copies.mirrors?.hasSnapshots(name) ? images : folders;
    kind.push({ ...repository, volume: name, dir: dirname(path!), parent, operations });
  }
  const { written, ...made } = await new Capture({ images, folders }, options).run().catch(async (error) => {
    if (!(error instanceof PauseTooLong)) throw error;
    throw await remedyOverrun(error, { mirrors: volumes.copies.mirrors, signal });
  });
  // Wait for the other nodes in this backup, which can take hours longer or fail.
  await untilAborted(options.barrier(), signal);
  for (const [i, { volume }] of requests.entries()) {
    // Verify that this node still has the volume's current data. A backup of outdated data would otherwise
    // count as the newest backup. For example, a concurrent in-place restore may have replaced the data of
    // some of the volumes.
    await volumes.confirm(volume.name, signal);
    if (mountOf(volume, volumeRecords) === mounts[i]) continue;
    throw cannot(`back up volume "${volume.name}"`, "precondition", "its data was replaced meanwhile");
  }
  const backups = requests.map(({ volume }, i) => ({
    snapshot: written.get(volume.name)!,
    mount: mounts[i],
  }));
  return { ...made, backups };
}

/**
 * Reads this node's volumes for one backup that may span several nodes. The nodes wait for each other between
 * the steps of the backup. Each node takes part in every wait, whether its volumes are disk images or
 * directories.
 */
class Capture {
  readonly #images: readonly VolumeSource[];
  readonly #directories: readonly VolumeSource[];
  readonly #options: ConsistentBackupOptions;
  /** The snapshots of the volumes that are disk images. Absent if there are no such volumes. */
  #snapshots: VolumeSnapshots | undefined;
  /**
   * Names of the volumes (plain directories, not disk images) that a program on the host wrote to while the
   * workloads were paused for the backup.
   */
  #disturbed = Promise.resolve<string[]>([]);
  #contexts: ConsistentBackup["contexts"] = new Map();
  #clockMs = 0;
  #atMs = 0;

  constructor(
    { images, folders }: Record<"images" | "folders", readonly VolumeSource[]>,
    options: ConsistentBackupOptions,
  ) {
    this.#images = images;
    this.#directories = folders;
    this.#options = options;
  }

  /**
   * Backs up the volumes. In the result, `written` maps each volume's name to the id of its restic snapshot.
   */
  async run(): Promise<Omit<ConsistentBackup, "backups"> & { written: Map<string, string> }> {
    const { restic, destination, isAlone, nowMs, signal } = this.#options;
    const images = this.#images;
    const directories = this.#directories;
    await using stack = new AsyncDisposableStack();
    stack.defer(() => this.#snapshots?.[Symbol.asyncDispose]());
    const onDrafted = () => this.#barrier().then(() => this.#prepareSnapshots());
    const isUsed = (await this.#usersOf([...images, ...directories])).size > 0 ||
      (await this.#managedDirectories()).length > 0;
    const written = new Map<string, string>();
    if (isAlone && !isUsed && images.length === 0) {
      await this.#agreeOnTime();
      for (const directory of directories) {
        written.set(directory.volume, await backUpFiles(directory, { restic, signal }));
      }
      await this.#requireOnly([], directories);
    } else {
      const whilePaused = (readDirectories: PauseWork) => this.#pauseUntilFlushed(readDirectories);
      const ids = await backUpDirectories(directories, {
        restic,
        destination,
        isUsed,
        onDrafted,
        whilePaused,
        nowMs,
        signal,
      });
      directories.forEach(({ volume }, i) => written.set(volume, ids[i]));
      for (const image of images) written.set(image.volume, await this.#readSnapshot(image));
    }
    const warnings = [
      ...this.#snapshots?.unflushed.map(unflushedWarning) ?? [],
      ...(await this.#disturbed).map(disturbedWarning),
    ];
    return { atMs: this.#atMs, clockMs: this.#clockMs, contexts: this.#contexts, written, warnings };
  }

  /** Prepares snapshots of the disk images, discarding those of an earlier attempt. */
  async #prepareSnapshots(): Promise<void> {
    const { volumes, signal } = this.#options;
    const names = this.#images.map(({ volume }) => volume);
    await this.#snapshots?.[Symbol.asyncDispose]();
    if (names.length > 0) this.#snapshots = await volumes.copies.mirrors!.prepareSnapshots(names, signal);
  }

  async #pauseUntilFlushed(readDirectories: PauseWork): Promise<void> {
    for (let attempt = 1;; attempt++) {
      // Agree with the other nodes in this backup on whether to pause the workloads a second time if this
      // attempt fails. The call returns only when all nodes are ready, so that the pause, which has a time
      // limit, is not spent waiting for them.
      const mayRetry = await this.#anyRetries(this.#images.length > 0 && attempt < MAX_SNAPSHOT_ATTEMPTS);
      if (await this.#pause(readDirectories, { mayRetry })) return;
      await this.#prepareSnapshots();
    }
  }

  /**
   * Pauses the workloads and captures the state of the volumes.
   *
   * Returns false if the pause must be repeated, because `mayRetry` is set and a participating node could not
   * flush a disk image. Volumes that are plain directories have then not been read.
   */
  async #pause(readDirectories: PauseWork, { mayRetry }: { mayRetry: boolean }): Promise<boolean> {
    const { manager, signal } = this.#options;
    const users = [...(await this.#usersOf([...this.#images, ...this.#directories])).keys()];
    let counts = true;
    const paused = async (limit: AbortSignal, resume?: ResumeEarly) => {
      using pause = new AbortScope([limit, signal, this.#snapshots?.broken]);
      const allPaused = this.#agreeOnTime();
      allPaused.catch(() => {}); // avoids an unhandled rejection; the promise is awaited below
      await this.#takeSnapshots(users, { allPaused, resume, signal: pause.signal });
      if (mayRetry) {
        await inTime(allPaused, pause.signal);
        // Limit the wait for the other nodes only if workloads are still paused. That is the case only if
        // some volumes are plain directories. Workloads that use disk images were already resumed after their
        // snapshots.
        const wait = this.#directories.length > 0 ? inTime : untilAborted;
        counts = !await wait(this.#anyRetries(Boolean(this.#snapshots?.unflushed.length)), pause.signal);
        if (!counts) return;
      }
      await this.#watching(() => readDirectories(pause.signal));
      await inTime(allPaused, pause.signal);
      await this.#requireOnly(users, this.#directories);
    };
    // Waits until every node in this backup is ready to pause its workloads. Otherwise, a health check or a
    // restart on one node could keep the workloads on another node paused for longer.
    const allIdle = (limit: AbortSignal) => untilAborted(this.#barrier(), limit);
    if (users.length > 0) await manager.whilePaused(users, paused, allIdle);
    else await allIdle(signal).then(() => paused(signal));
    return counts;
  }

  /**
   * Runs `read`, and records which managed directories change meanwhile. Pausing workloads does not stop
   * programs on the host from writing to a managed directory.
   */
  async #watching(read: () => Promise<unknown>): Promise<void> {
    using stack = new DisposableStack();
    const watched = (await this.#managedDirectories()).map(({ volume, dir }) => ({
      volume,
      watch: stack.use(new ChangeWatch(`${dir}/data`)),
    }));
    await read();
    // Stop watching for file changes now, but look for this volume's files among the recorded changes in the
    // background. The changes cover the whole disk, and searching them first would keep the workloads paused
    // for too long.
    const held = stack.move();
    this.#disturbed = Promise.all(watched.map(async ({ volume, watch }) => {
      const changes = await watch.end().catch(() => undefined); // Ignore a failure to list the changed files, for example on a disk that cannot be watched.
      return changes !== undefined && changes.files.size + changes.replaced.size > 0 ? [volume] : [];
    })).then((names) => names.flat()).finally(() => held.dispose());
  }

  async #managedDirectories(): Promise<VolumeSource[]> {
    const paths = await Promise.all(
      this.#directories.map(({ volume }) => this.#options.volumes.copies.managedDirectories?.pathsOf(volume)),
    );
    return this.#directories.filter((_, at) => paths[at]?.length);
  }

  /**
   * Takes snapshots of the volumes that are disk images, then resumes the paused workloads (`users`).
   * Workloads that also use a plain directory volume stay paused, because that directory still has to be
   * read.
   */
  async #takeSnapshots(
    users: readonly string[],
    { allPaused, resume, signal }: { allPaused: Promise<void>; resume?: ResumeEarly; signal: AbortSignal },
  ): Promise<void> {
    const snapshots = this.#snapshots;
    if (snapshots === undefined) return;
    await allDone([snapshots.take(signal), sleep(MIN_PAUSE_MS, signal)]);
    await inTime(allPaused, signal);
    await this.#requireOnly(users, this.#images);
    const staying = await this.#usersOf(this.#directories);
    await resume?.(users.filter((id) => !staying.has(id)));
  }

  async #readSnapshot(image: VolumeSource): Promise<string> {
    const { restic } = this.#options;
    const snapshots = this.#snapshots!;
    using scope = new AbortScope([this.#options.signal, snapshots.broken]);
    const dir = await snapshots.open(image.volume);
    // Verify the snapshot afterwards. restic can read a broken snapshot without an error, and when it does
    // fail, its error does not name the cause.
    return await backUpFiles({ ...image, dir }, { restic, signal: scope.signal }).finally(() =>
      snapshots.verify()
    );
  }

  /**
   * Proposes the current time for the restore point, and waits for the other nodes' proposals. The latest one
   * wins.
   */
  async #agreeOnTime(): Promise<void> {
    const { nowMs, contextsOf, earliestMs = 0 } = this.#options;
    this.#contexts = contextsOf([...this.#images, ...this.#directories].map(({ volume }) => volume));
    this.#clockMs = nowMs();
    const ownMs = Math.max(this.#clockMs, earliestMs);
    const reports = await this.#barrier({ atMs: BigInt(ownMs) });
    this.#atMs = Math.max(ownMs, ...reports.map(({ atMs }) => Number(atMs)));
  }

  /**
   * Waits for the other nodes in the backup, and returns whether any node, including this one, wants to retry
   * it.
   */
  async #anyRetries(retries: boolean): Promise<boolean> {
    return (await this.#barrier({ retries })).some((report) => report.retries) || retries;
  }

  #barrier(report?: Report) {
    return untilAborted(this.#options.barrier(report), this.#options.signal);
  }

  /** Maps the id of each workload that uses these volumes to the name of one of them. */
  async #usersOf(sources: readonly VolumeSource[]): Promise<Map<string, string>> {
    const { manager } = this.#options;
    const all = sources.length > 0 ? await manager.volumes() : [];
    return new Map(sources.flatMap(({ volume }) => {
      const owner = all.find(({ name }) => name === volume)?.usedBy;
      const ids = [...manager.usersOf(volume).map(({ id }) => id), owner ?? []].flat();
      return ids.map((id) => [id, volume] as const);
    }));
  }

  /**
   * Throws `precondition` if one of the volumes is used by a workload that is not paused, because the backup
   * could then be inconsistent.
   */
  async #requireOnly(paused: readonly string[], sources: readonly VolumeSource[]): Promise<void> {
    for (const [id, name] of await this.#usersOf(sources)) {
      if (paused.includes(id)) continue;
      const reason = "a workload has started using it during the backup";
      throw cannot(`back up volume "${name}"`, "precondition", reason);
    }
  }
}

function disturbedWarning(name: string): string {
  return `a program on the node wrote to volume "${name}" during the backup, so the backup may have only part of those writes; repeat the backup, or ${
    adviseSnapshots(name)
  }`;
}

/** Returns an id that changes whenever a volume's data is replaced or its file system is remounted. */
function mountOf({ id }: NodeVolume, records: BackupNode["volumeRecords"]): string {
  const register = records.get(id);
  return [bootId(), register?.copyId, register?.mirroring?.lineage?.mountId].join("/");
}

/**
 * Waits for the other nodes in a backup to pause their workloads. Throws `timeout` after {@linkcode
 * MAX_PAUSED_WAIT_MS}.
 */
async function inTime<T>(allPaused: Promise<T>, pause: AbortSignal): Promise<T> {
  using scope = new AbortScope([pause], { timeoutMs: MAX_PAUSED_WAIT_MS, ignoresStalls: true });
  return await untilAborted(allPaused, scope.signal).catch((cause) => {
    if (!scope.signal.aborted || pause.aborted) throw cause;
    const reason = "another node has not paused its workloads in time";
    throw cannot("back up the volumes consistently", "timeout", reason, { cause });
  });
}
