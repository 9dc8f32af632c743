import type { Replica, VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { isAnonymous, slotOfVolume } from "../../../runtime/volumes/generated_names.ts";
import { ownMounts, volumeNames } from "../../spec/mounts.ts";
import { hasImage } from "../volumes/core/mirroring.ts";
import type { Register } from "../volumes/core/register.ts";
import { groupKey, isOfGroup, type ServiceGroups } from "../../spec/service_groups.ts";
import type { VolumeRecords } from "../volumes/volume_records.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";

export interface VolumeGroupsOptions {
  nodeId: string;
  records: Pick<VolumeRecords, "registers">;
  manager: Pick<WorkloadManager, "usersOf">;
  apps: ServiceGroups;
}

/** Finds the volumes that fail over together. */
export class VolumeGroups {
  readonly #options: VolumeGroupsOptions;
  /** For each volume that is being seeded, the other volumes of the workloads that will use it. */
  readonly #joins = new Map<string, readonly string[]>();

  constructor(options: VolumeGroupsOptions) {
    this.#options = options;
  }

  /**
   * Makes {@linkcode of} count a volume without workloads to the group of the volumes `joins`, until `signal`
   * aborts. Its mirrors then go to the nodes of that group.
   */
  join(name: string, { joins = [], signal }: { joins?: readonly string[]; signal: AbortSignal }): void {
    if (signal.aborted) return;
    this.#joins.set(name, joins);
    signal.addEventListener("abort", () => this.#joins.get(name) === joins && this.#joins.delete(name), {
      once: true,
    });
  }

  /** Returns the replicated state of a volume if this node is its primary, otherwise undefined. */
  own(name: string): Register | undefined {
    const { records, nodeId } = this.#options;
    return records.registers(name).find(({ holder }) => holder === nodeId);
  }

  /**
   * Returns the given volume names plus the names of the volumes that this node's workloads use together with
   * them, sorted. Omits anonymous volumes.
   */
  around(names: readonly string[]): string[] {
    const { manager, nodeId } = this.#options;
    const others = names.flatMap((name) => manager.usersOf(name))
      .flatMap(({ spec }) => this.ofWorkload(volumeNames(ownMounts(spec)), spec.replica))
      .filter(({ holder }) => holder === nodeId);
    return [...new Set([...names, ...others.map(({ name }) => name)])].filter((name) => !isAnonymous(name))
      .sort();
  }

  /**
   * Returns the volumes that fail over together with the named volume, and the spawn requests of their
   * workloads, with `workloadId` set. Jobs are left out, because they do not fail over. `key` identifies this
   * group, and stays the same while its volumes are being created.
   */
  of(name: string): { key: string; volumes: Register[]; members: VmSpawnRequest[] } {
    const { manager, apps, records, nodeId } = this.#options;
    const names = this.around([name, ...this.#joins.get(name) ?? []]);
    const users = [...new Set(names.flatMap((each) => manager.usersOf(each)))].filter(({ spec }) =>
      !spec.job
    );
    const members = users.map(({ id, record }) => ({ ...record.request, workloadId: id }));
    const key = members.length === 0 ? name : groupKey(members[0].workloadId, members[0].replica, apps);
    const held = records.registers().filter(({ holder }) => holder === nodeId);
    return { key, members, volumes: names.flatMap((each) => held.find(({ name }) => name === each) ?? []) };
  }

  /**
   * Returns the mirrored volumes whose primary is another node, among those that a workload mounts and those
   * that fail over with them.
   */
  heldElsewhere(mounted: readonly string[], replica?: Replica): Register[] {
    return this.ofWorkload(mounted, replica).filter((value) =>
      hasImage(value) && value.copyId !== "" && this.own(value.name) === undefined
    );
  }

  /**
   * Returns the replicated state of each existing volume that a workload mounts, and of the volumes that fail
   * over with those, on any node.
   */
  ofWorkload(
    mounted: readonly string[],
    replica?: Pick<Replica, "application" | "service" | "slotId">,
  ): Register[] {
    const { records, apps } = this.#options;
    const group = replica && apps.groupOf(replica);
    const isOwn = (name: string) =>
      mounted.includes(name) || (replica !== undefined && slotOfVolume(name) === replica.slotId);
    return records.registers().filter(({ name, holder }) =>
      holder !== "" && (isOwn(name) || (group !== undefined && isOfGroup(name, group)))
    );
  }
}
