/**
 * Computes the default host names of replicas, which stay the same when a container is replaced. See
 * docs/explanations/applications.md.
 */

import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { hasOwnNetwork } from "../../spec/namespaces.ts";
import type { ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { sha256Hex } from "../../../runtime/lib/digests.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { desiredReplicas, slotIdOf } from "./situation.ts";

/** Number of hexadecimal digits in a default host name, the same as in Docker. */
const DIGITS = 12;

/** Host names by slot id, for the replica slots whose host name is not derived from the slot id. */
export type InheritedNames = Readonly<Record<string, string>>;

/**
 * Returns whether a service gets a default host name: it does not set one, and does not share the host name
 * of its node or of another service.
 */
export function usesDefaultHostname({ hostname, networkMode, hostNamespaces }: VmSpawnRequest): boolean {
  return hostname === "" && hasOwnNetwork({ networkMode }) && !hostNamespaces.includes("uts");
}

/**
 * Returns the `stored` host names, updated with the current host names of the replicas in `releases`. A
 * standalone workload that was converted to a replica keeps its own name. If a service has several releases,
 * the last one wins.
 */
export function inheritedNames(
  application: string,
  { stored, releases, instances }: {
    stored: InheritedNames;
    releases: readonly ServiceRelease[];
    instances: readonly Pick<ListedInstance, "workload">[];
  },
): InheritedNames {
  const requests = new Map(instances.map(({ workload }) => [workload.id, workload.sourceRequest]));
  const names = { ...stored };
  for (const replica of desiredReplicas({ services: releases })) {
    const { id, release } = replica;
    const request = requests.get(id);
    if (!usesDefaultHostname(release.service.template)) continue;
    const given = request === undefined ? release.hostnames[id] : request.hostname || request.name;
    names[slotIdOf(application, replica)] = given || id;
  }
  return Object.fromEntries(
    Object.entries(names).filter(([slotId, name]) => name !== defaultHostname(slotId)),
  );
}

/**
 * Returns a service's release (its definition and replicas in one revision) with a host name for each
 * replica. A replica keeps its inherited host name, if it has one.
 */
export function withHostnames(
  release: ServiceRelease,
  { application, inherited }: { application: string; inherited: InheritedNames },
): ServiceRelease {
  if (!usesDefaultHostname(release.service.template)) return release;
  const entries = desiredReplicas({ services: [release] }).map((replica) => {
    const slotId = slotIdOf(application, replica);
    return [replica.id, inherited[slotId] ?? defaultHostname(slotId)];
  });
  return { ...release, hostnames: Object.fromEntries(entries) };
}

function defaultHostname(slotId: string): string {
  return sha256Hex(slotId).slice(0, DIGITS);
}
