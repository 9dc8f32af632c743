/**
 * Backs up and restores all volumes of an application as of one instant, whether or not it is deployed.
 * restore_points.ts finds the restore points, and app_restores.ts restores one. data_images.ts knows which images belong to the data.
 */

import type { RecordSync } from "../../cluster/records/record_sync.ts";
import { mountedShares } from "../../spec/shares.ts";
import { writtenDirectories } from "../../spec/directories.ts";
import type { BackupRecords } from "../../storage/backups/backup_records.ts";
import type { Backups } from "../../storage/backups/backups.ts";
import type { RestorePoint } from "../../storage/backups/catalog.ts";
import type { HomeNodeRecords } from "../../storage/volumes/home_node_records.ts";
import type { NodeVolumes } from "../../storage/volumes/node_volumes.ts";
import type { AppStore } from "../store/app_store.ts";
import { notFound } from "../validation/check_application.ts";
import {
  type AppRestore,
  AppRestores,
  type AppRestoresOptions,
  type RestoreRequest,
} from "./app_restores.ts";
import type { ListedRestorePoints, RestorePoints, Source } from "./restore_points.ts";
import { unprotectedPathsOf } from "./unprotected_paths.ts";
import { readRegisters, requireUsable } from "./usable_volumes.ts";
import { create } from "@bufbuild/protobuf";
import { type Preview, PreviewSchema } from "../../../proto/gen/hypercore/v1/preview_pb.ts";
import { someOf } from "../../../runtime/lib/wording/repeats.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

const ONLY_OFFSITE = "a single machine has only offsite backups";

export interface AppBackupsOptions extends AppRestoresOptions {
  recordSync: Pick<RecordSync, "catchUpAll">;
  store: AppStore;
  restorePoints: RestorePoints;
  backups: Pick<Backups, "lead" | "isOnlyOffsite">;
  backupRecords: Pick<BackupRecords, "hasOffsiteTarget">;
  volumes: Pick<NodeVolumes, "restores">;
  homes: Pick<HomeNodeRecords, "all">;
}

/**
 * Creates, lists and restores the backups of applications. All methods throw `not-found` for an unknown
 * application.
 */
export class AppBackups {
  readonly #options: AppBackupsOptions;
  readonly #restores: AppRestores;

  constructor(options: AppBackupsOptions) {
    this.#options = options;
    this.#restores = new AppRestores(options);
  }

  /**
   * Whether backups are stored only at the offsite target, outside the cluster, and not on other nodes. That
   * is the case in a cluster of one machine. See {@linkcode Backups.isOnlyOffsite}.
   */
  get isOnlyOffsite(): boolean {
    return this.#options.backups.isOnlyOffsite;
  }

  get hasOffsiteTarget(): boolean {
    return this.#options.backupRecords.hasOffsiteTarget;
  }

  /**
   * Backs up an application now. Returns the new restore point with the names of its volumes, and the host
   * directories that the application mounts but that backups do not include. `unprotectedPaths` has those
   * with data that nobody has excluded. On a single machine, only a client with a scope can call this, and gets
   * an offsite backup.
   */
  async backUp(
    name: string,
    { scope, signal }: Omit<Source, "isOffsite">,
  ): Promise<RestorePoint & { folders: string[]; unprotectedPaths: string[]; warnings: string[] }> {
    const volumes = this.#volumesToBackUp(name, scope);
    const omitted = {
      folders: this.#directories(name),
      unprotectedPaths: unprotectedPathsOf(name, this.#options),
    };
    if (this.isOnlyOffsite && scope !== undefined) {
      return {
        ...await this.#options.restorePoints.createOffsite(name, { scope, signal }),
        ...omitted,
        warnings: [],
      };
    }
    const { atMs, nodes, warnings } = await this.#options.backups.lead(
      { volumes, isWhole: true },
      { signal },
    );
    // Fetch the latest cluster records from the volumes' primaries, which say where the new backups are
    // stored. The user's next command may ask this node to list these backups.
    const primaries = new Set(
      volumes.map(({ nodeId }) => nodeId).filter((id) => id !== this.#options.nodeId),
    );
    await Promise.all(Array.from(primaries, (id) => this.#options.recordSync.catchUpAll(id)));
    return {
      atMs,
      nodes: nodes.sort(),
      warnings,
      volumes: volumes.map(({ name }) => name),
      ...omitted,
    };
  }

  /** Returns what {@linkcode backUp} would do. Throws like it. */
  previewBackup(name: string, scope?: Source["scope"]): Preview {
    const paths = this.coveredFolders(name);
    const volumes = this.#volumesToBackUp(name, scope).map(({ name }) => paths[name] ?? name);
    const omitted = this.#directories(name);
    return create(PreviewSchema, {
      notes: [`the backup will contain ${someOf(volumes)}, from a single point in time`],
      warnings: omitted.length === 0 ? [] : [`the backup will not contain ${omitted.join(", ")}`],
    });
  }

  #volumesToBackUp(name: string, scope: Source["scope"]) {
    const action = `back up "${name}"`;
    if (this.isOnlyOffsite && scope === undefined) {
      throw cannot(action, "precondition", `${ONLY_OFFSITE}; run "hypercore backup offsite backup"`);
    }
    this.#requireKnown(name);
    const volumes = this.#options.restorePoints.currentVolumes(name);
    if (volumes.length === 0) {
      const excluded = this.#directories(name);
      const note = excluded.length > 0 ? ` on the nodes, and backups leave out ${excluded.join(", ")}` : "";
      throw cannot(action, "precondition", `it has no volumes${note}`);
    }
    requireUsable(volumes, { ...this.#options, application: name, action });
    return volumes;
  }

  /** Returns what {@linkcode restore} would do. See {@linkcode AppRestores.preview}. */
  async previewRestore(name: string, request: RestoreRequest): Promise<Preview> {
    this.#requireKnown(name);
    return await this.#restores.preview(name, request);
  }

  async list(name: string, source: Source): Promise<ListedRestorePoints> {
    this.#requireKnown(name);
    return await this.#options.restorePoints.list(name, source);
  }

  /** Restores an application from a restore point. See {@linkcode AppRestores.restore}. */
  async restore(name: string, request: RestoreRequest): Promise<AppRestore> {
    this.#requireKnown(name);
    const restored = await this.#restores.restore(name, request);
    return { ...restored, unchanged: [...restored.unchanged, ...this.#directories(name)] };
  }

  /**
   * Returns the path of each managed directory, by volume name. See `ListAppBackupsResponse.covered_folders`.
   */
  coveredFolders(name: string): Record<string, string> {
    return Object.fromEntries(
      this.#options.store.directories.get(name).volumes.map(({ volume, path }) => [volume, path]),
    );
  }

  /**
   * Clears the notices that an application's volumes were restored from a backup. Returns the names of the
   * volumes that had such a notice.
   */
  async acknowledge(name: string): Promise<string[]> {
    const { inventory, registers, volumes } = this.#options;
    this.#requireKnown(name);
    const existing = inventory.volumes(name).filter(({ state }) => state !== "deleted");
    const restored = (await readRegisters(existing, registers)).filter(({ restoredAtMs }) =>
      restoredAtMs > 0
    );
    for (const register of restored) await volumes.restores.acknowledge(register);
    return restored.map(({ name }) => name);
  }

  #requireKnown(name: string): void {
    const { store, inventory } = this.#options;
    if (!store.isKnown(name) && inventory.volumes(name).length === 0) throw notFound(name);
  }

  /**
   * Returns the data that an application's backups do not include: the host directories to which its services
   * write, and the addresses of the network shares that they mount.
   */
  #directories(name: string): string[] {
    return [
      ...new Set(
        this.#options.store.releases(name).flatMap((
          { service },
        ) => [...writtenDirectories(service.template), ...mountedShares(service.template)]),
      ),
    ];
  }
}
