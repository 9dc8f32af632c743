import { create, type MessageInitShape } from "@bufbuild/protobuf";
import {
  type OffsiteProgress,
  type SavedCluster,
  SavedClusterSchema,
  type SavedVolume,
  SavedVolumeSchema,
  type SavedWorkload,
} from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { AbortScope, sleep, untilAborted } from "../../../runtime/lib/async.ts";
import { backoffMs } from "../../../runtime/lib/backoff.ts";
import { cannot, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { KeyedLock, Semaphore } from "../../../runtime/lib/locks.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import type { AppStore } from "../../apps/store/app_store.ts";
import type { AppInventory } from "../../apps/inventory/mod.ts";
import { MAX_BACKUP_VOLUMES } from "../../spec/backup_plan.ts";
import { type Connect, runInLockstep } from "../../storage/backups/lockstep.ts";
import { BACKUP_RETRY_MS, FIRST_BACKUP_MS, PRUNE_MS } from "../../storage/backups/limits.ts";
import type { ClusterEvents } from "../../cluster/state/cluster_events.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import type { RecordStore } from "../../cluster/records/records.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import { deleteFromBackups, type Deletion } from "./deletion.ts";
import { type Damage, damageText, duePart, withCheck } from "./integrity.ts";
import { deadlineOf, LateWork } from "./late_work.ts";
import { MAX_PROBLEM_LENGTH } from "./limits.ts";
import { withMirroring } from "./saved_mirroring.ts";
import { countVanished, lostSnapshotsText } from "./lost_snapshots.ts";
import type { OffsiteRecords, Settings } from "./offsite_records.ts";
import type { ResticNode } from "../../storage/backups/restic.ts";
import type { RetentionPolicy } from "../../storage/backups/retention.ts";
import { claimTarget, TargetRepository } from "./target_repository.ts";
import { imageSnapshot, loadedVersions, type SavedImagesOptions, uploadImage } from "./saved_images.ts";
import { savedRecords } from "./saved_records.ts";
import {
  backupsIn,
  type ClusterSnapshot,
  clusterTags,
  expiredSnapshots,
  type Mark,
  newestMark,
  nextLabel,
  retainedIn,
  type Snapshot,
  tagOf,
} from "./snapshots.ts";
import { targetError } from "./target.ts";
import { isRecoverable, type Upload, type UploadRequest } from "./uploader.ts";

/** How often to check whether a backup is due, in milliseconds. */
const POLL_MS = 5_000;
/** Maximum number of nodes that upload at once. */
const MAX_UPLOADS = 16;
/** Maximum number of applications whose snapshots are taken at once. */
const MAX_STAGED = 4;

export interface CoordinatorOptions extends ResticNode, ClusterSources {
  /** This node's directory for offsite backups. */
  dir: string;
  core: ClusterSources["core"] & Pick<ClusterCore, "lockManagers">;
  offsiteRecords: OffsiteRecords;
  recordSync: Pick<RecordSync, "isBehind">;
  /** Clock that decides when backups are due, in milliseconds since the Unix epoch. */
  scheduleClock: () => number;
  log: Log;
}

/** One attempt to back up the cluster. */
interface Attempt {
  /** Sequence number of this backup attempt, counted from 1 since the agent started. */
  number: number;
  /**
   * Number of the earliest backup attempt whose volume snapshots this attempt reuses. Equal to `number` if it
   * reuses none.
   */
  oldest: number;
  saved: Promise<SavedCluster>;
}

/** Thrown if a backup lacks volumes that are still being read or uploaded in the background. */
class LateVolumes extends RuntimeError {}

/**
 * Makes the offsite backups of the cluster and removes expired ones. Only one node does this at a time: the
 * live node that ranks first by rendezvous hashing.
 */
export class Coordinator implements AsyncDisposable {
  readonly #options: CoordinatorOptions;
  readonly #lock = new KeyedLock();
  readonly #closing = new AbortController();
  readonly #late = new LateWork();
  /**
   * The volumes that were too slow for an earlier backup and that the next backup will include, by name. Each
   * has the number of the backup attempt that requested its snapshot.
   */
  readonly #pending = new Map<string, number>();
  #latest: Attempt | undefined;
  /** Number of clients that wait for a backup. Meanwhile a periodic backup counts as manual, because it may be theirs. */
  #requests = 0;
  #polling: Promise<void> = Promise.resolve();

  constructor(options: CoordinatorOptions) {
    this.#options = options;
  }

  /** Id of the node that coordinates the offsite backups. */
  get nodeId(): string {
    return this.#options.core.lockManagers("offsite", 1).at(0) ?? this.#options.nodeId;
  }

  /** Starts the periodic backups. */
  start(): void {
    const { offsiteRecords, recordSync, scheduleClock, log } = this.#options;
    const { signal } = this.#closing;
    this.#polling = repeat(async () => {
      const settings = offsiteRecords.settings();
      if (
        settings !== undefined && this.#isResponsible && !recordSync.isBehind && !this.#lock.isBusy("") &&
        isDue(settings, { progress: offsiteRecords.progress(settings.target), nowMs: scheduleClock() })
      ) await (await this.#tryOnce(signal)).saved;
    }, {
      // The regular backoff applies only once a failure has been stored, and storing it may have failed too.
      pauseMs: ({ hasFailed }) => hasFailed ? BACKUP_RETRY_MS : POLL_MS,
      startsNow: true,
      onError: onFailure(log).warn("cannot make an offsite backup"),
      signal,
    }).ended;
  }

  /**
   * Makes an offsite backup of the cluster, after any backup in progress has finished. If some volumes are
   * too slow to be included, waits for a later periodic backup that includes them. If anything else is
   * missing, stores the incomplete backup and throws `failed`.
   *
   * The backup of a `tenant` (see `ClusterSnapshot.tenant`) does not postpone the next periodic backup.
   */
  async backUp(signal?: AbortSignal, tenant?: string): Promise<SavedCluster> {
    using scope = new AbortScope([signal, this.#closing.signal]);
    const requests = tenant === undefined ? 1 : 0;
    this.#requests += requests;
    using _request = { [Symbol.dispose]: () => void (this.#requests -= requests) };
    let attempt = await this.#tryOnce(scope.signal, tenant);
    const first = attempt.number;
    for (;;) {
      try {
        const saved = await untilAborted(attempt.saved, scope.signal);
        if (attempt.oldest >= first) return saved;
        // For some slow volumes, the offsite backup that just finished reuses snapshots from before the
        // caller's request. Make another backup, so that all data is at least as new as the request.
        attempt = await this.#tryOnce(scope.signal, tenant);
      } catch (error) {
        if (!(error instanceof LateVolumes)) throw error;
        while (this.#latest === attempt) {
          if (!this.#isResponsible) throw error;
          await sleep(POLL_MS, scope.signal);
        }
        attempt = this.#latest!;
      }
    }
  }

  /**
   * Deletes the data of an application from all offsite backups, after any backup in progress has finished.
   * Throws the errors of the offsite target.
   */
  async deleteApplication(deletion: Deletion, signal: AbortSignal): Promise<void> {
    const { dir, resticProcesses, offsiteRecords } = this.#options;
    const action = `delete the offsite backups of "${deletion.scope || deletion.application}"`;
    using scope = new AbortScope([signal, this.#closing.signal]);
    await this.#lock.run("", async () => {
      offsiteRecords.requireConfirmed(action);
      const settings = offsiteRecords.required(action);
      await using repository = await TargetRepository.open(settings.target, {
        dir,
        resticProcesses,
        signal: scope.signal,
      });
      await claimTarget(repository, { ownership: settings, snapshots: await repository.list() });
      await deleteFromBackups(repository, deletion);
    }, scope);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort(cannot("go on with the backup", "canceled", "the agent is stopping"));
    await this.#polling;
    await this.#lock.idle();
    await this.#late.cancel();
  }

  /** Whether this node makes the periodic backups. */
  get #isResponsible(): boolean {
    const { offsiteRecords, nodeId } = this.#options;
    return offsiteRecords.settings() !== undefined && this.nodeId === nodeId && !offsiteRecords.isQuarantined;
  }

  /**
   * Runs a backup attempt after any attempt in progress. Returns the attempt once it has finished,
   * successfully or not.
   */
  #tryOnce(signal: AbortSignal, tenant?: string): Promise<Attempt> {
    return this.#lock.run("", async () => {
      const number = (this.#latest?.number ?? 0) + 1;
      const oldest = Math.min(number, ...this.#pending.values());
      const attempt = this.#latest = { number, oldest, saved: this.#attempt(number, { tenant, signal }) };
      await attempt.saved.catch(() => {}); // the caller handles the error when it awaits `saved`
      return attempt;
    }, { signal });
  }

  async #attempt(
    number: number,
    { tenant, signal }: { tenant?: string; signal: AbortSignal },
  ): Promise<SavedCluster> {
    const { dir, resticProcesses, offsiteRecords, scheduleClock } = this.#options;
    offsiteRecords.requireConfirmed("back up the cluster");
    const settings = offsiteRecords.required("back up the cluster");
    const known = offsiteRecords.progress(settings.target);
    const beganMs = scheduleClock();
    const schedule = tenant === undefined ? {} : { attemptAtMs: known.attemptAtMs, failures: known.failures };
    let progress = known;
    try {
      await using repository = await TargetRepository.open(settings.target, {
        dir,
        resticProcesses,
        signal,
      });
      const part = duePart(known, beganMs);
      const options = { repository, settings, knownLabel: known.label, part, repairs: known.isDamaged };
      const pending = new Set(this.#pending.keys());
      const isManual = tenant === undefined && this.#requests > 0;
      const written = await backUpCluster(this.#options, {
        ...options,
        late: this.#late,
        pending,
        isManual,
        tenant,
      });
      for (const name of pending.difference(written.pending)) this.#pending.delete(name);
      for (const name of written.pending.difference(pending)) this.#pending.set(name, number);
      progress = withCheck(withBackup(known, written), { damage: written.damage, part, nowMs: beganMs });
      await offsiteRecords.putProgress(progress);
      let problem = "";
      try {
        progress = await this.#expire(repository, { settings, progress });
      } catch (error) {
        signal.throwIfAborted();
        // Do not report an error if the repository is locked by a reader. That only postpones the deletion of
        // expired backups to a later run.
        const isLocked = error instanceof RuntimeError && error.code === "conflict";
        if (!isLocked) problem = `expired offsite backups could not be deleted: ${reasonOf(error)}`;
      }
      const { saved: { problems }, lostSnapshots } = written;
      if (problems.length > 0) {
        const reasons = [...problems, ...lostSnapshots === undefined ? [] : [lostSnapshots]];
        const Failure = written.pending.size > 0 ? LateVolumes : RuntimeError;
        throw new Failure("failed", reasons.join("; "), { action: "complete the offsite backup" });
      }
      // If the repository was damaged, check it again, because the damaged backups may have just expired.
      const damage = written.damage && await repository.check();
      progress = withCheck(progress, { damage, nowMs: beganMs });
      problem = damage === undefined ? lostSnapshots ?? problem : damageText(damage);
      await this.#record(known, {
        ...progress,
        attemptAtMs: BigInt(beganMs),
        failures: 0,
        problem,
        ...schedule,
      });
      return written.saved;
    } catch (error) {
      signal.throwIfAborted();
      const problem = reasonOf(error).slice(0, MAX_PROBLEM_LENGTH);
      await this.#record(known, {
        ...progress,
        attemptAtMs: BigInt(scheduleClock()),
        failures: known.failures + 1,
        problem,
        ...schedule,
      });
      throw error;
    }
  }

  /** Removes the expired backups. Their data is pruned at most once per {@linkcode PRUNE_MS}. */
  async #expire(
    repository: TargetRepository,
    { settings, progress }: { settings: Settings; progress: OffsiteProgress },
  ): Promise<OffsiteProgress> {
    const nowMs = this.#options.nowMs();
    const snapshots = await repository.list();
    if (newestMark(snapshots)?.owner !== settings.owner) return progress;
    const expired = new Set(expiredSnapshots(snapshots, settings));
    const backups = backupsIn(snapshots);
    const descriptions = new Set(backups.map(({ id }) => id));
    // An offsite backup consists of one restic snapshot that describes it, and one per volume. Remove the
    // descriptions of the expired backups first. If this is interrupted, no backup is then listed whose
    // volumes are missing.
    await repository.forget([...expired].filter((id) => descriptions.has(id)));
    await repository.forget([...expired].filter((id) => !descriptions.has(id)));
    // Do not prune a damaged repository, because restic refuses to prune while a snapshot lacks data.
    const isPruned = !progress.isDamaged && progress.prunedAtMs > 0n &&
      Math.abs(nowMs - Number(progress.prunedAtMs)) >= PRUNE_MS;
    if (isPruned) await repository.prune();
    return {
      ...progress,
      prunedAtMs: isPruned || progress.prunedAtMs === 0n ? BigInt(nowMs) : progress.prunedAtMs,
      backupsAtMs: backups.filter(({ id }) => !expired.has(id)).map(({ atMs }) => BigInt(atMs)),
    };
  }

  async #record(before: OffsiteProgress, progress: OffsiteProgress): Promise<void> {
    const { offsiteRecords, events, nodeName } = this.#options;
    await offsiteRecords.putProgress(progress);
    if (progress.problem === before.problem) return;
    const value = `the offsite backups are ${progress.problem ? "incomplete" : "complete again"}`;
    events.emit(nodeName, { case: "note", value }, { privateReason: progress.problem, isShared: true });
  }
}

/** Returns the progress record of offsite backups, updated with a backup that was just written. */
export function withBackup(progress: OffsiteProgress, { label, saved }: WrittenBackup): OffsiteProgress {
  const stored = saved.volumes.filter(({ snapshot }) => snapshot !== "");
  return {
    ...progress,
    label,
    backupsAtMs: [...progress.backupsAtMs, saved.atMs],
    completeAtMs: saved.problems.length === 0 ? saved.atMs : progress.completeAtMs,
    volumesAtMs: Object.fromEntries(stored.map(({ id, atMs }) => [id, atMs])),
  };
}

/** Reports whether a backup is due: shortly after a change of the settings, after each interval, and with backoff after failures. */
export function isDue(
  { everySeconds, setAtMs }: Pick<Settings, "everySeconds" | "setAtMs">,
  { progress, nowMs }: { progress: Pick<OffsiteProgress, "attemptAtMs" | "failures">; nowMs: number },
): boolean {
  const { attemptAtMs, failures } = progress;
  const everyMs = everySeconds * 1000;
  const pauseMs = failures === 0
    ? everyMs
    : backoffMs(failures - 1, { firstMs: BACKUP_RETRY_MS, maxMs: everyMs });
  // Check whether the backup settings have changed since the last attempt. Ignore a change whose time lies in
  // the future, because it comes from a clock that was ahead.
  const isChanged = setAtMs > attemptAtMs && setAtMs < nowMs + FIRST_BACKUP_MS;
  const [sinceMs, waitMs] = isChanged ? [setAtMs, FIRST_BACKUP_MS] : [attemptAtMs, pauseMs];
  return Math.abs(nowMs - Number(sinceMs)) >= waitMs;
}

/** The data that {@linkcode backUpCluster} reads, and the functions through which it calls the nodes. */
export interface ClusterSources extends SavedImagesOptions {
  core: Pick<ClusterCore, "list" | "nodes" | "hasMajority">;
  records: Pick<RecordStore, "list" | "open" | "table" | "writers">;
  volumeRecords: Pick<VolumeRecords, "registers" | "get">;
  apps: SavedImagesOptions["apps"] & Pick<AppStore, "knownNames">;
  inventory: Pick<AppInventory, "volumes">;
  events: Pick<ClusterEvents, "emit">;
  /** Opens the stream on which a node takes snapshots of an application's volumes. */
  connect: Connect;
  /** Makes a node copy its volumes to the offsite target. */
  upload: (nodeId: string, options: UploadRequest & { signal: AbortSignal }) => Promise<Upload>;
  nowMs: () => number;
}

export interface ClusterBackupOptions {
  repository: TargetRepository;
  settings: Settings;
  /** Label that identifies the newest offsite backup that this node knows of; empty if there is none. */
  knownLabel: string;
  /**
   * The offsite repository's data is divided into numbered parts, which are read back in turn to verify them.
   * This is the part to verify during this backup, if any; see {@linkcode duePart}.
   */
  part?: number;
  /** Whether the offsite repository is known to be damaged, and must be repaired before the backup. */
  repairs: boolean;
  /** Whether a client has requested the backup. */
  isManual: boolean;
  tenant?: string;
  /**
   * Lets the backup of an application continue in the background if it misses its deadline, and keeps that
   * backup's streams to the nodes open.
   */
  late: LateWork;
  /**
   * Names of the volumes that the previous offsite backup left out, because they or other volumes of their
   * application were not uploaded in time.
   */
  pending: ReadonlySet<string>;
}

/** A backup that was written to the offsite target. */
export interface WrittenBackup {
  label: string;
  saved: SavedCluster;
  /** Damage in the offsite repository that could not be repaired. */
  damage?: Damage;
  /** Describes the earlier backups that lost snapshots have damaged or deleted, if there are any. */
  lostSnapshots?: string;
}

/**
 * Backs up the cluster to the offsite target. The nodes upload their volumes, and the local node uploads new
 * images. The local node then writes the backup's description, which includes the records. The backup exists
 * only once its description is written.
 *
 * For a volume that cannot be uploaded, the backup keeps the data of the previous backup and lists a problem.
 * The same applies to all volumes of an application that misses its deadline, until a later backup has all of
 * them.
 *
 * The target is checked before the description is written. If it is damaged, the backup starts again with a
 * repair.
 */
export async function backUpCluster(
  sources: ClusterSources,
  options: ClusterBackupOptions,
): Promise<WrittenBackup & Pick<ClusterBackupOptions, "pending">> {
  const { repository, settings, knownLabel, part, repairs } = options;
  const { core, volumeRecords, nowMs } = sources;
  const { target: { url }, everySeconds, keep, keepDaily } = settings;
  const { signal } = repository;
  const before = await repository.list();
  const previous = backupsIn(before).at(-1);
  const mark = await claimTarget(repository, { ownership: settings, snapshots: before });
  // Refuse to write a backup if this node cannot reach a majority, and other nodes have written the
  // repository's newest backup. This node is then cut off from the cluster, and its outdated cluster records
  // must not become the newest backup.
  if (
    !core.hasMajority && previous?.label.startsWith(`${mark.generation}.`) && previous.label !== knownLabel
  ) {
    throw targetError("unavailable", {
      url,
      reason: "other nodes of this cluster have written backups there, and this node cannot reach them",
    });
  }
  if (repairs) await repair(repository, { mark, snapshots: before });
  const label = nextLabel(before, { ...mark, nowMs: nowMs() });
  const [beganMs, records, versions] = [nowMs(), savedRecords(sources.records), loadedVersions(sources)];
  const registers = volumeRecords.registers().filter(({ holder }) => holder !== "");
  const standalone = core.list().filter(({ workload, workload: { sourceRequest } }) =>
    !hasEnded(workload) && sourceRequest !== undefined && isRecoverable(sourceRequest)
  );
  const nodeIds = new Set([
    ...registers.map(({ holder }) => holder),
    ...standalone.map(({ nodeId }) => nodeId),
  ]);
  const { applications, problems } = await stageApplications(sources, { ...options, label, signal });
  const uploaded = await uploadAll(sources, { nodeIds, label, pending: options.pending, signal });
  const pending = withApplications(uploaded.late, applications);
  problems.unshift(
    ...splitApplications(uploaded.volumes, { applications, before: options.pending, pending }),
  );
  problems.push(...uploaded.problems);
  for (const version of versions) {
    if (!repairs && imageSnapshot(before, version.digest) !== undefined) continue;
    const reason = await uploadImage(version, { images: sources.images, repository, label });
    if (reason !== undefined && version.isNeeded) {
      problems.push(`image "${version.reference}" is missing: ${reason}`);
    }
  }

  const damage = await repository.check(part);
  if (damage !== undefined && !repairs) {
    const value = "the offsite target has lost or damaged files; uploading their data again";
    sources.events.emit(sources.nodeName, { case: "note", value }, { isShared: true });
    return await backUpCluster(sources, { ...options, pending, repairs: true });
  }
  if (damage?.kind === "files") problems.unshift(damageText(damage));

  const snapshots = await repository.list();
  await claimTarget(repository, { ownership: settings, snapshots });
  if (backupsIn(snapshots).at(-1)?.id !== previous?.id) {
    throw targetError("conflict", { url, reason: "another node has written a backup at the same time" });
  }
  const fresh = copiedVolumes(uploaded.volumes.filter(({ name }) => !pending.has(name)), snapshots);
  // Find the volumes whose current data has not reached this offsite backup, for example because they moved
  // to another node while it ran.
  const stale = registers.filter(({ id }) => !fresh.has(id) && volumeRecords.get(id)?.holder);
  const unasked = standalone.filter(({ nodeId }) => !uploaded.answered.has(nodeId));
  const earlier = stale.length + unasked.length > 0 ? await readEarlier(repository, previous) : undefined;
  const isPresent = ({ snapshot }: SavedVolume) => snapshots.some(({ id }) => id === snapshot);
  const volumes = [
    ...fresh.values(),
    ...stale.map(({ id, name, generation, epoch }) =>
      earlier?.volumes.find((each) => each.id === id && isPresent(each)) ??
        create(SavedVolumeSchema, { id, name, generation, epoch })
    ),
  ].map((volume) => withMirroring(volume, volumeRecords));
  if (stale.length > 0) {
    problems.unshift(
      `the backup lacks the current data of ${stale.map(({ name }) => `"${name}"`).join(", ")}`,
    );
  }
  const workloads = new Map([
    ...earlier?.workloads.filter(({ id }) => unasked.some(({ workload }) => workload.id === id)) ?? [],
    ...uploaded.workloads,
  ].map((workload) => [workload.id, workload]));
  const trusted = snapshots.filter((each) => damage === undefined || tagOf(each, "backup") === label);
  const images = versions.flatMap(({ digest, names }) => {
    const snapshot = imageSnapshot(trusted, digest)?.id;
    return snapshot === undefined ? [] : { digest, names, snapshot };
  });
  const atMs = volumes.reduce((newestMs, each) => Math.max(newestMs, Number(each.atMs)), beganMs);
  const content = { records, volumes, images, workloads: [...workloads.values()], problems };
  const { saved, description } = await commit({
    ...content,
    atMs: BigInt(atMs),
    everySeconds,
    keep,
    keepDaily,
  }, {
    repository,
    snapshots,
    label,
    isManual: options.isManual,
    tenant: options.tenant,
    policy: settings,
  });
  const vanished = countVanished(before, knownLabel);
  const lostSnapshots = lostSnapshotsText([...snapshots, description], { vanished, policy: settings });
  return { label, saved, damage, lostSnapshots, pending };
}

/**
 * Repairs a damaged offsite repository, so that the next backup uploads the lost data again. `mark` is the
 * marker snapshot that identifies this cluster as the repository's owner. It must be the newest such marker.
 */
async function repair(
  repository: TargetRepository,
  { mark, snapshots }: { mark: Mark; snapshots: readonly Snapshot[] },
): Promise<void> {
  try {
    await repository.repairIndex();
    // Write a new marker snapshot that names the repository's owner, and delete the old markers. Markers
    // never expire, so a damaged one would fail all later integrity checks.
    await repository.mark(mark);
    await repository.forget(snapshots.filter(({ tags }) => tags.includes("mark")).map(({ id }) => id));
  } catch (cause) {
    throw cannot("repair the damaged offsite target", "failed", reasonOf(cause), { cause });
  }
}

/**
 * Makes the nodes snapshot all volumes of each application at the same point in time, even if the application
 * is down. Skips applications with `pending` volumes. Returns the volume names by application, and any
 * problems. If this fails for an application, its volumes are snapshotted separately later.
 */
async function stageApplications(
  { core, apps, inventory, connect }: ClusterSources,
  { label, settings, late, pending, signal }: ClusterBackupOptions & { label: string; signal: AbortSignal },
): Promise<{ applications: Map<string, string[]>; problems: string[] }> {
  const applications = new Map<string, string[]>();
  const live = new Set(core.nodes().filter(({ life }) => life === "live").map(({ id }) => id));
  const places = new Semaphore(MAX_STAGED);
  const problems = await Promise.all(Array.from(apps.knownNames(), async (name) => {
    const primaries = Map.groupBy(
      inventory.volumes(name).filter(({ node, isOwned, state }) =>
        live.has(node?.id ?? "") && (isOwned || state === "used")
      ),
      ({ node }) => node!.id,
    );
    if (primaries.values().some((volumes) => volumes.length > MAX_BACKUP_VOLUMES)) return [];
    const names = [...primaries.values()].flat().map(({ name }) => name);
    applications.set(name, names);
    if (names.some((volume) => pending.has(volume))) return [];
    const tasks = new Map(Array.from(primaries, ([nodeId, volumes]) => {
      const value = { label, volumes: volumes.map(({ name }) => name) };
      return [nodeId, { order: { case: "offsite" as const, value } }];
    }));
    // Start counting the backup's deadline only once all nodes with the application's volumes are ready.
    // `onRound` signals that, because these nodes take their snapshots in synchronized rounds.
    const { promise: begun, resolve: onRound } = Promise.withResolvers<void>();
    const work = (signal: AbortSignal) => runInLockstep(tasks, { connect, onRound: () => onRound(), signal });
    // Ignore errors that occur after the backup's deadline. The node on which the snapshot fails logs the
    // reason itself.
    const timing = { volumes: names, deadlineMs: deadlineOf(settings), begun, signal, onLateError() {} };
    return await places.run(() => late.run(work, timing), signal).then(
      () => [],
      (
        error,
      ) => [`the volumes of "${name}" were not backed up at the same point in time: ${reasonOf(error)}`],
    );
  }));
  signal.throwIfAborted();
  return { applications, problems: problems.flat() };
}

/**
 * Takes the volumes that have missed the backup's deadline, and adds all other volumes of the same
 * applications. The backup leaves them all out, so that it never contains an application's volumes from
 * different times.
 */
function withApplications(late: readonly string[], applications: ReadonlyMap<string, string[]>): Set<string> {
  const affected = applications.values().filter((names) => names.some((name) => late.includes(name)));
  return new Set([...late, ...affected.flatMap((names) => names)]);
}

/**
 * Returns a message for each application whose volumes ended up being backed up at different points in time.
 * This happens if a slow upload outlasts its backup and the node then has to take a new snapshot, for example
 * after a restart.
 */
function splitApplications(
  uploaded: readonly SavedVolume[],
  { applications, before, pending }: {
    applications: ReadonlyMap<string, string[]>;
    before: ReadonlySet<string>;
    pending: ReadonlySet<string>;
  },
): string[] {
  const finished = before.difference(pending);
  return [...applications].flatMap(([application, names]) => {
    const times = new Set(uploaded.filter(({ name }) => names.includes(name)).map(({ atMs }) => atMs));
    if (times.size <= 1 || !names.some((name) => finished.has(name))) return [];
    return `the volumes of "${application}" were not backed up at the same point in time: the snapshot of a volume whose upload took longer was lost`;
  });
}

/**
 * Makes the nodes upload their volumes to the offsite backup target. Throws only if that target is full; all
 * other errors are returned as problems.
 */
async function uploadAll(
  { core, upload }: ClusterSources,
  { nodeIds, label, pending, signal }: {
    nodeIds: ReadonlySet<string>;
    label: string;
    pending: ReadonlySet<string>;
    signal: AbortSignal;
  },
) {
  const request = { label, pendingVolumes: [...pending], acceptsLate: true, signal };
  const late: string[] = [];
  const all = { volumes: [] as SavedVolume[], workloads: [] as SavedWorkload[], problems: [] as string[] };
  const answered = new Set<string>();
  const nodes = new Map(core.nodes().map((node) => [node.id, node]));
  const places = new Semaphore(MAX_UPLOADS);
  let full: unknown;
  await Promise.all(Array.from(nodeIds, async (id) => {
    const { name = id, life, kind = "hypercore" } = nodes.get(id) ?? {};
    if (kind !== "hypercore") return;
    if (life !== "live") return void all.problems.push(`node "${name}" is unreachable`);
    try {
      const { volumes, workloads, problems, lateVolumes } = await places.run(
        () => upload(id, request),
        signal,
      );
      late.push(...lateVolumes);
      answered.add(id);
      all.volumes.push(...volumes);
      all.workloads.push(...workloads);
      all.problems.push(...problems.map((problem) => `node "${name}": ${problem}`));
    } catch (error) {
      if (error instanceof RuntimeError && error.code === "exhausted") full = error;
      all.problems.push(`node "${name}": ${reasonOf(error)}`);
    }
  }));
  signal.throwIfAborted();
  if (full !== undefined) throw full;
  return { ...all, answered, late };
}

/**
 * Returns the uploaded volumes that have arrived in the target, by volume id, each with the id that its
 * snapshot has in the target.
 */
function copiedVolumes(
  uploaded: readonly SavedVolume[],
  snapshots: readonly Snapshot[],
): Map<string, SavedVolume> {
  const copies = new Map(snapshots.map(({ id, original }) => [original, id]));
  // If two nodes have uploaded the same volume, the volume has moved during the backup. Keep the upload from
  // the node that had the volume last, which has the later generation and epoch.
  const inOrder = uploaded.toSorted((a, b) => a.generation - b.generation || a.epoch - b.epoch);
  return new Map(
    inOrder.filter(({ snapshot }) => copies.has(snapshot))
      .map((volume) => [volume.id, { ...volume, snapshot: copies.get(volume.snapshot)! }]),
  );
}

async function readEarlier(repository: TargetRepository, previous?: ClusterSnapshot) {
  return previous && await repository.readCluster(previous.id);
}

/** Writes the description of a backup. Returns its content, and its snapshot as a listing would show it, but without an id. */
async function commit(
  content: MessageInitShape<typeof SavedClusterSchema>,
  { repository, snapshots, label, isManual, tenant, policy }: {
    repository: TargetRepository;
    snapshots: readonly Snapshot[];
    label: string;
    isManual: boolean;
    tenant?: string;
    policy: RetentionPolicy;
  },
): Promise<{ saved: SavedCluster; description: Snapshot }> {
  const saved = create(SavedClusterSchema, content);
  const parts = new Set([...saved.volumes, ...saved.images].map(({ snapshot }) => snapshot));
  const earlier = snapshots.filter((each) => parts.has(each.id) && tagOf(each, "backup") !== label);
  const volumesAtMs = new Map(
    saved.volumes.filter(({ snapshot }) => snapshot !== "").map(({ id, atMs }) => [id, Number(atMs)]),
  );
  const withImages = new Set(
    saved.volumes.filter(({ context }) => context?.applications.some(({ images }) => images.length > 0)).map((
      { id },
    ) => id),
  );
  const backup = {
    label,
    volumesAtMs,
    withImages,
    atMs: Number(saved.atMs),
    isComplete: saved.problems.length === 0,
    isManual,
    tenant,
    imageSnapshots: saved.images.map(({ snapshot }) => snapshot),
  };
  const describe = (retained: number): Snapshot => ({
    id: "",
    tags: clusterTags({ ...backup, retained }, earlier.map(({ id }) => id)),
  });
  const retained = new Set(retainedIn([...snapshots, describe(0)], policy).map(({ label }) => label));
  const description = describe(retained.size);
  await repository.writeCluster(saved, description.tags);
  return { saved, description };
}
