import { dirname } from "node:path";
import type { BackupContext } from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import { AbortScope, allDone, sleep, untilAborted } from "../../../runtime/lib/async.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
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
import { backUpDirectories, type Destination } from "./directory_backup.ts";
import type { Participant, Report } from "./lockstep.ts";
import { MAX_PAUSED_WAIT_MS, MAX_SNAPSHOT_ATTEMPTS } from "./limits.ts";
import type { Restic } from "./restic.ts";

/**
 * Minimum duration of the pause for a snapshot, milliseconds: two ticks of the slowest kernel clock. A write after the pause thus has
 * another timestamp than any before it, by which the next backup finds it.
 */
const MIN_PAUSE_MS = 20;

/** The parts of a node that a backup of its volumes uses. */
export interface BackupNode {
  manager: Pick<WorkloadManager, "volumes" | "usersOf" | "whilePaused">;
  volumes: Pick<NodeVolumes, "confirm" | "copies" | "operations">;
  volumeRecords: Pick<VolumeRecords, "get">;
  /** Returns the present context of volumes of this node, by their names. */
  contextsOf: (names: readonly string[]) => ReadonlyMap<string, BackupContext>;
  /** Milliseconds since the epoch. */
  nowMs: () => number;
  log: Log;
}

/** A backup of one volume. */
export interface VolumeBackup {
  /** Id of restic's snapshot. */
  snapshot: string;
  /** Identifies the mount of the file system that had the files; empty if unknown. */
  mount: string;
}

/** A volume that has data on this node, and the repository for its backup. */
export interface BackupRequest extends Pick<VolumeSource, "repository" | "files" | "password" | "tags"> {
  volume: NodeVolume;
  /** Its newest backup in that repository. */
  previous?: VolumeBackup;
}

export interface ConsistentBackupOptions extends BackupNode, Participant {
  restic: Pick<Restic, "run" | "forgetSnapshots">;
  destination: Destination;
  /** Whether it is certain that no other node takes part. Unused folders then need only one pass. */
  isAlone?: boolean;
  /** Earliest time that the restore point may have, milliseconds since the epoch. */
  earliestMs?: number;
}

/** Backups of several volumes as of one instant. */
export interface ConsistentBackup {
  /** Time on which the participants have agreed, and the time by this node's clock, milliseconds since the epoch. */
  atMs: number;
  clockMs: number;
  /** In the order of the requests. */
  backups: VolumeBackup[];
  /** The context of each volume during the pause, by name. An update can come while the data is being read. */
  contexts: ReadonlyMap<string, BackupContext>;
  /** What they may lack. */
  warnings: string[];
}

/**
 * Backs up volumes of this node as of one instant with those of the other participants. The pauses of the workloads on all nodes overlap,
 * so the result is crash-consistent, as after a simultaneous power cut. A disk image gets a snapshot in the pause, which is read afterwards.
 * The changes of a plain folder must be read in the pause, for which only its own users stay paused.
 *
 * Returns once all participants have read their volumes. Throws if a snapshot has broken, or a volume is no longer the current one.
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
    // A crash can keep a synced write and lose its timestamp, so timestamps show changes only within one mount.
    const parent = previous?.mount === mounts[i] ? previous.snapshot : undefined;
    const kind = await volumes.copies.mirrors?.hasSnapshots(name) ? images : folders;
    kind.push({ ...repository, volume: name, dir: dirname(path!), parent, operations });
  }
  const { written, ...made } = await new Capture({ images, folders }, options).run();
  // Another node can take hours longer, or fail.
  await untilAborted(options.barrier(), signal);
  for (const [i, { volume }] of requests.entries()) {
    // A backup of an outdated copy would count as the newest one. After a restore in place, only some volumes may have its data.
    await volumes.confirm(volume.name, signal);
    if (mountOf(volume, volumeRecords) === mounts[i]) continue;
    throw new RuntimeError(
      "precondition",
      `Cannot back up volume "${volume.name}": its data was replaced meanwhile`,
    );
  }
  const backups = requests.map(({ volume }, i) => ({
    snapshot: written.get(volume.name)!,
    mount: mounts[i],
  }));
  return { ...made, backups };
}

/** One reading of this node's volumes. All participants pass the same barriers, whichever kinds of volumes they have. */
class Capture {
  readonly #images: readonly VolumeSource[];
  readonly #directories: readonly VolumeSource[];
  readonly #options: ConsistentBackupOptions;
  /** Absent without images. */
  #snapshots: VolumeSnapshots | undefined;
  /** Names of the plain volumes that have changed in the pause. */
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

  /** `written` has the id of restic's snapshot by the name of each volume. */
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

  /** Replaces the snapshots of an earlier attempt. */
  async #prepareSnapshots(): Promise<void> {
    const { volumes, signal } = this.#options;
    const names = this.#images.map(({ volume }) => volume);
    await this.#snapshots?.[Symbol.asyncDispose]();
    if (names.length > 0) this.#snapshots = await volumes.copies.mirrors!.prepareSnapshots(names, signal);
  }

  async #pauseUntilFlushed(readDirectories: PauseWork): Promise<void> {
    for (let attempt = 1;; attempt++) {
      // This barrier also keeps another node's preparations out of the time limit of the pause.
      const mayRetry = await this.#anyRetries(this.#images.length > 0 && attempt < MAX_SNAPSHOT_ATTEMPTS);
      if (await this.#pause(readDirectories, { mayRetry })) return;
      await this.#prepareSnapshots();
    }
  }

  /** Returns whether the pause counts. With `mayRetry` it does not, and reads no folder, if any participant could not flush an image. */
  async #pause(readDirectories: PauseWork, { mayRetry }: { mayRetry: boolean }): Promise<boolean> {
    const { manager, signal } = this.#options;
    const users = [...(await this.#usersOf([...this.#images, ...this.#directories])).keys()];
    let counts = true;
    const paused = async (limit: AbortSignal, resume?: ResumeEarly) => {
      using pause = new AbortScope([limit, signal, this.#snapshots?.broken]);
      const allPaused = this.#agreeOnTime();
      allPaused.catch(() => {}); // awaited below
      await this.#takeSnapshots(users, { allPaused, resume, signal: pause.signal });
      if (mayRetry) {
        await inTime(allPaused, pause.signal);
        // Only the users of folders are still paused, so without them another node may take its time.
        const wait = this.#directories.length > 0 ? inTime : untilAborted;
        counts = !await wait(this.#anyRetries(Boolean(this.#snapshots?.unflushed.length)), pause.signal);
        if (!counts) return;
      }
      await this.#watching(() => readDirectories(pause.signal));
      await inTime(allPaused, pause.signal);
      await this.#requireOnly(users, this.#directories);
    };
    // A health check or a restart on one node must not prolong the pause on another.
    const allIdle = (limit: AbortSignal) => untilAborted(this.#barrier(), limit);
    if (users.length > 0) await manager.whilePaused(users, paused, allIdle);
    else await allIdle(signal).then(() => paused(signal));
    return counts;
  }

  /** Notes what changes during `read`. No pause stops the programs of the machine that write to a covered folder. */
  async #watching(read: () => Promise<unknown>): Promise<void> {
    using stack = new DisposableStack();
    const watched = (await this.#managedDirectories()).map(({ volume, dir }) => ({
      volume,
      watch: stack.use(new ChangeWatch(`${dir}/data`)),
    }));
    await read();
    // The watches end now. They have the changes of the whole disk, which take too long to sort out in the pause.
    const held = stack.move();
    this.#disturbed = Promise.all(watched.map(async ({ volume, watch }) => {
      const changes = await watch.end().catch(() => undefined); // as on a disk that cannot be watched
      return changes !== undefined && changes.files.size + changes.replaced.size > 0 ? [volume] : [];
    })).then((names) => names.flat()).finally(() => held.dispose());
  }

  async #managedDirectories(): Promise<VolumeSource[]> {
    const paths = await Promise.all(
      this.#directories.map(({ volume }) => this.#options.volumes.copies.covers?.pathsOf(volume)),
    );
    return this.#directories.filter((_, at) => paths[at]?.length);
  }

  /** Takes the snapshots, and resumes those of the paused `users` that have no folder. */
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
    // restic can read a broken snapshot without an error, and its errors do not name the cause.
    return await backUpFiles({ ...image, dir }, { restic, signal: scope.signal }).finally(() =>
      snapshots.verify()
    );
  }

  /** Proposes the present time for the restore point, and waits for the proposals of the others. The latest counts. */
  async #agreeOnTime(): Promise<void> {
    const { nowMs, contextsOf, earliestMs = 0 } = this.#options;
    this.#contexts = contextsOf([...this.#images, ...this.#directories].map(({ volume }) => volume));
    this.#clockMs = nowMs();
    const ownMs = Math.max(this.#clockMs, earliestMs);
    const reports = await this.#barrier({ atMs: BigInt(ownMs) });
    this.#atMs = Math.max(ownMs, ...reports.map(({ atMs }) => Number(atMs)));
  }

  /** A barrier that reports whether this participant or another one retries. */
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

  /** Throws `precondition` if a workload that is not paused has one of the volumes, because the backup may then be inconsistent. */
  async #requireOnly(paused: readonly string[], sources: readonly VolumeSource[]): Promise<void> {
    for (const [id, name] of await this.#usersOf(sources)) {
      if (paused.includes(id)) continue;
      throw new RuntimeError(
        "precondition",
        `Cannot back up volume "${name}": a workload has started using it during the backup`,
      );
    }
  }
}

function disturbedWarning(name: string): string {
  return `a program on the node wrote to volume "${name}" during the backup, so the backup may have only part of those writes; repeat the backup, or ${
    adviseSnapshots(name)
  }`;
}

/** Returns a text that changes when a volume's data is replaced, or its file system is mounted again. */
function mountOf({ id }: NodeVolume, records: BackupNode["volumeRecords"]): string {
  const register = records.get(id);
  return [bootId(), register?.copyId, register?.mirroring?.lineage?.mountId].join("/");
}

/** Waits for the other participants to pause their workloads. Throws `timeout` after {@linkcode MAX_PAUSED_WAIT_MS}. */
async function inTime<T>(allPaused: Promise<T>, pause: AbortSignal): Promise<T> {
  using scope = new AbortScope([pause], { timeoutMs: MAX_PAUSED_WAIT_MS, ignoresStalls: true });
  return await untilAborted(allPaused, scope.signal).catch((cause) => {
    if (!scope.signal.aborted || pause.aborted) throw cause;
    const reason = "another node has not paused its workloads in time";
    throw new RuntimeError("timeout", `Cannot back up the volumes consistently: ${reason}`, { cause });
  });
}
