import type { ServiceReplica, Serving } from "./serving.ts";

/** A replica of an application's service, with the service's settings from the replica's spawn request. */
export interface PlannedReplica extends ServiceReplica {
  application: string;
  /** Index of the replica within its service, from 1. */
  slot: number;
  isSticky: boolean;
  /** Milliseconds since the epoch. */
  createdAtMs: number;
  domains: readonly string[];
  /** Host ports for HTTP. */
  hostPorts: readonly number[];
  /** Subset of `hostPorts` that the service uses exclusively. */
  ownPorts: readonly number[];
}

/** Route from a service's host names on one host port to the replicas that receive the requests. */
export interface PlannedService {
  /** `APPLICATION/SERVICE`. Unlike a workload's id, it is not part of host names. */
  id: string;
  /** First labels of the service's host names below the base domain (`LABEL.BASE_DOMAIN`). */
  aliases: readonly string[];
  domains: readonly string[];
  /** Creation time of the service's oldest replica, milliseconds since the epoch. */
  createdAtMs: number;
  hostPort: number;
  isSticky: boolean;
  /** Whether the service uses the host port exclusively. It then receives the requests for all host names on this port. */
  ownsPort: boolean;
  /**
   * Whether the service is on standby: the application's rollout has selected none of its replicas to receive requests. An active
   * service with the same host names and ports takes precedence.
   */
  isStandby: boolean;
  /** Replicas that receive the requests, in order of their slots. `id` is the workload id. */
  replicas: readonly { id: string; slot: number }[];
}

/** The services of all applications. */
export interface ServicePlan {
  /** One entry per service and host port. */
  services: readonly PlannedService[];
  /**
   * Replicas that receive the requests and connections of their services, by workload id. For `isStandby`, see
   * {@linkcode PlannedService}.
   */
  receivers: ReadonlyMap<string, { isStandby: boolean }>;
}

/**
 * Plans the routes to all services: chooses the replicas that receive requests, and assigns host names.
 *
 * A host port is shared if other workloads can use it as well. If only one service of an application has shared host ports, the
 * application's name is an alias of that service.
 */
export function planServices(replicas: Iterable<PlannedReplica>, serving: Serving): ServicePlan {
  const services: PlannedService[] = [];
  const receivers = new Map<string, { isStandby: boolean }>();
  for (const [application, members] of Map.groupBy(replicas, (replica) => replica.application)) {
    const groups = Map.groupBy(members, ({ service }) => service);
    const only = onlyShared(groups, ({ id }) => serving.has(application, id));
    for (const [service, group] of groups) {
      const chosen = serving.choose(application, group);
      if (chosen.length === 0) continue;
      const isStandby = !chosen.some(({ id }) => serving.has(application, id));
      for (const { id } of chosen) receivers.set(id, { isStandby });
      const aliases = [serviceLabel(application, service), ...service === only ? [application] : []];
      services.push(...planService(chosen, { aliases, isStandby }));
    }
  }
  return { services, receivers };
}

/**
 * Returns the name of the application's only service with shared host ports; undefined if there is none, or more than one. If some
 * of these services receive requests, only they count, because a rollout is still adding or removing the others.
 */
function onlyShared(
  groups: ReadonlyMap<string, readonly PlannedReplica[]>,
  isServing: (replica: PlannedReplica) => boolean,
): string | undefined {
  const shared = [...groups].filter(([, group]) => group.some(hasSharedPort));
  const current = shared.filter(([, group]) => group.some(isServing));
  const [only, ...others] = current.length > 0 ? current : shared;
  return others.length === 0 ? only?.[0] : undefined;
}

function hasSharedPort({ hostPorts, ownPorts }: PlannedReplica): boolean {
  return hostPorts.some((port) => !ownPorts.includes(port));
}

/**
 * Returns the first label of a service's host name below the base domain. Names of applications and workloads contain no `--`, so it
 * is none of them, and no label of another application.
 */
export function serviceLabel(application: string, service: string): string {
  return `${application}--${service.toLowerCase().replaceAll(/[^a-z0-9-]/g, "-")}`;
}

/** Returns an entry for each host port of a service. */
function planService(
  replicas: readonly PlannedReplica[],
  { aliases, isStandby }: Pick<PlannedService, "aliases" | "isStandby">,
): PlannedService[] {
  const hostPorts = [...new Set(replicas.flatMap((replica) => replica.hostPorts))].sort((a, b) => a - b);
  const createdAtMs = Math.min(...replicas.map((replica) => replica.createdAtMs));
  const { application, service, isSticky } = replicas[0];
  const domains = [...new Set(replicas.flatMap((replica) => replica.domains))];
  return hostPorts.map((hostPort) => ({
    id: `${application}/${service}`,
    aliases,
    domains,
    createdAtMs,
    hostPort,
    isSticky,
    isStandby,
    ownsPort: replicas.some(({ ownPorts }) => ownPorts.includes(hostPort)),
    replicas: replicas.filter((replica) => replica.hostPorts.includes(hostPort))
      .map(({ id, slot }) => ({ id, slot })).sort((a, b) => a.slot - b.slot || (a.id < b.id ? -1 : 1)),
  }));
}
