import type { Replica } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Dependency, Service } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { slotOfVolume } from "../../runtime/volumes/generated_names.ts";

/** Services or workloads that share volumes, directly or through others. They run on one node, and leave it together. */
export interface Group<T> {
  /** In the order in which they were given. */
  members: T[];
  /** Names of the volumes of all members, sorted. */
  volumes: string[];
}

/** The group of a replica as its application defines it, with the services that have no running replica. */
export interface ServiceGroup {
  /** Dependencies first. Empty if the replica's service is global, or has neither a shared network nor volumes in its template. */
  services: Service[];
  /** Names of the volumes in their templates. */
  volumes: string[];
  /** Ids of all slots that the services have had, after which the volumes that their images declare are named. */
  slotIds: string[];
}

/** Looks up the groups of replicas. */
export interface ServiceGroups {
  groupOf(replica: Pick<Replica, "application" | "service" | "slotId">): ServiceGroup;
}

/** Looks up the direct and indirect dependencies of replicas. */
export interface ServiceDependencies {
  dependenciesOf(replica: Pick<Replica, "application" | "service">): Dependency[];
}

/** Looks up which services write to a volume, also on a node that runs none of them yet. */
export interface VolumeWriters {
  /** Returns the {@linkcode writerCount} over all applications, and whether one of those that mount the volume is being rolled out. */
  writersOf(volume: string): { count: number; isRollingOut: boolean };
}

/** Returns the number of replicas of these services that mount a volume writable. */
export function writerCount(services: readonly Service[], volume: string): number {
  return services
    .filter(({ isDisabled, template }) =>
      !isDisabled &&
      template!.mounts.some(({ type, source, readOnly }) =>
        type === "volume" && source === volume && !readOnly
      )
    )
    .reduce((count, { replicas }) => count + (replicas || 1), 0);
}

/** Returns a text that is the same for all workloads of a group, and for no others. */
export function groupKey(id: string, replica: Replica | undefined, groups: ServiceGroups): string {
  const { volumes = [], services = [] } = replica ? groups.groupOf(replica) : {};
  if (volumes.length > 0) return `group/${volumes[0]}`;
  return services.length > 0 ? `group/${replica!.application}/${services[0].name}` : id;
}

/** Reports whether a volume belongs to a group. Copies that were set aside do not. */
export function isOfGroup(name: string, { volumes, slotIds }: ServiceGroup): boolean {
  return volumes.includes(name) || slotIds.some((id) => id === slotOfVolume(name));
}

/** Returns the groups of those `items` that have volumes. An item that shares none is a group by itself. */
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

/** Returns the group that has these volumes. It includes them also if none of the `items` does. */
export function groupWith<T>(
  volumes: readonly string[],
  items: Iterable<T>,
  volumesOf: (item: T) => readonly string[],
): Group<T> {
  const all = Array.from(items, (item) => ({ item, own: volumesOf(item), isMember: false }));
  const names = new Set(volumes);
  // The iteration of a set also visits the names that are added during it.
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
