import { posix } from "node:path";
import { isPublicPath } from "../../../../agent/spec/mounts.ts";
import type { Mount } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";

/** A service's mount of a path of its node. */
export interface Bind {
  service: Service;
  mount: Mount;
  /** Normalized. */
  path: string;
}

/** Returns the bind mounts of services, without those that every node provides. */
export function bindsOf(services: readonly Service[]): Bind[] {
  return services.flatMap((service) =>
    service.template!.mounts.filter(({ type, source }) => type === "bind" && !isPublicPath(source))
      .map((mount) => ({ service, mount, path: posix.resolve("/", mount.source) }))
  );
}

/** Reports whether a mount's service is among those that a deployment names. One that names none deploys all. */
export function isDeployed({ service }: Bind, { services }: { services: readonly string[] }): boolean {
  return services.length === 0 || services.includes(service.name);
}
