import type { BackupContext } from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { NodeBackups } from "../../storage/backups/mod.ts";
import type { Registers } from "../../storage/volumes/registers.ts";
import type { VolumePrimary } from "../../storage/volumes/volume_records.ts";
import type { AppStore } from "../store/app_store.ts";

export interface DeletedVolumesOptions {
  nodeId: string;
  store: Pick<AppStore, "directories" | "groupWith">;
  core: Pick<ClusterCore, "nodes">;
  registers: Pick<Registers, "records">;
  recordSync: Pick<RecordSync, "catchUpAll">;
  recreate: NodeBackups["recreate"];
  /** Time of the restore point, in milliseconds since the epoch. */
  atMs: number;
  isOffsite: boolean;
  acceptsLowerMinimum: boolean;
  contexts: ReadonlyMap<string, BackupContext>;
  /**
   * The volumes of the restore point that still exist. `sourceId` is the volume's id in the restore point.
   */
  replaced: readonly (VolumePrimary & { sourceId: string })[];
}

/** Recreates the deleted volumes of one restore point. The caller must hold the application's lock. */
export class DeletedVolumes {
  /** Names of the volumes that have been recreated so far. */
  readonly recreated: string[] = [];
  /** Messages about recreated volumes that cannot be read. */
  readonly problems: string[] = [];
  /** Messages about recreated volumes that have too few copies, or a lowered minimum. */
  readonly warnings: string[] = [];
  readonly #application: string;
  readonly #options: DeletedVolumesOptions;

  constructor(application: string, options: DeletedVolumesOptions) {
    this.#application = application;
    this.#options = options;
  }

  /**
   * Recreates the volumes from their backups, one after another. Errors from the nodes that do the work are
   * rethrown.
   */
  async recreate(volumes: readonly { id: string; name: string }[], signal: AbortSignal): Promise<void> {
    const { recreate, recordSync, atMs, isOffsite, acceptsLowerMinimum } = this.#options;
    for (const { id, name } of volumes) {
      const nodeId = this.#nodeFor({ id, name });
      const request = { id, name, atMs: BigInt(atMs), isOffsite, acceptsLowerMinimum };
      const messages = await recreate(request, { nodeId, signal });
      this.problems.push(...messages.problems);
      this.warnings.push(...messages.warnings);
      this.recreated.push(name);
      if (nodeId !== this.#options.nodeId) await recordSync.catchUpAll(nodeId);
      await this.#register(name);
    }
  }

  /**
   * Chooses the node on which to recreate a volume, so that its services can mount it together with their
   * other volumes.
   */
  #nodeFor({ id, name }: { id: string; name: string }): string {
    const { store, core, registers: { records }, contexts, replaced, nodeId: selfId } = this.#options;
    const group = store.groupWith(this.#application, name)?.volumes ?? [];
    const formerNodeId = contexts.get(id)?.nodeId;
    const neighbors = replaced.filter(({ sourceId }) => contexts.get(sourceId)?.nodeId === formerNodeId)
      .map(({ nodeId }) => nodeId);
    // Prefer the node that had the deleted volume at the time of the backup. But if the other volumes that
    // were on that node have all moved since, prefer their new nodes. This is a guess, because a removed
    // application no longer says which volumes must share a node.
    const hasStayed = neighbors.length === 0 || neighbors.includes(formerNodeId ?? "");
    const preferred = [
      ...group.flatMap((volume) => records.holders(volume)).map(({ nodeId }) => nodeId),
      ...hasStayed ? [formerNodeId] : [],
      ...neighbors,
      records.homes.nodeOf(this.#application)?.nodeId,
    ];
    const usable = core.nodes().filter(({ life, header }) => life === "live" && !header?.cordoned);
    return preferred.find((nodeId) => usable.some((node) => node.id === nodeId)) ?? selfId;
  }

  /**
   * Records a recreated volume in the application's record of host directories, so that the next deployment
   * treats the volume's data as current. The volume keeps the backup settings, and is no longer marked as
   * outdated.
   */
  async #register(name: string): Promise<void> {
    const { store, registers } = this.#options;
    const directories = store.directories.get(this.#application);
    const ids = registers.records.holders(name).map(({ id }) => id);
    const { keptBackup, outdated, origins } = directories;
    await store.directories.put(this.#application, {
      ...directories,
      keptBackup: keptBackup && { ...keptBackup, volumeIds: [...new Set([...keptBackup.volumeIds, ...ids])] },
      outdated: Object.fromEntries(Object.entries(outdated).filter(([volume]) => volume !== name)),
      origins: origins.filter(({ volume, isIncomplete }) => volume !== name || !isIncomplete),
    });
  }
}
