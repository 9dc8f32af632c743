import { posix } from "node:path";
import { isPublicPath } from "../../../../agent/spec/mounts.ts";
import type { Mount } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";

/** A service's bind mount of a host path. */
export interface Bind {
  service: Service;
  mount: Mount;
  /** The mount's source path, absolute and normalized. */
  path: string;
}

/** Returns the bind mounts of the services, except for the public paths that every node provides. */
export function bindsOf(services: readonly Service[]): Bind[] {
  return services.flatMap((service) =>
    service.template.mounts.filter(({ type, source }) => type === "bind" && !isPublicPath(source))
      .map((mount) => ({ service, mount, path: posix.resolve("/", mount.source) }))
  );
}

/** Whether the mount belongs to a service that is being deployed. An empty list of services means all. */
export function isDeployed({ service }: Bind, { services }: { services: readonly string[] }): boolean {
  return services.length === 0 || services.includes(service.name);
}
