import type { Replica } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Dependency, Service } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { slotOfVolume } from "../../runtime/volumes/generated_names.ts";

/**
 * Services or workloads that share volumes, directly or transitively. They always run on the same node, and
 * move together.
 */
export interface Group<T> {
  /** The services or workloads in the group, in the order in which they were given. */
  members: T[];
  /** Names of the volumes that the group's services or workloads use, sorted. */
  volumes: string[];
}

/**
 * The services that share volumes with a replica's service, directly or transitively, according to their
 * application. They must run on the same node. Includes services that have no running replica.
 */
export interface ServiceGroup {
  /**
   * The services that must run on the same node, dependencies first. Empty if the replica's service is
   * global, or if it has no volumes and shares no network namespace.
   */
  services: Service[];
  /** Names of the volumes that the group's services mount. */
  volumes: string[];
  /**
   * Ids of all replica slots (positions within a service) that these services have had. Volumes that an image
   * declares are named after these ids.
   */
  slotIds: string[];
}

/** Looks up which services share volumes with a replica, and so must run on the same node. */
export interface ServiceGroups {
  groupOf(replica: Pick<Replica, "application" | "service" | "slotId">): ServiceGroup;
}

/** Looks up the direct and indirect dependencies of replicas. */
export interface ServiceDependencies {
  dependenciesOf(replica: Pick<Replica, "application" | "service">): Dependency[];
}

/** Looks up which services write to a volume. Works even on a node that does not run any of them yet. */
export interface VolumeWriters {
  /**
   * Returns the number of replicas, in all applications, that mount the volume writable. Also returns whether
   * any application that mounts the volume is being rolled out, and the services that run with the volume.
   */
  writersOf(volume: string): { count: number; isRollingOut: boolean; services: Service[] };
}

/** Returns the number of replicas of these services that mount a volume writable. */
export function writerCount(services: readonly Service[], volume: string): number {
  return services
    .filter(({ isDisabled, template }) =>
      !isDisabled &&
      template.mounts.some(({ type, source, readOnly }) =>
        type === "volume" && source === volume && !readOnly
      )
    )
    .reduce((count, { replicas }) => count + (replicas || 1), 0);
}

/**
 * Returns a key that is the same for all workloads that share volumes and must run on one node, and different
 * for all others.
 */
export function groupKey(id: string, replica: Replica | undefined, groups: ServiceGroups): string {
  const { volumes = [], services = [] } = replica ? groups.groupOf(replica) : {};
  if (volumes.length > 0) return `group/${volumes[0]}`;
  return services.length > 0 ? `group/${replica!.application}/${services[0].name}` : id;
}

/**
 * Whether a volume belongs to a group of services that share volumes. A volume that only preserves old or
 * diverged data of one of them does not.
 */
export function isOfGroup(name: string, { volumes, slotIds }: ServiceGroup): boolean {
  return volumes.includes(name) || slotIds.some((id) => id === slotOfVolume(name));
}

/**
 * Partitions the `items` that have volumes into groups that share volumes. An item that shares none forms its
 * own group.
 */
export function groupsOf<T>(items: Iterable<T>, volumesOf: (item: T) => readonly string[]): Group<T>[] {
  const all = Array.from(items, (item) => ({ item, volumes: volumesOf(item) }));
  const groups: Group<T>[] = [];
  const seen = new Set<string>();
  for (const { volumes } of all) {
    if (volumes.length === 0 || seen.has(volumes[0])) continue;
    const group = groupWith(volumes, all, (each) => each.volumes);
    for (const name of group.volumes) seen.add(name);
    groups.push({ members: group.members.map(({ item }) => item), volumes: group.volumes });
  }
  return groups;
}

/**
 * Returns the `items` that mount one of the given volumes, or share a volume with such an item, directly or
 * indirectly. The result also lists all their volumes, and the given volumes even if no item mounts them.
 */
export function groupWith<T>(
  volumes: readonly string[],
  items: Iterable<T>,
  volumesOf: (item: T) => readonly string[],
): Group<T> {
  const all = Array.from(items, (item) => ({ item, own: volumesOf(item), isMember: false }));
  const names = new Set(volumes);
  // This loop also visits the volume names that its body adds to the set, so it finds indirect sharing too.
  for (const name of names) {
    for (const each of all) {
      if (each.isMember || !each.own.includes(name)) continue;
      each.isMember = true;
      for (const other of each.own) names.add(other);
    }
  }
  return {
    members: all.filter(({ isMember }) => isMember).map(({ item }) => item),
    volumes: [...names].sort(),
  };
}
