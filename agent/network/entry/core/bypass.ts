import type { ClusterCore } from "../../../cluster/state/core/cluster_core.ts";
import { isServing } from "../../../cluster/state/core/instances.ts";
import { TAG } from "../../../cluster/state/core/tags.ts";
import type { RouteSet } from "../../../cluster/state/route_set.ts";
import type { Destination, Outage, Route } from "../../../proxy/types.ts";
import { httpPortsOf } from "../../../spec/routing.ts";

export interface BypassOptions {
  core: Pick<ClusterCore, "find" | "nodes">;
  /** Reports whether an IPv4 address is in the subnet that another node rightfully holds. */
  isAddressOf: (nodeId: string, address: string) => boolean;
}

/**
 * Returns `set` with routes through the tunnel to the containers of nodes whose agents were stopped, in place of their outages. So a
 * restart of an agent interrupts no workload's HTTP. Only nodes with a part in the way in admit such connections when they stop.
 */
export function withBypasses(set: RouteSet, { core, isAddressOf }: BypassOptions): RouteSet {
  if (!set.outages?.some(({ isLost }) => isLost)) return set;
  const stopped = new Set(
    core.nodes().filter(({ life, header }) => life === "left" && header?.tags[TAG.entry]).map(({ id }) => id),
  );
  if (stopped.size === 0) return set;
  const taken = new Set([...set.routes, ...set.outages.filter(({ isLost }) => !isLost)].flatMap(namesOf));
  const bypass = (
    { reason: _reason, retryAtMs: _retry, isLost, ...destination }: Outage,
  ): Route | undefined => {
    const found = isLost ? core.find(destination.id) : undefined;
    if (found?.kind !== "found" || namesOf(destination).some((name) => taken.has(name))) return undefined;
    const [{ nodeId, workload }] = found.instances, { address, sourceRequest: request } = workload;
    const port = request && httpPortsOf(request)[destination.hostPort];
    // Nothing would wake one that sleeps.
    if (!stopped.has(nodeId) || !port || !isServing(workload) || request.sleepAfterMs > 0) return undefined;
    if (!isAddressOf(nodeId, address)) return undefined;
    return {
      ...destination,
      upstream: { kind: "tcp", hostname: address, port },
      isHttp2: request.http2Ports.includes(destination.hostPort),
      responseTimeoutMs: request.responseTimeoutMs || undefined,
      idleTimeoutMs: request.idleTimeoutMs || undefined,
    };
  };
  const routes = [...set.routes], outages: Outage[] = [];
  for (const outage of set.outages) {
    const route = bypass(outage);
    if (route === undefined) outages.push(outage);
    else routes.push(route);
  }
  return { ...set, routes, outages };
}

/** Returns what a workload of a reachable node takes from one of an unreachable node. */
function namesOf({ hostPort, aliases, domains = [], ownsPort }: Destination): string[] {
  return [...aliases, ...domains, ...ownsPort ? ["*"] : []].map((name) => `${hostPort} ${name}`);
}
