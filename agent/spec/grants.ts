/**
 * A grant is root's permission for one application to use something outside its containers. Each grant is an
 * allowlist entry; see runtime/access/allowlist.ts. Grants of devices and host privileges are stored on the node that
 * they apply to. Grants of Docker's socket and of network shares apply to all nodes, and are stored in
 * `AppFolders.grants`.
 */

import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Service } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { allowCommand, DOCKER_SOCKET, entryFor, shareEntry } from "../../runtime/access/allowlist.ts";
import { cannot } from "../../runtime/lib/errors.ts";

export { DOCKER_SOCKET };

/** A grant other than a host path, with the services that need it. */
export interface Grant {
  /** The allowlist entry without `app:NAME:`, such as `host-network` or `docker-socket`. */
  readonly name: string;
  readonly services: string[];
}

/** Returns each grant that `grantsOf` names for one of the services. */
export function groupGrants(
  services: readonly Service[],
  grantsOf: (template: VmSpawnRequest) => string[],
): Grant[] {
  const needs = services.flatMap(({ name: service, template }) =>
    grantsOf(template).map((name) => ({ name, service }))
  );
  return Array.from(
    Map.groupBy(needs, ({ name }) => name),
    ([name, all]) => ({ name, services: [...new Set(all.map(({ service }) => service))] }),
  );
}

/**
 * Returns the cluster-wide grants that a request needs, such as `docker-socket` or
 * `share:nfs://10.0.0.5/media`. The request need not be validated yet.
 */
export function clusterGrants({ mounts }: Pick<VmSpawnRequest, "mounts">): string[] {
  const grants = mounts.flatMap(({ type, source }) => {
    if (type === "docker-socket") return DOCKER_SOCKET;
    return type === "share" ? shareEntry(source) : [];
  });
  return [...new Set(grants)];
}

/**
 * Throws `precondition` if a request needs a cluster-wide grant that is not in `granted`. A workload without
 * an application can have no grants.
 */
export function requireClusterGrants(
  request: Pick<VmSpawnRequest, "mounts">,
  { application, granted = [] }: { application?: string; granted?: readonly string[] } = {},
): void {
  const missing = clusterGrants(request).filter((grant) => !granted.includes(grant));
  if (missing.length === 0) return;
  const reason = application === undefined
    ? 'only the services of an application can use it; deploy a Compose file with "hypercore up"'
    : `root has not granted it to "${application}"; run "hypercore up" as root on a node, or run this on any node: ` +
      allowCommand(...missing.map((grant) => entryFor(application, grant)));
  throw cannot(`use "${missing.join(" ")}"`, "precondition", reason);
}
