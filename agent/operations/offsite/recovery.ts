import { create } from "@bufbuild/protobuf";
import { Mutex } from "async-mutex";
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type ImageDecision,
  type RecoverOutcome,
  RecoverOutcomeSchema,
  type SavedCluster,
  type SavedVolume,
} from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { AbortScope, sleep } from "../../../runtime/lib/async.ts";
import { cannot, reasonOf, type RuntimeError } from "../../../runtime/lib/errors.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { isAnonymous } from "../../../runtime/volumes/generated_names.ts";
import { endsWithTime, nameWithTime } from "../../../runtime/volumes/names.ts";
import type { AppStore } from "../../apps/store/app_store.ts";
import type { AppUrls } from "../../apps/status/app_states.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { Placer } from "../../scheduling/placement/placer.ts";
import { RECOVERED_WRITER } from "../../cluster/records/core/record.ts";
import type { Records } from "../../cluster/records/records.ts";
import { isRoot, type Principal } from "../../rpc/principal.ts";
import { checkoutCommand } from "../../spec/advice.ts";
import { pinnedDirectories } from "../../spec/directories.ts";
import type { NodeVolumes } from "../../storage/volumes/node_volumes.ts";
import type { RecoveredVolume } from "../../storage/volumes/restores.ts";
import { volumeKeyOf, type VolumeRecords } from "../../storage/volumes/volume_records.ts";
import type { NameOwners } from "../../trust/usage/owners.ts";
import { withBackup } from "./coordinator.ts";
import { MissingImages, type MissingImagesOptions } from "./missing_images.ts";
import type { OffsiteRecords } from "./offsite_records.ts";
import { awaitImages, type AwaitImagesOptions } from "../../storage/images/await_images.ts";
import type { ResticNode } from "../../storage/backups/restic.ts";
import { claimTarget, newOwnership, TargetRepository } from "./target_repository.ts";
import { downloadImage, loadImage, type SavedImagesOptions } from "./saved_images.ts";
import {
  applicationOfRoot,
  type RecoveredRecordsOptions,
  recoveredTokens,
  recoverRecords,
} from "./saved_records.ts";
import { desiredServices, failoverGroups, mirroringOf } from "./saved_mirroring.ts";
import { backupsIn, type ClusterSnapshot, newestMark, type Snapshot } from "./snapshots.ts";
import { indexAsOf } from "../../storage/backups/catalog.ts";
import type { Target } from "./target.ts";

/** How often to check the rollouts of the recovered applications, in milliseconds. */
const POLL_MS = 200;
const UNDECIDED =
  "the recovery is unfinished and offsite backups are still off, because a registry no longer has " +
  "an image of the backup. The applications with other images are starting. Run the command again with " +
  '"--missing-images current" to start the tag\'s current image, or with "--missing-images keep" to finish without ' +
  "the image (in the API, missing_images)";

export interface RecoveryOptions extends ResticNode, SavedImagesOptions, RecoveredRecordsOptions {
  /** This node's directory for offsite backups. */
  dir: string;
  apps: AppStore;
  urls: Pick<AppUrls, "of">;
  core: Pick<ClusterCore, "list" | "find" | "nodes" | "isMember" | "isStopped" | "unreachable">;
  images: SavedImagesOptions["images"] & AwaitImagesOptions["images"] & MissingImagesOptions["images"];
  network: AwaitImagesOptions["network"];
  records: Pick<Records, "list" | "put">;
  offsiteRecords: OffsiteRecords;
  owners: Pick<NameOwners, "noteRecovery">;
  volumes: Pick<NodeVolumes, "restores" | "copies" | "operations">;
  volumeRecords: Pick<VolumeRecords, "holders" | "registers">;
  placer: Pick<Placer, "place">;
  /** Clock that decides when backups are due, in milliseconds since the Unix epoch. */
  scheduleClock: () => number;
  /** Aborts when the agent stops. */
  signal: AbortSignal;
}

export interface RecoverOptions {
  /** Selects the newest backup at or before this time, in milliseconds since the Unix epoch. */
  atMs?: number;
  /** If set, nothing is written to the offsite repository, either during the recovery or by later backups. */
  isReadOnly: boolean;
  /** What to do if a registry no longer has an image of the backup. */
  imageDecision: ImageDecision;
  client?: Principal;
  onStep: (step: string) => void;
  /**
   * Cancels the recovery while it downloads data, or while it waits for the restored applications. Other
   * steps of the recovery run to completion.
   */
  signal: AbortSignal;
}

/** The state of one recovery of a cluster from an offsite backup. */
interface Run extends Omit<RecoverOptions, "imageDecision"> {
  /** Whether an earlier call has begun this recovery. */
  isContinued: boolean;
  missing: MissingImages;
  repository: TargetRepository;
  snapshots: readonly Snapshot[];
  backup: ClusterSnapshot;
  saved: SavedCluster;
  outcome: RecoverOutcome;
}

/** Restores an offsite backup into an empty cluster, with all volumes on this node. */
export class Recovery {
  readonly #options: RecoveryOptions;
  readonly #lock = new Mutex();

  constructor(options: RecoveryOptions) {
    this.#options = options;
  }

  /**
   * Recovers the cluster. Waits until the applications are running or have failed, and until any mirrors are
   * in sync and have the images. Nothing is changed before all data is on this node's disk. After a later
   * error or a crash, calling it again continues the recovery. The same goes for an outcome with
   * `needsDecision`, which is returned without waiting for the applications.
   *
   * Throws `precondition` if the cluster is not empty, `not-found` without a matching backup, `exhausted` if
   * the disk is too small, and the errors of the target.
   */
  async run(target: Target, options: RecoverOptions): Promise<RecoverOutcome> {
    if (this.#lock.isLocked()) throw refusal("precondition", "another recovery is in progress");
    const { onStep, signal } = options;
    const { images, imageRecords, signal: stopping } = this.#options;
    const missing = new MissingImages({
      images,
      imageRecords,
      decision: options.imageDecision,
      signal: stopping,
    });
    const { outcome, applications } = await this.#lock.runExclusive(() =>
      this.#recover(target, { ...options, missing })
    );
    outcome.missingImages = missing.found;
    if (missing.needsDecision) {
      outcome.needsDecision = true;
      outcome.problems.push(UNDECIDED);
      return outcome;
    }
    for (
      const { workload, imageRef, currentDigest } of missing.found.filter(({ isReplaced }) => isReplaced)
    ) {
      outcome.warnings.push(
        `"${workload}" has the current image of ${imageRef} (${currentDigest}) instead of the version in the backup`,
      );
    }
    for (const name of applications) await this.#follow(name, { missing, outcome, onStep, signal });
    const { mirrors } = this.#options.volumes.copies;
    outcome.warnings.push(...await mirrors?.awaitCopies(Object.keys(outcome.volumesAtMs), signal) ?? []);
    outcome.warnings.push(...await awaitImages(this.#options.core.list(), { ...this.#options, signal }));
    return outcome;
  }

  async #recover(target: Target, options: RecoverOptions & Pick<Run, "missing">) {
    const { dir, resticProcesses, offsiteRecords, signal: stopping } = this.#options;
    const begun = offsiteRecords.recovery;
    if (begun === undefined) this.#requireEmpty();
    const interrupted = new AbortController();
    const interrupt = () => interrupted.abort(options.signal.reason);
    options.signal.addEventListener("abort", interrupt);
    using scope = new AbortScope([stopping, interrupted.signal]);
    await using repository = await TargetRepository.open(target, {
      dir,
      resticProcesses,
      signal: scope.signal,
    });
    const snapshots = await repository.list();
    const backups = backupsIn(snapshots);
    const resumed = backups.find(({ id }) => id === begun);
    if (resumed === undefined) this.#requireEmpty();
    const backup = resumed ?? chooseBackup(backups, options.atMs);
    const saved = await repository.readCluster(backup.id);
    const requireEmpty = () => {
      if (resumed === undefined) this.#requireEmpty();
      const name = applicationOfRoot(this.#options.apps, resumed ? saved.records : []);
      if (name === undefined || isRoot(options.client)) return;
      throw refusal(
        "denied",
        `the backup has the application "${name}", which root deployed with host paths; run this command as root on a node`,
      );
    };
    requireEmpty();
    const warnings = saved.problems.map((problem) => `the backup was incomplete: ${problem}`);
    const outcome = create(RecoverOutcomeSchema, { atMs: saved.atMs, warnings });
    const { isReadOnly, missing, onStep, signal } = options;
    const isContinued = resumed !== undefined;
    const run = {
      isContinued,
      isReadOnly,
      missing,
      onStep,
      signal,
      repository,
      snapshots,
      backup,
      saved,
      outcome,
    };
    options.onStep(
      `${resumed ? "continuing with" : "found"} the backup of ${new Date(backup.atMs).toISOString()}`,
    );
    for (const image of saved.images) {
      options.onStep(`downloading image ${image.names.at(0) ?? image.digest}`);
      await downloadImage(image, repository);
    }
    let hasChanged = isContinued;
    try {
      await this.#options.volumes.restores.recover(await this.#volumes(run), async () => {
        scope.signal.throwIfAborted();
        requireEmpty();
        options.signal.removeEventListener("abort", interrupt);
        if (!isContinued) await this.#options.owners.noteRecovery();
        await offsiteRecords.putRecovery(backup.id);
        hasChanged = true;
      });
      const { mirrors } = this.#options.volumes.copies;
      const groups = failoverGroups(Object.keys(outcome.volumesAtMs), saved);
      outcome.warnings.push(...await mirrors?.fitMinCopies(groups) ?? []);
      return { outcome, applications: await this.#complete(run) };
    } catch (cause) {
      if (!hasChanged) throw cause;
      throw refusal("failed", `${reasonOf(cause)}. Run the command again to continue`, cause);
    }
  }

  /**
   * Returns the volumes in the offsite backup that are still to be recovered, because the cluster does not
   * have them yet. Leaves out the volumes that were removed after the recovery began.
   */
  async #volumes({ isContinued, saved, repository, outcome, onStep }: Run): Promise<RecoveredVolume[]> {
    const { volumeRecords, offsiteRecords } = this.#options;
    const present = new Set(volumeRecords.holders().map(({ id }) => id));
    const volumes: RecoveredVolume[] = [];
    const setAside: RecoveredVolume[] = [];
    const services = desiredServices(saved);
    for (
      const { id, name, snapshot, generation, epoch, workload, target, ...volume } of withUniqueNames(
        saved.volumes,
      )
    ) {
      if (isContinued && !present.has(id) && offsiteRecords.isChangedSinceRecovery(volumeKeyOf(id))) {
        outcome.warnings.push(
          `volume "${name}" is not restored again, because it was removed after the recovery began; ` +
            "its data stays in the target until this backup expires",
        );
        continue;
      }
      if (snapshot !== "") outcome.volumesAtMs[name] = volume.atMs;
      else {
        outcome.problems.push(
          `volume "${name}" was never backed up; "volume remove --lost" discards its data, so that an empty volume can take its place`,
        );
      }
      if (present.has(id)) continue;
      const sizeBytes = snapshot === "" ? 0 : await repository.sizeOf(snapshot);
      const fill = async (dir: string, signal?: AbortSignal) => {
        onStep(`downloading volume ${name}`);
        using operation = this.#options.volumes.operations.begin(name, {
          kind: "restore",
          totalBytes: sizeBytes,
        });
        await repository.restore(snapshot, dir, { onProgress: operation.report, signal });
      };
      const directoriesAmong = (paths: readonly string[]) => repository.directoriesIn(snapshot, paths);
      const content = snapshot === ""
        ? undefined
        : { workload, target, sizeBytes, services, directoriesAmong, fill };
      const mirroring = content && mirroringOf(volume);
      const recovered = { id, name, generation, epoch, atMs: Number(volume.atMs), content, mirroring };
      const onNoSpace = (reason: string) => {
        delete outcome.volumesAtMs[name];
        outcome.problems.push(
          `${reason}; the volume was skipped because no workload uses it, and restic can read its files until this backup expires`,
        );
      };
      // Some volumes only preserve old or diverged data under a timestamped name. Recover those last, and
      // skip them if the disk has no space. They can be very large, because a restore fills the holes of a
      // sparse disk image.
      if (!volume.isUsed && workload === "" && endsWithTime(name)) setAside.push({ ...recovered, onNoSpace });
      else volumes.push(recovered);
    }
    return [...volumes, ...setAside];
  }

  /**
   * Recovers everything in the offsite backup other than the volumes. Returns the names of the recovered
   * applications.
   */
  async #complete(run: Run): Promise<string[]> {
    const { repository, snapshots, backup, saved, missing, outcome, isReadOnly, onStep } = run;
    const { nodeId, nodeName, images, imageRecords, offsiteRecords, scheduleClock, signal } = this.#options;
    const former = newestMark(snapshots)?.owner;
    const ownership = newOwnership(former === undefined ? [] : [former]);
    if (!isReadOnly) {
      onStep("marking the target, so that the old cluster stops writing there");
      // Record this cluster as the owner of the offsite repository, but only warn if that fails. A full or
      // locked repository must not keep the applications down.
      await claimTarget(repository, { ownership, snapshots }).catch((error) => {
        outcome.warnings.push(
          "the old cluster is not locked out of the target yet; the next backup tries again: " +
            `${reasonOf(error)}`,
        );
      });
    }
    const isChanged = (key: string) => offsiteRecords.isChangedSinceRecovery(key);
    const loading = { nodeId, nodeName, images, imageRecords, repository, isChanged, signal };
    for (const image of saved.images) {
      onStep(`loading image ${image.names.at(0) ?? image.digest}`);
      const problem = await loadImage(image, loading);
      if (problem !== undefined) outcome.problems.push(problem);
    }
    const applications = await recoverRecords(saved.records, {
      ...this.#options,
      isChanged,
      chooseImages: (name, services) => missing.ofApplication(name, services),
    });
    if (recoveredTokens(saved.records, this.#options.records).length > 0) {
      outcome.warnings.push(
        "the API tokens are quarantined, because you may have removed some after the backup; " +
          `list them with "hypercore node review ${RECOVERED_WRITER}", and accept them with "hypercore node confirm ${RECOVERED_WRITER}"`,
      );
    }
    for (const { id, request } of saved.workloads) await this.#start(id, request!, run);
    if (missing.needsDecision) return applications;
    // Enable offsite backups last, because a backup of a half-recovered cluster would become the newest
    // backup.
    if (!isReadOnly) {
      const target = { ...repository.target, hostKey: await repository.hostKey() };
      const { everySeconds, keep, keepDaily } = saved;
      const backupsAtMs = backupsIn(snapshots).map(({ atMs }) => BigInt(atMs));
      const progress = withBackup(offsiteRecords.progress(target), { label: backup.label, saved });
      await offsiteRecords.putProgress({ ...progress, backupsAtMs });
      await offsiteRecords.putSettings({
        target,
        everySeconds,
        keep,
        keepDaily,
        ...ownership,
        setAtMs: BigInt(scheduleClock()),
      });
    }
    await offsiteRecords.putRecovery(undefined);
    return applications;
  }

  async #start(
    id: string,
    saved: VmSpawnRequest,
    { isContinued, missing, outcome, onStep }: Run,
  ): Promise<void> {
    const { core, placer, signal } = this.#options;
    if (isContinued && core.isStopped(id)) return;
    const name = saved.name || id;
    const request = core.find(id).kind === "found" ? saved : await missing.ofWorkload(name, saved);
    if (request === undefined) return;
    onStep(`starting workload ${name}`);
    outcome.warnings.push(...directoryWarnings(name, request));
    // Drop the request's constraint to a specific node, because that node belonged to the lost cluster. Keep
    // the constraint if the workload mounts host directories there, because only the operator knows where
    // their data is now.
    const node = pinnedDirectories(request).length > 0 ? request.node : "";
    const { mounts, warnings } = recoverableMounts(name, request);
    outcome.warnings.push(...warnings);
    try {
      if (core.find(id).kind !== "found") await placer.place({ ...request, mounts, node }, { id, signal });
      outcome.running.push(name);
    } catch (error) {
      signal.throwIfAborted();
      outcome.problems.push(`workload "${name}": ${reasonOf(error)}`);
    }
  }

  /**
   * Waits for the rollout of a recovered application to finish. Adds its problems and warnings to `outcome`,
   * the result of the recovery.
   */
  async #follow(
    name: string,
    { missing, outcome, onStep, signal }: Pick<Run, "missing" | "outcome" | "onStep" | "signal">,
  ): Promise<void> {
    const { apps, urls } = this.#options;
    onStep(`starting application ${name}`);
    for (;; await sleep(POLL_MS, signal)) {
      const [record, rollout] = [apps.record(name), apps.rollout(name)?.value];
      if (record === undefined) return void outcome.problems.push(`application "${name}" does not exist`);
      if (rollout?.revision !== record.revision || rollout.phase === "rolling") continue;
      for (const { service } of apps.revisions.get(name, record.revision)?.services ?? []) {
        outcome.warnings.push(...directoryWarnings(`${name}/${service.name}`, service.template));
      }
      const { home, volumes } = apps.directories.get(name);
      if (home !== undefined || volumes.length > 0) {
        outcome.warnings.push(
          `"${name}" needs a new home node; run ${checkoutCommand(name, home)} as root on a node`,
        );
      }
      const hasBindMounts = apps.releases(name).some(({ service }) =>
        pinnedDirectories(service.template).length > 0
      );
      if (rollout.phase === "failed" && home !== undefined && hasBindMounts) {
        return void outcome.problems.push(
          `application "${name}" cannot start without the files of its bind mounts; run "hypercore checkout", copy those files to the node, and run "hypercore up"`,
        );
      }
      if (rollout.phase === "failed") {
        const number = apps.revisions.get(name, record.revision)?.number ?? "REVISION";
        const retry = missing.advice(name) ??
          `"${commandLine`hypercore rollback ${name} ${number}`}" tries again`;
        return void outcome.problems.push(`application "${name}": ${rollout.problem}; ${retry}`);
      }
      outcome.running.push(name);
      return void outcome.urls.push(...urls.of(name));
    }
  }

  /**
   * Throws `precondition` if the cluster already has applications, volumes or other objects, which a recovery
   * from an offsite backup could overwrite or conflict with.
   */
  #requireEmpty(): void {
    const { apps, core, volumeRecords, schedules, records, offsiteRecords } = this.#options;
    const found = Object.entries({
      applications: apps.names.size,
      workloads: core.list().length,
      volumes: volumeRecords.holders().length,
      schedules: schedules.list().length,
      secrets: records.list("secret/").length,
      "an offsite target": offsiteRecords.settings(),
    }).filter(([, amount]) => amount).map(([kind]) => kind);
    if (found.length === 0) return;
    const reason = `this cluster is not empty, because it has ${
      found.join(", ")
    }; use a new machine, or "backup offsite restore" for a volume`;
    throw refusal("precondition", reason);
  }
}

function chooseBackup(backups: readonly ClusterSnapshot[], atMs = Infinity): ClusterSnapshot {
  const backup = backups[indexAsOf(backups, atMs)];
  if (backup !== undefined) return backup;
  if (backups.length === 0) throw refusal("not-found", "the target has no backup");
  const oldest = new Date(Math.min(...backups.map((each) => each.atMs))).toISOString();
  throw refusal("not-found", `all backups are newer than the requested time; the oldest is from ${oldest}`);
}

/**
 * Renames volumes with duplicate names, which can occur after a partition. A volume that is in use keeps its
 * name.
 */
function withUniqueNames(volumes: readonly SavedVolume[]): SavedVolume[] {
  const taken = new Set<string>();
  return volumes.toSorted((a, b) => Number(b.isUsed) - Number(a.isUsed)).map((volume) => {
    let { name } = volume;
    for (let atMs = Number(volume.atMs); taken.has(name); atMs += 1000) {
      name = nameWithTime(volume.name, atMs);
    }
    taken.add(name);
    return { ...volume, name };
  });
}

function directoryWarnings(user: string, request: VmSpawnRequest): string[] {
  return pinnedDirectories(request).map((path) =>
    `"${user}" uses the bind mount "${path}", which is in no backup`
  );
}

function refusal(code: RuntimeError["code"], reason: string, cause?: unknown): RuntimeError {
  return cannot("recover", code, reason, { cause });
}

/**
 * Returns a workload's mounts without its anonymous volumes from releases up to 0.5.0, and a warning for each of
 * those. No offsite backup has them, so they would keep the workload from starting on its recovered volumes.
 */
export function recoverableMounts(
  name: string,
  { mounts }: Pick<VmSpawnRequest, "mounts">,
): { mounts: VmSpawnRequest["mounts"]; warnings: string[] } {
  const lost = mounts.filter(({ type, source }) => type === "volume" && isAnonymous(source));
  return {
    mounts: mounts.filter((mount) => !lost.includes(mount)),
    warnings: lost.map(({ source, target }) =>
      `workload "${name}" starts with an empty ${target}, because offsite backups do not include the volume "${source}"`
    ),
  };
}
