/** What scopes store on this node. A holding is a volume, or the files of one workload outside its volumes. */

import { type DiskAmount, type DiskUsage, sumOf } from "../../../runtime/kernel/disk_level.ts";
import { AbortScope, untilAborted } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import { imageUsage, treeUsage } from "../../../runtime/volumes/file_tools.ts";
import { workloadOfVolume } from "../../../runtime/volumes/generated_names.ts";
import type { RecordStore } from "../../cluster/records/records.ts";
import { SCOPE_PREFIX, scopesOf, storedScopes } from "../../cluster/secrets/scope_records.ts";
import { TOKEN_PREFIX } from "../../cluster/secrets/token_records.ts";
import { volumeNames } from "../../spec/mounts.ts";
import { owningApplication } from "../../spec/replica_name.ts";
import { ownedVolumes, type UsageSources } from "../../trust/usage/sources.ts";
import type { ListedVolume } from "../../workloads/volume_provider.ts";
import type { Workload } from "../../workloads/workload.ts";
import { copiesOf } from "../volumes/core/mirroring.ts";
import type { VolumeRecords } from "../volumes/volume_records.ts";

/** How long a listing waits for volumes that are being measured, in milliseconds. Then their earlier sizes count. */
const PATIENCE_MS = 500;
/** Age at which a volume is measured again although none of its workloads has changed, in milliseconds. */
const MAX_AGE_MS = 3_600_000;
const CONCURRENT_MEASUREMENTS = 8;
const NOTHING: DiskUsage = { layer: sumOf(), volumes: sumOf(), other: sumOf() };

export interface Holding {
  /** Changes when a restore replaces the data. */
  key: string;
  /** The name that decides the scope: that of the application, or of a workload that belongs to none. */
  owner: string;
  /** Absent before the first measurement. */
  usage?: DiskUsage;
  /** The workloads that can make it grow. */
  writers: Workload[];
  /** The workload with whose start it came into being. */
  creator?: Workload;
  /** The size of the workload's own disk, which it has from the start. */
  allocatedBytes?: number;
  /** Ids of the other nodes that have a copy. */
  mirrorIds: string[];
}

export interface HoldingsOptions extends Pick<UsageSources, "manager" | "apps" | "log"> {
  nodeId: string;
  records: Pick<RecordStore, "list" | "read" | "changeCount">;
  volumeRecords: Pick<VolumeRecords, "get">;
  signal: AbortSignal;
}

interface VolumeSize {
  amount?: DiskAmount;
  /** The state of the volume's workloads now, and when the latest measurement began. */
  wanted?: string;
  measured?: string;
  pending?: Promise<void>;
}

/** Takes the sizes of workloads from the `DiskWatch`, and measures a volume when one of its workloads has changed. */
export class Holdings {
  readonly #options: HoldingsOptions;
  readonly #measurements = new Semaphore(CONCURRENT_MEASUREMENTS);
  #sizes = new Map<string, VolumeSize>();
  #listed?: { stamp: string; byScope: Promise<Map<string, Holding[]>> };

  constructor(options: HoldingsOptions) {
    this.#options = options;
  }

  /** Returns the holdings by scope. The result stays the same object until something has changed. */
  byScope(): Promise<Map<string, Holding[]>> {
    const { records, manager } = this.#options;
    const workloads = manager.list().filter((each) => scopesOf(records, ownerOf(each)).length > 0);
    const stamp = [
      records.changeCount(SCOPE_PREFIX, TOKEN_PREFIX, "volume/"),
      stampOf(workloads),
      workloads.map(({ fileBytes, diskUsage }) => [fileBytes, diskUsage?.layer.inodes]),
    ].join();
    if (this.#listed?.stamp !== stamp) {
      this.#listed = { stamp, byScope: this.#list(workloads) };
      this.#listed.byScope.catch(() => this.#listed = undefined);
    }
    return this.#listed.byScope;
  }

  async #list(workloads: readonly Workload[]): Promise<Map<string, Holding[]>> {
    const { records } = this.#options;
    const volumes = storedScopes(records).length > 0 ? await this.#volumes(workloads) : [];
    const byScope = new Map<string, Holding[]>();
    for (const holding of [...workloads.map(filesOf), ...volumes]) {
      for (const { scope } of scopesOf(records, holding.owner)) byScope.getOrInsert(scope, []).push(holding);
    }
    return byScope;
  }

  async #volumes(workloads: readonly Workload[]): Promise<Holding[]> {
    const { records, volumeRecords, nodeId, signal } = this.#options;
    const mounts = workloads.flatMap((workload) =>
      [workload.id, ...volumeNames(workload.spec.mounts.filter((mount) => !mount.isReadOnly))]
        .map((name) => ({ name, workload }))
    );
    const users = Map.groupBy(mounts, ({ name }) => name);
    const owned = (await ownedVolumes(this.#options)).filter(({ owner }) => scopesOf(records, owner).length);
    const volumes = owned.map((volume) => {
      const { id, name, owner, path, createdAtMs } = volume;
      const register = volumeRecords.get(id);
      const key = `${id}/${register?.restoredAtMs ?? 0}`;
      const writers = users.get(workloadOfVolume(name) ?? name)?.map(({ workload }) => workload) ?? [];
      const size = this.#sizes.get(key) ?? {};
      if (path !== undefined) size.wanted = stampOf(writers);
      this.#measure(size, volume);
      const creator = writers.find(({ record }) => record.createdAtMs <= createdAtMs);
      const mirrorIds = copiesOf(register).map((copy) => copy.nodeId).filter((each) => each !== nodeId);
      return { key, owner, size, writers, creator, mirrorIds };
    });
    this.#sizes = new Map(volumes.map(({ key, size }) => [key, size]));
    using patience = new AbortScope([signal], { timeoutMs: PATIENCE_MS });
    await untilAborted(Promise.all(volumes.map(({ size }) => size.pending)), patience.signal).catch(() => {});
    if (volumes.some(({ size }) => size.measured !== size.wanted)) this.#listed = undefined;
    return volumes.map(({ size: { amount }, ...holding }) => ({
      ...holding,
      usage: amount && { ...NOTHING, volumes: amount },
    }));
  }

  #measure(size: VolumeSize, { path, isMirrored }: ListedVolume): void {
    const { signal, log } = this.#options;
    const { wanted } = size;
    if (path === undefined || size.measured === wanted) return;
    const measure = async () => {
      const amount = await imageUsage(path) ?? await treeUsage([path], signal);
      // A volume that was unmounted meanwhile looks empty, and would later seem to have grown.
      if (amount.inodes > (isMirrored ? 1 : 0)) size.amount = amount;
    };
    size.pending ??= this.#measurements.run(measure, signal).catch((error) => {
      if (!signal.aborted) log.warn("cannot measure the size of a volume", { path, error: reasonOf(error) });
    }).finally(() => Object.assign(size, { measured: wanted, pending: undefined }));
  }
}

/** Returns the name that decides the scope of a workload. */
export function ownerOf({ spec }: Pick<Workload, "spec">): string {
  return owningApplication(spec) ?? spec.name ?? "";
}

function filesOf(workload: Workload): Holding {
  const { id, diskUsage, fileBytes } = workload;
  const { layer, other } = diskUsage ?? NOTHING;
  const usage = { ...NOTHING, layer, other: { ...other, bytes: fileBytes - layer.bytes } };
  return {
    key: id,
    owner: ownerOf(workload),
    usage: diskUsage || fileBytes > 0 ? usage : undefined,
    writers: [workload],
    creator: workload,
    allocatedBytes: workload.spec.diskBytes,
    mirrorIds: [],
  };
}

/** Returns a text that changes when the volumes of these workloads need a new measurement. */
function stampOf(workloads: readonly Workload[]): string {
  const states = workloads.map((
    { id, phase, diskUsage },
  ) => [id, phase, Object.values(diskUsage?.volumes ?? {})]);
  return [Math.floor(performance.now() / MAX_AGE_MS), ...states].join();
}
