import type { BackupContext } from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import { cannot, RuntimeError, wrapError } from "../../../runtime/lib/errors.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { isPartial } from "../../cluster/core/revision_key.ts";
import type { OnBehalf, Principal } from "../../rpc/principal.ts";
import type { BackupRecords } from "../../storage/backups/backup_records.ts";
import { indexAsOf } from "../../storage/backups/catalog.ts";
import {
  type InPlaceRestores,
  type RestoredInPlace,
  UndecidedRestore,
} from "../../storage/backups/in_place_restores.ts";
import { newerBackupProblem } from "../../storage/backups/unreachable_backups.ts";
import { checkVolumeRole } from "../../storage/volumes/managed_directory_access.ts";
import type { Registers } from "../../storage/volumes/registers.ts";
import type { VolumePrimary } from "../../storage/volumes/volume_records.ts";
import type { AppLocks } from "../store/app_locks.ts";
import type { AppStore } from "../store/app_store.ts";
import { isRecorded, type RunImage, runImages } from "../core/image_versions.ts";
import type { AppInventory } from "../inventory/mod.ts";
import type { DataImages } from "../versions/data_images.ts";
import { DeletedVolumes, type DeletedVolumesOptions } from "./deleted_volumes.ts";
import { downAdvice, stoppedAdvice, stoppedWarnings } from "../versions/image_advice.ts";
import { type AppRestorePoint, recordedImages, type RestorePoints, type Source } from "./restore_points.ts";
import { StoppedServices, type StoppedServicesOptions } from "./stopped_services.ts";
import { readRegisters, requireNoSharers, requireUsable } from "./usable_volumes.ts";
import { denied } from "../../rpc/scope.ts";
import type { Preview } from "../../../proto/gen/hypercore/v1/preview_pb.ts";
import { copyAdvice, copyPreview, type DataCopy, planCopy, requireCopyable } from "./data_copies.ts";
import { restorePreview } from "./restore_preview.ts";

export interface AppRestoresOptions
  extends
    Pick<StoppedServicesOptions, "watcher" | "replicaStops">,
    Pick<DeletedVolumesOptions, "nodeId" | "recreate"> {
  store: AppStore;
  locks: Pick<AppLocks, "take">;
  core: Pick<ClusterCore, "unreachable" | "list" | "replicas" | "hasMajority" | "nodes" | "isMember">;
  recordSync: Pick<RecordSync, "catchUpAll">;
  inventory: Pick<AppInventory, "volumes">;
  restorePoints: Pick<RestorePoints, "list" | "currentVolumes">;
  dataImages: DataImages;
  inPlace: Pick<InPlaceRestores, "lead">;
  backupRecords: Pick<BackupRecords, "hasOffsiteTarget">;
  registers: Pick<Registers, "records" | "read">;
}

/** Options for restoring an application. See the protobuf message `RestoreAppRequest`. */
export interface RestoreRequest extends OnBehalf, Source {
  /**
   * Restores the newest restore point at or before this time, in milliseconds since the epoch. Defaults to
   * the newest one overall.
   */
  atMs?: number;
  /** The application whose data is copied; by default the restored one gets its own. */
  from?: string;
  acceptsUnknownImages?: boolean;
  acceptsLowerMinimum?: boolean;
  client?: Principal;
}

/**
 * Result of restoring an application's volumes from a backup. The fields are documented in the protobuf
 * message `RestoreAppResponse`.
 */
export interface AppRestore {
  /** Time of the restore point that was restored, in milliseconds since the epoch. */
  atMs: number;
  volumes: { name: string; node: string; keptAs: string; isRecreated: boolean }[];
  unchanged: string[];
  problems: string[];
  stoppedServices: string[];
  advice: string[];
}

/** A restore that has passed all checks. */
interface RestorePlan {
  restorePoint: AppRestorePoint;
  /** The restore points before the chosen one, oldest first. */
  earlier: AppRestorePoint[];
  contexts: ReadonlyMap<string, BackupContext>;
  /**
   * The existing volumes whose data is replaced. `sourceId` is the id in the backup. It differs from `id` if
   * the backed-up volume was deleted and a new volume has its name.
   */
  replaced: (VolumePrimary & { sourceId: string })[];
  deleted: AppRestorePoint["volumes"];
  stopped: StoppedServices;
  /** The images that the restore point records. Empty if they are unknown. */
  recorded: RunImage[];
  /** Set if the data is that of another application. The restore point then lists the volumes that get it. */
  copy?: DataCopy;
}

type Run = RestoreRequest & { application: string; action: string };

/** Restores the volumes of applications from restore points. */
export class AppRestores {
  readonly #options: AppRestoresOptions;

  constructor(options: AppRestoresOptions) {
    this.#options = options;
  }

  /**
   * Restores the newest restore point at or before `atMs`. Throws `not-found` if there is none, and
   * `unavailable` if a required node is unreachable. Throws `precondition` if the restore point is damaged,
   * if a rollout is in progress, or if another application uses one of the volumes.
   */
  async restore(application: string, request: RestoreRequest): Promise<AppRestore> {
    const { locks, dataImages, nodeId } = this.#options;
    const run = runOf(application, request);
    const lock = await locks.take(application, run);
    try {
      const plan = await this.#plan(run);
      const before = {
        imagesBefore: [...dataImages.of(application), ...dataImages.lastDeployed(application)],
        stoppedBefore: dataImages.leftStopped(application),
      };
      const { keptAs, problems, warnings } = await this.#carryOut(plan, run);
      const { restorePoint: { atMs, volumes }, deleted, stopped, copy } = plan;
      const primaries = volumes.flatMap(({ name }) => this.#options.registers.records.holders(name));
      await readRegisters(primaries, this.#options.registers);
      return {
        atMs,
        volumes: primaries.map(({ name, nodeName }) => ({
          name,
          node: nodeName,
          keptAs: keptAs[name] ?? "",
          isRecreated: deleted.some((each) => each.name === name),
        })),
        unchanged: copy?.left ??
          this.#options.restorePoints.currentVolumes(application).map(({ name }) => name)
            .filter((name) => !volumes.some((each) => each.name === name)),
        problems: [
          ...this.#missingVolumes(plan),
          ...this.#unavailablePaths(primaries, { ...run, deleted }),
          ...problems,
        ],
        stoppedServices: stopped.images().map(({ service }) => service),
        advice: [
          ...warnings.map((text) => `warning: ${text}`),
          ...this.#nodeAdvice(plan, run),
          ...copy ? copyAdvice(copy, this.#options.store) : this.#advice(plan, { ...run, ...before }),
        ],
      };
    } finally {
      await lock.release(nodeId);
    }
  }

  /** Returns what {@linkcode restore} would do. Throws like it, but does not require consent. */
  async preview(application: string, request: RestoreRequest): Promise<Preview> {
    const { locks, store } = this.#options;
    const run = runOf(application, { ...request, acceptsUnknownImages: true });
    // Taking the lock fetches the records that the previous command wrote on another node.
    await (await locks.take(application, run)).release();
    const { restorePoint: { atMs, volumes }, recorded, stopped, copy } = await this.#plan(run);
    if (copy !== undefined) return copyPreview(copy, atMs);
    const isRestored = (volume: string) => volumes.some(({ name }) => name === volume);
    return restorePreview({
      atMs,
      folders: store.directories.get(application).volumes.filter(({ volume }) => isRestored(volume)).map((
        { path },
      ) => path),
      hasImages: recorded.length > 0,
      application,
      stoppedWarnings: stoppedWarnings({ recorded, differing: stopped.images() }),
    });
  }

  async #plan(run: Run): Promise<RestorePlan> {
    const { store, restorePoints } = this.#options;
    const { application, from, action, client, scope } = run;
    if (from !== undefined) requireCopyable({ application, from, action }, this.#options);
    const check = { ...this.#options, application, action, scope };
    const record = store.record(application);
    const rollout = store.rollout(application)?.value;
    if (record?.isRemoving) throw cannot(action, "precondition", "it is being removed");
    if (record !== undefined && (rollout?.revision !== record.revision || rollout.phase === "rolling")) {
      throw cannot(action, "precondition", "a rollout is in progress; repeat this when it has finished");
    }
    const current = restorePoints.currentVolumes(application);
    for (const { name } of current) checkVolumeRole(name, { verb: "restore", client });
    requireUsable(record === undefined ? [] : current, check);
    const { restorePoint: chosen, earlier } = await this.#choose({
      ...run,
      application: from ?? application,
    });
    const copy = from === undefined ? undefined : planCopy(chosen, { ...this.#options, ...run, from });
    const restorePoint = copy ? { ...chosen, volumes: copy.volumes, missingIds: [] } : chosen;
    const names = restorePoint.volumes.map(({ name }) => name);
    for (const name of [...names, ...copy?.parts.map(({ sourceName }) => sourceName) ?? []]) {
      checkVolumeRole(name, { verb: "restore", client });
      // An administrator can have given the application a volume from outside the token's scope.
      if (scope?.owns(name) === false) {
        throw denied("restore volume", name, "only the volumes in the scope can be restored");
      }
      scope?.requireResource("volume", name);
    }
    const replaced = restorePoint.volumes.flatMap((source) => this.#primariesFor(source, run));
    requireUsable(replaced, check);
    requireNoSharers(names, check);
    const contexts = await restorePoint.readContexts();
    // The point of a copy is that the application's own images run on the other's data.
    const recorded = copy ? [] : recordedImages(application, contexts.values());
    if (recorded.length === 0 && !copy && !run.acceptsUnknownImages) {
      const reason =
        "the restore point does not record its images, so the services could start on the data of another version; " +
        '"hypercore backup restore --yes" confirms that';
      throw cannot(action, "precondition", reason);
    }
    const stopped = new StoppedServices(application, {
      ...this.#options,
      recorded,
      volumes: names,
      action,
      by: run.by,
    });
    stopped.check();
    const deleted = restorePoint.volumes.filter(({ name }) => !replaced.some((each) => each.name === name));
    return { restorePoint, earlier, contexts, replaced, deleted, stopped, recorded, copy };
  }

  async #choose({ application, action, atMs = Infinity, isOffsite, scope, signal }: Run) {
    const { restorePoints, unreachable, newer } = await this.#options.restorePoints.list(application, {
      isOffsite,
      scope,
      signal,
    });
    const otherWay = this.#options.backupRecords.hasOffsiteTarget && !isOffsite
      ? "; add --offsite to use an offsite backup"
      : "";
    if (unreachable.length > 0) throw cannot(action, "unavailable", unreachable[0] + otherWay);
    const index = indexAsOf(restorePoints, atMs);
    const restorePoint = restorePoints[index];
    if (restorePoint === undefined) {
      const reason = noRestorePoint(application, { oldest: restorePoints.at(0), isOffsite });
      throw cannot(action, "not-found", reason + otherWay);
    }
    const problem = newerBackupProblem(newer, { chosenMs: restorePoint.atMs, wantedMs: atMs });
    if (problem !== undefined) throw cannot(action, "unavailable", problem + otherWay);
    if (restorePoint.isLost) {
      const reason = `its backup of ${new Date(restorePoint.atMs).toISOString()} is damaged; ` +
        `use --at to choose another one from "${commandLine`hypercore backup list ${application}`}"`;
      throw cannot(action, "precondition", reason + otherWay);
    }
    return { restorePoint, earlier: restorePoints.slice(0, index) };
  }

  /**
   * Returns the existing volumes that have the same name as a backed-up volume. Throws `precondition` if one
   * of them does not belong to the application being restored.
   */
  #primariesFor({ id: sourceId, name }: { id: string; name: string }, { application, action }: Run) {
    const { registers, inventory } = this.#options;
    const primaries = registers.records.holders(name);
    const isOwn = ({ id }: VolumePrimary) =>
      id === sourceId ||
      inventory.volumes(application).some((each) =>
        each.id === id && (each.isOwned || each.state === "used")
      );
    if (primaries.every(isOwn)) return primaries.map((primary) => ({ ...primary, sourceId }));
    const reason = `its volume "${name}" was deleted, and a volume that it does not own has that name now; ` +
      `deploy "${application}" first if it should use that volume`;
    throw cannot(action, "precondition", reason);
  }

  /**
   * Performs a planned restore. Deleted volumes are recreated only after the data of the existing volumes has
   * been copied, so that most failures leave everything unchanged.
   */
  async #carryOut(plan: RestorePlan, run: Run): Promise<RestoredInPlace> {
    const { restorePoint: { atMs }, replaced, stopped } = plan;
    const { application, isOffsite, acceptsLowerMinimum = false, signal } = run;
    const deleted = new DeletedVolumes(application, {
      ...this.#options,
      ...plan,
      atMs,
      isOffsite,
      acceptsLowerMinimum,
    });
    let preparing: Promise<void> | undefined;
    const prepare = () => preparing = stopped.stop(signal).then(() => deleted.recreate(plan.deleted, signal));
    try {
      if (replaced.length === 0) {
        return await prepare().then(() => ({
          keptAs: {},
          problems: deleted.problems,
          warnings: deleted.warnings,
        }));
      }
      const primaries = Object.fromEntries(replaced.map(({ id, nodeId }) => [id, nodeId]));
      const { keptAs, problems, warnings } = await this.#options.inPlace.lead(primaries, {
        atMs,
        isOffsite,
        acceptsLowerMinimum,
        sources: Object.fromEntries(replaced.map(({ id, sourceId }) => [id, sourceId])),
        parts: plan.copy?.parts,
        skipsHealth: stopped.images().length > 0,
        onCopied: prepare,
        signal,
      });
      return {
        keptAs,
        problems: [...deleted.problems, ...problems],
        warnings: [...deleted.warnings, ...warnings],
      };
    } catch (error) {
      if (error instanceof UndecidedRestore) throw error;
      await preparing?.catch(() => {}); // Wait for `preparing` to settle. Its failure is already reported through `error`.
      if (deleted.recreated.length > 0) {
        const suffix = `. Only these deleted volumes are back: ${deleted.recreated.join(", ")}. ` +
          "Repeat the restore before you start the application";
        throw wrapError(error, error instanceof RuntimeError ? error.code : "failed", { suffix });
      }
      await stopped.undo().catch((cause) => {
        const suffix =
          `. Some services are still stopped; run "${commandLine`hypercore start ${application}`}"`;
        throw wrapError(error, "failed", { suffix, cause });
      });
      throw error;
    }
  }

  /** Returns a sentence for each volume of the restore point that could not be restored. */
  #missingVolumes({ restorePoint }: RestorePlan): string[] {
    return restorePoint.missingIds.map((id) => {
      const name = this.#options.registers.records.get(id)?.name;
      return name === undefined
        ? "one volume of the restore point was not restored, because its backups were deleted"
        : `volume "${name}" was not restored, because its backups were deleted or it no longer belongs to the application`;
    });
  }

  /**
   * After a restore, returns a warning for each managed directory whose files cannot be read at its path, for
   * example because its volume is on another node. Skips directories whose volume is on the same node,
   * because that node reports their problems itself.
   */
  #unavailablePaths(
    restored: readonly VolumePrimary[],
    { application, deleted }: Run & Pick<RestorePlan, "deleted">,
  ): string[] {
    const { store, registers } = this.#options;
    const home = registers.records.homes.of(application);
    return restored.flatMap(({ name, nodeId, nodeName }) => {
      const managed = home?.folders.find(({ volume }) => volume === name);
      if (managed !== undefined) {
        const reason = `${managed.path} cannot be read on ${
          home!.node
        } until its volume is back from ${nodeName}`;
        return home!.isLost || home!.nodeId === nodeId ? [] : [reason];
      }
      const former = store.directories.get(application).volumes.find(({ volume }) => volume === name);
      if (former === undefined || !deleted.some((each) => each.name === name)) return [];
      return [
        `${former.path} is no longer a managed directory; "hypercore cp --at" fetches its files from ${name}`,
      ];
    });
  }

  /**
   * Returns advice for each deleted volume that the restore has recreated, if the volume may have been on a
   * different node before. In that case, `hypercore up` could fail because of a placement constraint.
   */
  #nodeAdvice({ deleted, contexts, restorePoint }: RestorePlan, { application, isOffsite }: Run): string[] {
    const { core, registers } = this.#options;
    if (core.nodes().length === 1) return [];
    const again = restoreCommand(application, { isOffsite, atMs: restorePoint.atMs });
    return deleted.flatMap(({ id, name }) =>
      registers.records.holders(name).filter(({ nodeId }) => nodeId !== contexts.get(id)?.nodeId).map((
        { nodeName },
      ) =>
        `${name} may have been on another node than ${nodeName}. If "hypercore up" is rejected for that reason, ` +
        `delete the restored data with "${commandLine`hypercore volume remove ${name}`}", and then run "hypercore up" and "${again}"`
      )
    );
  }

  #advice(
    { recorded, stopped, earlier }: RestorePlan,
    { application, imagesBefore, stoppedBefore, isOffsite }: Run & {
      imagesBefore: readonly RunImage[];
      stoppedBefore: readonly string[];
    },
  ): string[] {
    const { store, registers } = this.#options;
    if (store.record(application) !== undefined) {
      const differing = stopped.images();
      // Services that an earlier restore left stopped, and whose images match this restore point, can be
      // started again.
      const matching = stoppedBefore.filter((name) => !differing.some(({ service }) => service === name));
      const starts = matching.map((name) =>
        `${name} is still stopped. Start it with: ${commandLine`hypercore start ${application}/${name}`}`
      );
      if (differing.length === 0) return starts;
      const revision = store.revisions.list(application).find(({ key, value }) => {
        const images = runImages(value.services);
        return !isPartial(key) && images.length > 0 && images.every((image) => isRecorded(image, recorded));
      });
      return [
        ...starts,
        ...stoppedAdvice(application, { recorded, differing, revision: revision?.value.number }),
      ];
    }
    // Point out volumes that only earlier restore points contain. A backup made after `down -v` lacks the
    // deleted volumes, so after restoring it, `up` would create them empty.
    const lastTimes = new Map(
      earlier.flatMap(({ atMs, volumes }) => volumes.map(({ name }) => [name, atMs])),
    );
    const absent = [...lastTimes].filter(([name]) => registers.records.holders(name).length === 0).map((
      [name, atMs],
    ) =>
      `${name} was deleted before this backup. To get it back: ${
        restoreCommand(application, { isOffsite, atMs })
      }`
    );
    const differing = imagesBefore.filter((image) => !isRecorded(image, recorded));
    return [...absent, ...downAdvice(application, { recorded, differing })];
  }
}

function runOf(application: string, request: RestoreRequest): Run {
  const action = request.from ? `copy "${request.from}" to "${application}"` : `restore "${application}"`;
  return { ...request, application, action };
}

function noRestorePoint(
  name: string,
  { oldest, isOffsite }: { oldest?: AppRestorePoint; isOffsite: boolean },
): string {
  const kind = isOffsite ? "offsite backup" : "backup";
  return oldest === undefined
    ? `it has no ${kind} of its volumes from a single point in time; ` +
      `"${commandLine`hypercore backup ${isOffsite ? ["offsite", "backup"] : name}`}" makes one`
    : `its oldest ${kind} is from ${new Date(oldest.atMs).toISOString()}; ` +
      `"${commandLine`hypercore backup list ${name} ${isOffsite ? "--offsite" : []}`}" lists them`;
}

function restoreCommand(
  application: string,
  { isOffsite, atMs }: { isOffsite: boolean; atMs: number },
): string {
  const flags = [...isOffsite ? ["--offsite"] : [], "--at", new Date(atMs).toISOString()];
  return commandLine`hypercore backup restore ${application} ${flags}`;
}
