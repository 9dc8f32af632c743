import type { BackupRecords } from "../../storage/backups/backup_records.ts";
import type { Backups } from "../../storage/backups/backups.ts";
import type { InPlaceRestores } from "../../storage/backups/in_place_restores.ts";
import type { OffsiteBackups } from "../../storage/backups/restorer.ts";
import {
  indexAsOf,
  offsiteRestorePoints,
  type RestorePoint,
  restorePointsOf,
} from "../../storage/backups/catalog.ts";
import type { VolumeRepositories } from "../../storage/backups/volume_repositories.ts";
import type { ClusterCore } from "../../cluster/state/core/cluster_core.ts";
import type { OnBehalf, Principal } from "../../rpc/principal.ts";
import { checkVolumeRole } from "../../storage/volumes/covered_access.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import { hasEnded } from "../../cluster/state/core/instances.ts";
import { commonFolder, dataPaths, writtenFolders } from "../../spec/folders.ts";
import { isWithin, requestedVolumes } from "../../spec/mounts.ts";
import { owningApplication } from "../../spec/replica_name.ts";
import type { NodeVolumes } from "../../storage/volumes/node_volumes.ts";
import type { Registers } from "../../storage/volumes/registers.ts";
import type { AppLocks } from "./app_locks.ts";
import type { AppStore } from "./app_store.ts";
import type { AppVolumes, UsedVolume } from "./app_volumes.ts";
import { notFound, refusal } from "./check_application.ts";
import { adviseNodeLost } from "../../spec/advice.ts";

const ONLY_OFFSITE = "a single machine has only offsite backups";
const WAY_OUT = `bring it back, or if it does not return, ${adviseNodeLost()}`;

export interface AppBackupsOptions {
  nodeId: string;
  recordSync: Pick<RecordSync, "catchUpAll">;
  store: Pick<AppStore, "record" | "rollout" | "releases" | "folders">;
  appVolumes: Pick<AppVolumes, "used">;
  locks: Pick<AppLocks, "take">;
  core: Pick<ClusterCore, "unreachable" | "list">;
  backups: Pick<Backups, "lead" | "isOnlyOffsite">;
  inPlace: Pick<InPlaceRestores, "lead">;
  repositories: Pick<VolumeRepositories, "catalogs">;
  backupRecords: Pick<BackupRecords, "places" | "hasOffsiteTarget">;
  offsite: Pick<OffsiteBackups, "volumeTimes">;
  registers: Pick<Registers, "records" | "read">;
  volumes: Pick<NodeVolumes, "restores">;
}

/** Result of a restore of an application. */
export interface AppRestore {
  /** Time of the data, milliseconds since the epoch. */
  atMs: number;
  /** `keptAs` is the name of the volume with the replaced data; empty if there was none. */
  volumes: { name: string; node: string; keptAs: string }[];
  /** Volumes and folders of nodes that the restore point does not have. */
  unchanged: string[];
  /** Why replicas do not serve afterwards, and which volumes lack copies. */
  problems: string[];
}

/** Whether restore points come from the offsite target, or else from the nodes. */
interface Source {
  isOffsite: boolean;
  signal: AbortSignal;
}

/** Backs up and restores all volumes of an application as of one moment. All methods throw `not-found` for an unknown application. */
export class AppBackups {
  readonly #options: AppBackupsOptions;

  constructor(options: AppBackupsOptions) {
    this.#options = options;
  }

  /** See {@linkcode Backups.isOnlyOffsite}. */
  get isOnlyOffsite(): boolean {
    return this.#options.backups.isOnlyOffsite;
  }

  get hasOffsiteTarget(): boolean {
    return this.#options.backupRecords.hasOffsiteTarget;
  }

  /** Makes a backup now. Returns its restore point with the names of the volumes, and the folders of nodes, which no backup has. */
  async backUp(
    name: string,
    signal: AbortSignal,
  ): Promise<RestorePoint & { folders: string[]; warnings: string[] }> {
    const action = `back up "${name}"`;
    if (this.isOnlyOffsite) {
      throw refusal(action, "precondition", `${ONLY_OFFSITE}; run "hypercore offsite backup"`);
    }
    const volumes = this.#reachable(name, action);
    const { atMs, nodes, warnings } = await this.#options.backups.lead({ volumes, isWhole: true }, {
      signal,
    });
    // The holders have written where the backups are, which the next command may ask this node.
    const holders = new Set(volumes.map(({ nodeId }) => nodeId).filter((id) => id !== this.#options.nodeId));
    await Promise.all(Array.from(holders, (id) => this.#options.recordSync.catchUpAll(id)));
    return {
      atMs,
      nodes: nodes.sort(),
      warnings,
      volumes: volumes.map(({ name }) => name),
      folders: this.#folders(name),
    };
  }

  /**
   * Returns the restore points, with the names of their volumes, oldest first. `unreachable` has a sentence for each
   * volume of which no backup can be reached.
   */
  async list(
    name: string,
    source: Source,
  ): Promise<{ restorePoints: RestorePoint[]; unreachable: string[] }> {
    return await this.#restorePoints(this.#volumes(name), source);
  }

  /**
   * Puts the volumes back to the newest restore point up to `atMs`, in milliseconds since the epoch. Throws `not-found` if there is none,
   * `precondition` if it is lost, during a rollout or while another application uses a covered folder, and `unavailable` if a node that it needs is unreachable.
   */
  async restore(
    name: string,
    { atMs = Infinity, isOffsite, ...options }: OnBehalf & Source & { atMs?: number; client?: Principal },
  ): Promise<AppRestore> {
    const { store, locks, inPlace } = this.#options;
    const { signal } = options;
    const action = `restore "${name}"`;
    const lock = await locks.take(name, { action, ...options });
    try {
      const all = this.#reachable(name, action);
      for (const each of all) checkVolumeRole(each.name, { verb: "restore", client: options.client });
      const [record, rollout] = [store.record(name)!, store.rollout(name)?.value];
      if (record.isRemoving) throw refusal(action, "precondition", "it is being removed");
      if (rollout?.revision !== record.revision || rollout.phase === "rolling") {
        throw refusal(action, "precondition", "a rollout is in progress; repeat this when it has ended");
      }
      const { restorePoints, unreachable } = await this.#restorePoints(all, { isOffsite, signal });
      const otherWay = this.hasOffsiteTarget && !isOffsite ? "; --offsite takes an offsite backup" : "";
      if (unreachable.length > 0) throw refusal(action, "unavailable", unreachable[0] + otherWay);
      const restorePoint = restorePoints[indexAsOf(restorePoints, atMs)];
      if (restorePoint === undefined) {
        throw refusal(
          action,
          "not-found",
          noRestorePoint(name, { oldest: restorePoints.at(0), isOffsite }) + otherWay,
        );
      }
      if (restorePoint.isLost) {
        const reason = `its backup of ${new Date(restorePoint.atMs).toISOString()} is damaged; ` +
          `--at takes another one of "hypercore backups ${name}"`;
        throw refusal(action, "precondition", reason + otherWay);
      }
      const chosen = all.filter(({ name }) => restorePoint.volumes.includes(name));
      this.#requireNoSharers(name, { volumes: restorePoint.volumes, action });
      const holders = Object.fromEntries(chosen.map(({ id, nodeId }) => [id, nodeId]));
      const { keptAs, problems } = await inPlace.lead(holders, {
        atMs: restorePoint.atMs,
        isOffsite,
        signal,
      });
      await this.#read(chosen);
      return {
        atMs: restorePoint.atMs,
        volumes: chosen.map(({ name, nodeName }) => ({ name, node: nodeName, keptAs: keptAs[name] })),
        unchanged: [
          ...all.filter((each) => !chosen.includes(each)).map(({ name }) => name),
          ...this.#folders(name),
        ],
        problems,
      };
    } finally {
      await lock.release();
    }
  }

  /** See `ListAppBackupsResponse.covered_folders`. */
  coveredFolders(name: string): Record<string, string> {
    return Object.fromEntries(
      this.#options.store.folders(name).volumes.map(({ volume, path }) => [volume, path]),
    );
  }

  /** Ends the announcements of restores. Returns the names of the volumes that had one. */
  async acknowledge(name: string): Promise<string[]> {
    const restored = (await this.#read(this.#volumes(name))).filter(({ restoredAtMs }) => restoredAtMs > 0);
    for (const register of restored) await this.#options.volumes.restores.acknowledge(register);
    return restored.map(({ name }) => name);
  }

  /** Throws `precondition` if a workload of another owner would go back in time with one of these volumes. */
  #requireNoSharers(name: string, { volumes, action }: { volumes: readonly string[]; action: string }): void {
    const { core, registers } = this.#options;
    const home = registers.records.homes.of(name);
    const folders = (home?.folders ?? []).filter(({ volume }) => volumes.includes(volume));
    for (const { nodeId, workload, workload: { sourceRequest: request } } of core.list()) {
      if (request === undefined || workload.status === "stopped" || hasEnded(workload)) continue;
      const owner = owningApplication(request) || workload.id;
      const binds = (path: string) =>
        request.mounts.some(({ type, source }) => type === "bind" && isWithin(source, path)) ||
        commonFolder([path], dataPaths(request)) !== undefined;
      const used = folders.find(({ path, volume }) =>
        requestedVolumes(request).includes(volume) || (nodeId === home!.nodeId && binds(path))
      );
      if (used === undefined || owner === name) continue;
      const ways = `first run "hypercore stop ${owner}", or fetch single files with "hypercore cp --at"`;
      throw refusal(
        action,
        "precondition",
        `${owner} uses ${used.path} too, whose files would all go back; ${ways}`,
      );
    }
  }

  /** Returns the current values of the registers, so that this node does not show older ones until their records arrive. */
  #read(volumes: readonly UsedVolume[]) {
    const { registers } = this.#options;
    const known = volumes.flatMap(({ id }) => registers.records.get(id) ?? []);
    return Promise.all(known.map(async (register) => (await registers.read(register)).value));
  }

  async #restorePoints(
    volumes: readonly UsedVolume[],
    { isOffsite, signal }: Source,
  ): ReturnType<AppBackups["list"]> {
    const { restorePoints, unreachable = [] } = isOffsite
      ? { restorePoints: offsiteRestorePoints(volumes, await this.#options.offsite.volumeTimes(signal)) }
      : await this.#onNodes(volumes, signal);
    const named = restorePoints.map((restorePoint) => ({
      ...restorePoint,
      volumes: volumes.filter(({ id }) => restorePoint.volumes.includes(id)).map(({ name }) => name),
    }));
    return { restorePoints: named, unreachable };
  }

  /** Returns the restore points on nodes, with the ids of their volumes. */
  async #onNodes(volumes: readonly UsedVolume[], signal: AbortSignal): ReturnType<AppBackups["list"]> {
    const unreachable: string[] = [];
    const { repositories, backupRecords } = this.#options;
    const hasPlans = volumes.some(({ plan }) => plan !== undefined);
    const histories = await Promise.all(volumes.map(async ({ id, name, createdAtMs, plan }) => {
      const catalogs = await repositories.catalogs(id, signal);
      const places = backupRecords.places(id).map(({ nodeName }) => `"${nodeName}"`).join(" and ");
      if (catalogs.length === 0 && places !== "") {
        unreachable.push(
          `the backups of volume "${name}" are on ${places}, which cannot be reached; ${WAY_OUT}`,
        );
      }
      const listed = (kind: "backups" | "lost") =>
        catalogs.flatMap(({ place, catalog }) =>
          catalog[kind].map(({ atMs, volumes }) => ({ atMs: Number(atMs), volumes, node: place.nodeName }))
        );
      return {
        id,
        createdAtMs,
        isRequired: plan !== undefined || !hasPlans,
        backups: listed("backups"),
        lost: listed("lost"),
      };
    }));
    const intact = new Map(restorePointsOf(histories).map((each) => [each.atMs, each]));
    const restorePoints = restorePointsOf(
      histories.map((each) => ({ ...each, backups: [...each.backups, ...each.lost] })),
    )
      .map((each) => intact.get(each.atMs) ?? { ...each, isLost: true });
    return { restorePoints, unreachable: unreachable.sort() };
  }

  #volumes(name: string): UsedVolume[] {
    const { store, appVolumes } = this.#options;
    if (store.record(name) !== undefined) return appVolumes.used(name);
    throw notFound(name);
  }

  /** Returns the volumes of an application. Throws if it has none, or if it is not certain that each is on one reachable node. */
  #reachable(application: string, action: string): UsedVolume[] {
    const volumes = this.#volumes(application);
    if (volumes.length === 0) throw refusal(action, "precondition", "it has no volumes");
    for (const { id, name, nodeId, nodeName } of volumes) {
      if (volumes.some((other) => other.name === name && other.id !== id)) {
        throw refusal(
          action,
          "precondition",
          `two nodes have a volume "${name}"; "hypercore volume remove --node" deletes one with its data`,
        );
      }
      if (this.#options.core.unreachable([nodeId]).length > 0) {
        const reason = `node "${nodeName}" with volume "${name}" is unreachable; ${WAY_OUT}`;
        throw refusal(action, "unavailable", reason);
      }
    }
    return volumes;
  }

  #folders(name: string): string[] {
    return [
      ...new Set(
        this.#options.store.releases(name).flatMap(({ service }) => writtenFolders(service!.template!)),
      ),
    ];
  }
}

function noRestorePoint(
  name: string,
  { oldest, isOffsite }: { oldest?: RestorePoint; isOffsite: boolean },
): string {
  const kind = isOffsite ? "offsite backup" : "backup";
  return oldest === undefined
    ? `it has no ${kind} of its volumes from a single point in time; ` +
      `"hypercore ${isOffsite ? "offsite backup" : `backup ${name}`}" makes one`
    : `its oldest ${kind} is from ${new Date(oldest.atMs).toISOString()}; ` +
      `"hypercore backups ${name}${isOffsite ? " --offsite" : ""}" lists them`;
}
