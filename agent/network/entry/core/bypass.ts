import { Tally } from "../../../../runtime/lib/tally.ts";
import type { ClusterCore } from "../../../cluster/state/core/cluster_core.ts";
import { isServing } from "../../../cluster/state/core/instances.ts";
import { TAG } from "../../../cluster/state/core/tags.ts";
import type { Destination, Outage, Route, RouteChanges, RouteGroup } from "../../../proxy/types.ts";
import { httpPortsOf } from "../../../spec/routing.ts";

export interface BypassOptions {
  core: Pick<ClusterCore, "find" | "nodes">;
  /** Reports whether an IPv4 address is in the subnet that another node rightfully holds. */
  isAddressOf: (nodeId: string, address: string) => boolean;
}

/**
 * Routes through the tunnel to the containers of nodes whose agents were stopped, in place of their outages. So a restart of an agent
 * interrupts no workload's HTTP. Only nodes with a part in the way in admit such connections when they stop.
 */
export class Bypasses {
  /** The groups with workloads on unreachable nodes. */
  readonly #lost = new Map<string, RouteGroup>();
  /** Names of the workloads on reachable nodes. */
  readonly #taken = new Tally<string>();
  #hadStopped = false;

  constructor(private readonly options: BypassOptions) {}

  /** Returns the changes with bypasses. While an agent is stopped, adds all groups whose bypasses may have changed with them. */
  add(changes: RouteChanges): RouteChanges {
    for (const [key, group] of changes) {
      const { routes, outages = [] } = group;
      this.#taken.set(key, [...routes, ...outages.filter(({ isLost }) => !isLost)].flatMap(namesOf));
      if (outages.some(({ isLost }) => isLost)) this.#lost.set(key, group);
      else this.#lost.delete(key);
    }
    const nodes = this.#lost.size > 0 ? this.options.core.nodes() : [];
    const stopped = new Set(
      nodes.filter(({ life, header }) => life === "left" && header?.tags[TAG.entry]).map(({ id }) => id),
    );
    if (stopped.size === 0 && !this.#hadStopped) return changes;
    this.#hadStopped = stopped.size > 0;
    const known = { ...this.options, stopped, taken: this.#taken };
    return new Map([
      ...changes,
      ...this.#lost.entries().map(([key, group]) => [key, withBypasses(group, known)] as const),
    ]);
  }
}

function withBypasses(
  group: RouteGroup,
  { core, isAddressOf, stopped, taken }: BypassOptions & {
    stopped: ReadonlySet<string>;
    taken: Tally<string>;
  },
): RouteGroup {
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
  const routes = [...group.routes], outages: Outage[] = [];
  for (const outage of group.outages ?? []) {
    const route = bypass(outage);
    if (route === undefined) outages.push(outage);
    else routes.push(route);
  }
  return { ...group, routes, outages };
}

/** Returns what a workload of a reachable node takes from one of an unreachable node. */
function namesOf({ hostPort, aliases, domains = [], ownsPort }: Destination): string[] {
  return [...aliases, ...domains, ...ownsPort ? ["*"] : []].map((name) => `${hostPort} ${name}`);
}
