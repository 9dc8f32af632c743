import { create } from "@bufbuild/protobuf";
import type { VmSpawnRequest } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { type HomeGroup, HomeGroupSchema } from "../../../../proto/gen/hypercore/v1/home_pb.ts";
import { slotId, slotOfVolume } from "../../../../runtime/volumes/generated_names.ts";
import { requestedVolumes } from "../../../spec/mounts.ts";
import type { ServiceGroup, ServiceGroups } from "../../../spec/service_groups.ts";
import type { Home } from "../../../storage/volumes/home_node_records.ts";

export interface GroupLookup extends ServiceGroups {
  groupWith(application: string, volume: string): ServiceGroup | undefined;
}

/** Finds the groups of replicas and volumes that fail back to a home node together. */
export class HomeGroups {
  readonly #apps: GroupLookup;
  readonly #volumes: ReadonlySet<string>;
  readonly #bySlot: ReadonlyMap<string | undefined, string[]>;

  /** `volumes` lists the names of all existing volumes. */
  constructor(apps: GroupLookup, volumes: Iterable<string>) {
    this.#apps = apps;
    this.#volumes = new Set(volumes);
    this.#bySlot = Map.groupBy(this.#volumes, slotOfVolume);
  }

  /**
   * Returns the groups of an application's replicas and volumes that fail back to its home node together,
   * each with its stored failback state. `nowMs` is in milliseconds since the epoch.
   */
  of(home: Home, nowMs: number): HomeGroup[] {
    const { application } = home;
    const groups = this.#managed(home);
    const grouped = new Set(groups.flatMap(({ slotIds }) => slotIds));
    for (const service of Object.keys(home.replicas).sort()) {
      for (let slot = 1; slot <= home.replicas[service]; slot++) {
        const own = slotId({ application, service, slot });
        if (grouped.has(own)) continue;
        const name = `${service}.${slot}`;
        const present = this.#apps.groupOf({ application, service, slotId: own });
        // If this group of replicas has no record yet, record it as if it had been on the application's home
        // node. If it actually runs on another node, it then moves home only after the usual failback delay.
        // Moving at once is necessary only for groups with managed directories.
        const known = home.groups.find((each) => each.name === name) ??
          create(HomeGroupSchema, { name, arrivedAtMs: nowMs });
        groups.push({ ...known, slotIds: present.slotIds, volumes: this.#volumesOf(present) });
        for (const id of present.slotIds) grouped.add(id);
      }
    }
    return groups;
  }

  /**
   * Returns the groups of replicas and volumes that fail back to the home node together, for those groups
   * that include a managed directory's volume. A volume that no service uses any more stays in its last
   * group, because the next `up` needs the group's volumes on one node.
   */
  #managed(home: Home): HomeGroup[] {
    const groups: HomeGroup[] = [];
    for (const { volume } of home.folders) {
      const hasIt = ({ volumes, isCovered }: HomeGroup) => isCovered && volumes.includes(volume);
      if (groups.some(hasIt) || !this.#volumes.has(volume)) continue;
      const known = home.groups.find(hasIt) ?? create(HomeGroupSchema, { isCovered: true });
      const present = this.#apps.groupWith(home.application, volume) ?? { ...known, slotIds: [] };
      const volumes = [...new Set([volume, ...this.#volumesOf(present)])];
      groups.push({ ...known, name: volume, slotIds: present.slotIds, volumes });
    }
    return groups;
  }

  #volumesOf({ volumes, slotIds }: Pick<ServiceGroup, "volumes" | "slotIds">): string[] {
    const declared = slotIds.flatMap((id) => this.#bySlot.get(id) ?? []);
    return [...volumes.filter((name) => this.#volumes.has(name)), ...declared].sort();
  }
}

/**
 * Reports whether a workload belongs to a group that fails back to its home node together. It does if it is
 * one of the group's replicas, or uses one of the group's volumes.
 */
export function isInGroup(request: VmSpawnRequest, { slotIds, volumes }: HomeGroup): boolean {
  return slotIds.includes(request.replica?.slotId ?? "") ||
    requestedVolumes(request).some((name) => volumes.includes(name));
}
