import { create, equals } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type AppRollout,
  type Dependency,
  type ReplicaNode,
  type Service,
  type ServiceRelease,
  ServiceReleaseSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { hasData } from "../../spec/directories.ts";
import { joinedService, joinedWorkload } from "../../spec/namespaces.ts";
import { type LiveNode, nodesFor } from "./global_services.ts";
import { desiredReplicas, replicaOn } from "./situation.ts";

export interface ReleaseOptions {
  /** Earlier revisions whose replicas the new revision can reuse for unchanged services, in order of preference. */
  bases: readonly { services: readonly ServiceRelease[] }[];
  /** Reports whether a replica of an earlier revision can be reused. It cannot if it has failed or was stopped. */
  isUsable: (id: string) => boolean;
  /** Reports whether all replicas of a service must be replaced, even if the service is unchanged. */
  isRenewed?: (service: string) => boolean;
  /**
   * Returns whether a replica that has exited should run again. Such a replica is replaced by a new one. That
   * does not restart the services that depend on it with `restart: true`.
   */
  isRerun?: (id: string) => boolean;
  /**
   * Returns whether a service keeps the replicas that still run an older version (`ServiceRelease.outdated`).
   * Defaults to false.
   */
  keepsOutdated?: (service: string) => boolean;
  /** Returns a new workload id. */
  newId: () => string;
  /** The live nodes on which global services can run. Defaults to none. */
  liveNodes?: readonly LiveNode[];
}

/**
 * Assigns workload ids to the replicas of a new revision. A service whose template is unchanged keeps its
 * existing replicas, even if it is scaled. A replica that joins another replica's network namespace is
 * replaced and stopped together with that replica.
 */
export function releasesOf(services: readonly Service[], options: ReleaseOptions): ServiceRelease[] {
  const renewed = new Set<string>();
  const releases = new Map<string, ServiceRelease>();
  const earlier = options.bases.flatMap((base) => base.services);
  const joined = new Map(
    options.bases.toReversed().flatMap(desiredReplicas).map((
      { id, release },
    ) => [id, joinedWorkload(release.service.template)]),
  );
  for (const service of inOrder(services)) {
    const isRenewed = options.isRenewed?.(service.name) === true ||
      service.dependsOn.some(({ service: name, restart }) => restart && renewed.has(name));
    const base = isRenewed ? undefined : baseOf(service, options.bases);
    const owner = releases.get(joinedService(service.template) ?? "");
    const keepsOutdated = options.keepsOutdated?.(service.name) === true;
    const isUsable = (id: string | undefined, node?: ReplicaNode): id is string =>
      id !== undefined && options.isUsable(id) && !options.isRerun?.(id) &&
      (base?.outdated[id] === undefined || keepsOutdated) &&
      (owner === undefined || joined.get(id) === replicaOn(owner, node));
    const nodes = !service.isGlobal ? [] : nodesFor(service, {
      live: options.liveNodes ?? [],
      before: (base ?? earlier.find((each) => each.service.name === service.name))?.nodes ?? [],
      keeps: (node) => isUsable(replicaOn(base, node), node),
    }).filter((node) => owner === undefined || replicaOn(owner, node) !== undefined);
    const length = owner?.replicaIds.length === 0 ? 0 : replicaCount(service);
    const kept = service.isGlobal
      ? nodes.map((node) => replicaOn(base, node))
      : Array.from({ length }, (_, at) => base?.replicaIds.at(at));
    const replicaIds = kept.map((id, at) => isUsable(id, nodes.at(at)) ? id : options.newId());
    const isReplaced = kept.some((id, at) =>
      id !== undefined && id !== replicaIds[at] && !options.isRerun?.(id)
    );
    if (isRenewed || isReplaced || isNewFor(service, options)) renewed.add(service.name);
    const outdated = Object.fromEntries(
      kept.flatMap((id = "", at) =>
        keepsOutdated && base?.outdated[id] ? [[replicaIds[at], base.outdated[id]]] : []
      ),
    );
    releases.set(
      service.name,
      create(ServiceReleaseSchema, { service: withDigest(service, base), replicaIds, nodes, outdated }),
    );
  }
  return services.map(({ name }) => releases.get(name)!);
}

/**
 * Returns the services that keep running after an application's first deployment has failed, so that the next
 * deployment can reuse their replicas. These are the services with data, including volumes that only the
 * image declares. A database that is stopped while initializing its data often never starts again.
 *
 * Returns an empty list if an earlier deployment has succeeded, because failed updates are handled
 * differently.
 */
export function survivorsOf(
  { services }: { services: readonly ServiceRelease[] },
  { serving }: Pick<AppRollout, "serving">,
  instances: Iterable<Pick<ListedInstance, "workload">>,
): ServiceRelease[] {
  if (serving !== "") return [];
  // Look at the replicas' spawn requests as well as the services' templates. Only a spawn request includes
  // the volumes that the image declares.
  const requests = new Map(Array.from(instances, ({ workload }) => [workload.id, workload.sourceRequest]));
  return services.filter(({ service, replicaIds }) =>
    [service.template, ...replicaIds.map((id) => requests.get(id))].some((request) =>
      request !== undefined && hasData(request)
    )
  );
}

/**
 * Returns whether a release starts replicas that the `earlier` releases do not, either immediately or, for a
 * global service, on nodes that join later. The runs of a scheduled service count too.
 */
export function startsReplicas(
  { service, replicaIds }: ServiceRelease,
  earlier: readonly ServiceRelease[],
): boolean {
  const same = earlier.filter((each) => each.service.name === service.name);
  if (replicaIds.some((id) => !same.some((each) => each.replicaIds.includes(id)))) return true;
  return isActive(service) &&
    !same.some((each) => isActive(each.service) && isSameTemplate(each.service, service));
}

/** Returns whether a service runs at all: as replicas, or on a schedule. */
export function isActive({ isDisabled, schedule }: Pick<Service, "isDisabled" | "schedule">): boolean {
  return !isDisabled || schedule !== undefined;
}

/**
 * Returns whether a release's template differs from those of all `earlier` releases of the service. A
 * disabled service counts too, because a later `scale` would start it.
 */
export function changesTemplate({ service }: ServiceRelease, earlier: readonly ServiceRelease[]): boolean {
  return !earlier.some((each) => each.service.name === service.name && isSameTemplate(each.service, service));
}

/**
 * Returns the number of replicas that a service should have. For a global service, this is the number per
 * node.
 */
export function replicaCount({ replicas, isDisabled }: Pick<Service, "replicas" | "isDisabled">): number {
  return isDisabled ? 0 : replicas || 1;
}

/** Sorts services topologically, dependencies first. Throws an Error that names the services of a dependency cycle. */
export function inOrder(services: readonly Service[]): Service[] {
  const byName = new Map(services.map((service) => [service.name, service]));
  const ordered = new Set<Service>();
  const visit = (service: Service, trail: readonly string[]) => {
    if (ordered.has(service)) return;
    const at = trail.indexOf(service.name);
    if (at >= 0) {
      throw new Error(`the services depend on each other: ${[...trail.slice(at), service.name].join(" → ")}`);
    }
    for (const { service: name } of service.dependsOn) {
      const dependency = byName.get(name);
      if (dependency !== undefined) visit(dependency, [...trail, service.name]);
    }
    ordered.add(service);
  };
  for (const service of services) visit(service, []);
  return [...ordered];
}

/** Groups services into stages, so that each service depends only on services in earlier stages. */
export function inStages(services: readonly Service[]): Service[][] {
  const stages: Service[][] = [];
  for (const service of inOrder(services)) {
    const isNeeded = ({ name }: Service) => service.dependsOn.some((each) => each.service === name);
    (stages[stages.findLastIndex((stage) => stage.some(isNeeded)) + 1] ??= []).push(service);
  }
  return stages;
}

/** Returns the given service names plus the names of all their direct and indirect dependencies. */
export function withDependencies(services: readonly Service[], names: readonly string[]): string[] {
  const needed = names.flatMap((name) => allDependencies(services, name)).map(({ service }) => service);
  return [...new Set([...names, ...needed.filter((name) => services.some((each) => each.name === name))])];
}

/** Returns all direct and indirect dependencies of the service `name`, in breadth-first order. */
export function allDependencies(services: readonly Service[], name: string): Dependency[] {
  const names = new Set([name]);
  const found: Dependency[] = [];
  // This loop also visits the names that its body adds to the set, which yields the indirect dependencies.
  for (const each of names) {
    for (const dependency of services.find((service) => service.name === each)?.dependsOn ?? []) {
      found.push(dependency);
      names.add(dependency.service);
    }
  }
  return found;
}

/**
 * Returns whether two versions of a service have the same template, so that the replicas can be kept. If
 * `after` has no image digest, the digest of `before` is assumed. Backup settings are ignored, because they
 * can change while the replicas run.
 */
export function isSameTemplate(before: Service, after: Service): boolean {
  const known = before.template;
  const imageDigest = after.template.imageDigest || known.imageDigest;
  const next = { ...after.template, imageDigest, backup: known.backup, publicPorts: known.publicPorts };
  return before.sticky === after.sticky && before.isGlobal === after.isGlobal &&
    equals(VmSpawnRequestSchema, known, next);
}

function baseOf(service: Service, bases: ReleaseOptions["bases"]): ServiceRelease | undefined {
  for (const { services } of bases) {
    const found = services.find((release) => release.service.name === service.name);
    if (found !== undefined && isSameTemplate(found.service, service)) return found;
  }
}

/** Reports whether the settings of an existing service have changed, so that all its replicas must be replaced. */
function isNewFor(service: Service, { bases }: ReleaseOptions): boolean {
  return bases.some(({ services }) => services.some((release) => release.service.name === service.name)) &&
    baseOf(service, bases) === undefined;
}

/** Pins a service to the image digest with which its existing replicas run, so that additional replicas run the same image. */
function withDigest(service: Service, base: ServiceRelease | undefined): Service {
  const imageDigest = base?.service.template.imageDigest ?? "";
  if (imageDigest === "") return service;
  return { ...service, template: { ...service.template, imageDigest } };
}
