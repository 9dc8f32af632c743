/**
 * A *worker* receives no traffic. A single worker stops before its successor starts, in an update or a move,
 * because the two would do the same work twice. A workload that receives traffic overlaps with its successor
 * instead, so that no request fails. See docs/explanations/applications.md.
 *
 * The functions here judge by the settings. A listening socket, which only the node can see, counts as traffic
 * too. For a service, it counts only if another service depends on it, because many workers listen for metrics.
 *
 * @module
 */

import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Service } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { hasProxyLabels } from "./labels.ts";
import { usesHttp } from "./routing.ts";

/** Reports whether a workload has a port, a domain or a route, or sleeps until a client connects. */
export function expectsTraffic(request: VmSpawnRequest): boolean {
  return usesHttp(request) || request.publish.length + request.domains.length > 0 || request.sleepAfterMs > 0;
}

/** Reports whether a service's settings, including labels for a proxy, lead traffic to it. */
export function serviceExpectsTraffic(service: Service): boolean {
  return expectsTraffic(service.template) || hasProxyLabels(service);
}

/** Reports whether a service has one replica, and does not ask for an overlap with its successor. */
export function isSingle({ replicas = 1, isGlobal, startFirst }: Service): boolean {
  return replicas <= 1 && !isGlobal && !startFirst;
}

/** Reports whether one of `services` depends on the service `name`. */
export function hasDependents(name: string, services: readonly Service[]): boolean {
  return services.some(({ dependsOn }) => dependsOn.some(({ service }) => service === name));
}
