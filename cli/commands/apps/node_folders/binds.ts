import { posix } from "node:path";
import { nearest } from "../../../../agent/spec/folder_volumes.ts";
import { isPublicPath, isWithin, requestedVolumes } from "../../../../agent/spec/mounts.ts";
import { groupsOf } from "../../../../agent/spec/service_groups.ts";
import type { Mount } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Protection } from "../protection.ts";
import { belongsToNode } from "../../../../agent/spec/system_paths.ts";

/** A service's mount of a path of its node. */
export interface Bind {
  service: Service;
  mount: Mount;
  /** Normalized. */
  path: string;
}

/** The `--copies` and `--backup` in effect. */
export type Wanted = Pick<Protection, "copies" | "hasBackup">;

/** Returns the bind mounts of services, without those that every node provides. */
export function bindsOf(services: readonly Service[]): Bind[] {
  return services.flatMap((service) =>
    service.template!.mounts.filter(({ type, source }) => type === "bind" && !isPublicPath(source))
      .map((mount) => ({ service, mount, path: posix.resolve("/", mount.source) }))
  );
}

/** Returns the mounts that may hold data: those that neither belong to the node nor are left out. */
export function dataBinds(binds: readonly Bind[], excluded: readonly string[]): Bind[] {
  const left = excluded.map((path) => ({ path }));
  return binds.filter(({ path }) => !belongsToNode(path) && nearest(path, left) === undefined);
}

/** Reports whether a mount's service is among those that a deployment names. One that names none deploys all. */
export function isDeployed(
  { service }: Pick<Bind, "service">,
  { services }: { services: readonly string[] },
): boolean {
  return services.length === 0 || services.includes(service.name);
}

/** Returns the number of copies that a service's volumes get; 1 for plain ones. */
export function copiesOf(service: Service, wanted: Wanted): number {
  return (service.declaredCopies ?? service.template!.volumeCopies) || wanted.copies || 1;
}

/** Reports whether a service asks for copies or backups of its data. */
export function isProtected(service: Service, wanted: Wanted): boolean {
  return copiesOf(service, wanted) > 1 || wanted.hasBackup || service.template!.backup !== undefined;
}

/** Reports whether backups are all that protects a service's data. */
export function hasOnlyBackups(service: Service, wanted: Wanted): boolean {
  return isProtected(service, wanted) && copiesOf(service, wanted) === 1;
}

/** Returns the mounts that see each other's files, in groups. `pathOf` returns a text in which "/" separates the levels. */
export function treesOf<T>(items: readonly T[], pathOf: (item: T) => string): T[][] {
  const paths = items.map(pathOf).sort((a, b) => a.length - b.length);
  return [...Map.groupBy(items, (item) => paths.find((outer) => isWithin(pathOf(item), outer))).values()];
}

/**
 * Returns the trees of these mounts that are written, and must become volumes: a service with copies or backups mounts them, or would
 * fail over together with one that does.
 */
export function treesToProtect(
  binds: readonly Bind[],
  { services, wanted }: { services: readonly Service[]; wanted: Wanted },
): Bind[][] {
  const written = treesOf(binds, ({ path }) => path).filter((tree) =>
    tree.some(({ mount }) => !mount.readOnly)
  );
  const tiesOf = (service: Service) => [
    ...requestedVolumes(service.template!),
    ...written.flatMap((tree, at) => tree.some((bind) => bind.service === service) ? `/${at}` : []),
  ];
  const groups = groupsOf(services, tiesOf).filter(({ members }) =>
    members.some((each) => isProtected(each, wanted))
  );
  return written.filter((_, at) => groups.some(({ volumes }) => volumes.includes(`/${at}`)));
}
