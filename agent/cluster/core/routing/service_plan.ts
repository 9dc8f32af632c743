import type { WorkloadState } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppRecord, AppRollout } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { numberOf } from "../revision_key.ts";

/** A replica of an application's service, with the service's settings from the replica's spawn request. */
export interface PlannedReplica extends ServiceReplica {
  application: string;
  /** Index of the replica within its service, from 1. */
  slot: number;
  isSticky: boolean;
  /** Creation time of the replica, in milliseconds since the Unix epoch. */
  createdAtMs: number;
  domains: readonly string[];
  /** Host ports for HTTP. */
  hostPorts: readonly number[];
  /** Subset of `hostPorts` that the service uses exclusively. */
  ownPorts: readonly number[];
  /** Set if the replica's spawn request has routing rules. */
  hasRules?: boolean;
  /**
   * Set if requests may wait for the replica's service, because it is serving or only temporarily
   * unavailable; see `Availability`.
   */
  isAwaited?: boolean;
}

/** Route from a service's host names on one host port to the replicas that receive the requests. */
export interface PlannedService {
  /** Id of the service, `APPLICATION/SERVICE`. Unlike a workload's id, it is not part of host names. */
  id: string;
  /** First labels of the service's host names below the base domain (`LABEL.BASE_DOMAIN`). */
  aliases: readonly string[];
  domains: readonly string[];
  /** Creation time of the service's oldest replica, in milliseconds since the Unix epoch. */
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
  /** Ids of the replicas that have routing rules, newest revision first. Absent if there are none. */
  ruledIds?: readonly string[];
  /** Set if requests should wait, instead of failing, while none of the replicas has a route. */
  isSwitching?: boolean;
}

/** The services of all applications. */
export interface ServicePlan {
  /** One entry per service and host port. */
  services: readonly PlannedService[];
  /**
   * The replicas that receive the requests and connections of their services, by workload id. `isStandby` has
   * the same meaning as in {@linkcode PlannedService}.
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
 * If exactly one service of an application has shared host ports, returns its name, and otherwise undefined.
 * Shared ports are HTTP ports that other workloads can use too. If some of these services receive requests,
 * the others are not counted, because a rollout is adding or removing them.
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
 * Returns the first label of a service's host name below the base domain. The label contains `--`, which is
 * not allowed in the names of applications and workloads. It therefore cannot collide with those names, or
 * with a label of another application.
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
  const { application, service, isSticky, isAwaited } = replicas[0];
  const domains = [...new Set(replicas.flatMap((replica) => replica.domains))];
  const ruledIds = replicas.filter(({ hasRules }) => hasRules)
    .sort((a, b) => numberOf(b.revision) - numberOf(a.revision)).map(({ id }) => id);
  return hostPorts.map((hostPort) => ({
    ...(ruledIds.length > 0 && { ruledIds }),
    ...(isAwaited && { isSwitching: true }),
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

/** A replica of a service that {@linkcode Serving} can choose to receive requests. */
export interface ServiceReplica {
  id: string;
  service: string;
  /** Key of the revision with which the replica was started. */
  revision: string;
  isRunning: boolean;
  /** Whether the replica is running and passes its health checks. */
  isHealthy: boolean;
}

/** The part of a rollout that determines which replicas of the application receive requests. */
export type ServingRevision =
  & Pick<AppRollout, "serving" | "servingIds" | "servingServices">
  & Partial<Pick<AppRollout, "phase" | "addedIds" | "drainedIds" | "isWithheld" | "opensWith" | "halted">>
  & Partial<Pick<AppRollout, "isolatedIds">>
  & Partial<Pick<AppRecord, "isRemoving">>;

/**
 * Returns the ids of the replicas that a rollout selects to receive requests. These are the serving replicas,
 * plus the new ones that a rolling update has put into service so far. While the update runs, the old ones
 * that it has taken out of service are left out.
 */
export function receiverIds({ phase, servingIds, addedIds = [], drainedIds }: ServingRevision): Set<string> {
  const ids = new Set(phase === "done" ? servingIds : [...servingIds, ...addedIds]);
  return phase === "rolling" ? ids.difference(new Set(drainedIds)) : ids;
}

interface Selection {
  /**
   * Whether the application is not exposed yet, so that no replica receives requests; see
   * `AppRollout.is_withheld`.
   */
  isWithheld: boolean;
  opensWith: string;
  isRemoving: boolean;
  ids: ReadonlySet<string>;
  /**
   * Replicas that an update of the application has stopped. A replica is left out if a rollback needs it
   * again.
   */
  halted: AppRollout["halted"];
  /** See `AppRollout.isolated_ids`. */
  isolatedIds: readonly string[];
  /** Services of the selected replicas. */
  services: ReadonlySet<string>;
  /** Number of the revision to which the replicas belong; 0 if there is none. */
  revision: number;
}

/** Chooses the replicas that receive the requests of each service, according to the application's rollout. */
export class Serving {
  readonly #selections = new Map<string, Selection>();

  /**
   * Selects the replicas that receive an application's requests: those of `revision`, or all replicas if `revision` is undefined
   * because there is no rollout. Returns whether the selection has changed.
   */
  set(application: string, revision: ServingRevision | undefined): boolean {
    const before = this.#selections.get(application);
    if (revision === undefined) return this.#selections.delete(application);
    const { serving, servingIds, servingServices, phase, halted = [], isolatedIds = [] } = revision;
    const staysAway = (id: string) => phase === "rolling" || !servingIds.includes(id);
    const after = {
      isWithheld: (revision.isWithheld === true && serving === "") || Boolean(revision.opensWith),
      opensWith: revision.opensWith ?? "",
      isRemoving: revision.isRemoving === true,
      ids: receiverIds(revision),
      halted: halted.filter(({ id }) => staysAway(id)),
      isolatedIds: isolatedIds.filter(staysAway),
      services: new Set(servingServices),
      revision: numberOf(serving),
    };
    this.#selections.set(application, after);
    return before === undefined || before.revision !== after.revision ||
      before.isWithheld !== after.isWithheld || before.isRemoving !== after.isRemoving ||
      before.isolatedIds.join() !== after.isolatedIds.join() ||
      before.halted.length !== after.halted.length || before.ids.symmetricDifference(after.ids).size > 0;
  }

  /**
   * Returns whether the serving revision has replicas of a service, and the application is not being removed.
   */
  isWanted({ application, service }: { application: string; service: string }): boolean {
    const selection = this.#selections.get(application);
    return selection !== undefined && !selection.isRemoving && selection.services.has(service);
  }

  /**
   * Returns whether an update has stopped a later instance (one with a higher generation number) of the same
   * replica. The given instance is then obsolete.
   */
  hasHaltedLater({ id, generation, sourceRequest }: WorkloadState): boolean {
    const { halted = [] } = this.#selections.get(sourceRequest?.replica?.application ?? "") ?? {};
    return halted.some((each) => each.id === id && each.generation > generation);
  }

  /** Returns whether an update has excluded an old replica from the private networks. */
  isIsolated(application: string, id: string): boolean {
    return this.#selections.get(application)?.isolatedIds.includes(id) === true;
  }

  /**
   * Returns whether an application is hidden from clients because its migration from Docker can still be
   * rolled back.
   */
  isWithheld(application: string): boolean {
    const { isWithheld = false, opensWith = "" } = this.#selections.get(application) ?? {};
    return isWithheld && !this.#selections.get(opensWith)?.revision;
  }

  /**
   * Reports whether the application's rollout lets a workload receive requests. If no rollout has selected
   * any of the application's workloads, all of them may.
   */
  has(application: string, id: string): boolean {
    return this.#selections.get(application)?.ids.has(id) ?? true;
  }

  /**
   * Chooses the replicas that receive a service's requests. Takes the healthy replicas, or else the running
   * ones, or else all. If the rollout has switched traffic to some of these, narrows the choice to those.
   *
   * Returns an empty list while the application is still hidden from clients. Also does so if the service was
   * removed or scaled to zero, even while its old replicas are running.
   */
  choose<T extends ServiceReplica>(application: string, replicas: readonly T[]): readonly T[] {
    if (this.#selections.get(application)?.isWithheld) return [];
    const candidates = replicas.filter((replica) => !this.hasEnded(application, replica));
    const groups = [
      candidates.filter(({ isHealthy }) => isHealthy),
      candidates.filter(({ isRunning }) => isRunning),
      candidates,
    ];
    const group = groups.find(({ length }) => length > 0) ?? candidates;
    const serving = group.filter(({ id }) => this.has(application, id));
    return serving.length > 0 ? serving : group;
  }

  /**
   * Reports whether a replica is obsolete: the serving revision has no replicas of its service, and the replica is not newer than
   * this revision. A newer replica may belong to a revision that adds the service.
   */
  hasEnded(
    application: string,
    { service, revision }: Pick<ServiceReplica, "service" | "revision">,
  ): boolean {
    const selection = this.#selections.get(application);
    return selection?.services.has(service) === false && numberOf(revision) <= selection.revision;
  }
}
