import { create, equals } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type AppRollout,
  type Dependency,
  type ReplicaNode,
  type Service,
  type ServiceRelease,
  ServiceReleaseSchema,
} from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { ListedInstance } from "../../../cluster/state/core/reads.ts";
import { hasData } from "../../../spec/folders.ts";
import { joinedService, joinedWorkload } from "../../../spec/namespaces.ts";
import { type LiveNode, nodesFor } from "./global_services.ts";
import { desiredReplicas, replicaOn } from "./situation.ts";

export interface ReleaseOptions {
  /** Earlier revisions whose replicas the new revision can reuse for unchanged services, in order of preference. */
  bases: readonly { services: readonly ServiceRelease[] }[];
  /** Reports whether a replica of an earlier revision can be reused. It cannot if it has failed or was stopped. */
  isUsable: (id: string) => boolean;
  /** Reports whether all replicas of a service must be replaced, even if the service is unchanged. */
  isRenewed?: (service: string) => boolean;
  /** Reports whether a replica that has ended runs again. It gets a successor, but its dependents with `restart` do not. */
  isRerun?: (id: string) => boolean;
  /** Reports whether a service keeps its `ServiceRelease.outdated` replicas; none does by default. */
  keepsOutdated?: (service: string) => boolean;
  /** Returns a new workload id. */
  newId: () => string;
  /** The nodes for global services; none by default. */
  liveNodes?: readonly LiveNode[];
}

/**
 * Assigns workload ids to the replicas of a new revision. A service whose template is unchanged keeps its existing replicas, even
 * if it is scaled. Replicas that join the network of another are replaced and stopped with it.
 */
export function releasesOf(services: readonly Service[], options: ReleaseOptions): ServiceRelease[] {
  const renewed = new Set<string>();
  const releases = new Map<string, ServiceRelease>();
  const earlier = options.bases.flatMap((base) => base.services);
  const joined = new Map(
    options.bases.toReversed().flatMap(desiredReplicas).map((
      { id, release },
    ) => [id, joinedWorkload(release.service!.template!)]),
  );
  for (const service of inOrder(services)) {
    const isRenewed = options.isRenewed?.(service.name) === true ||
      service.dependsOn.some(({ service: name, restart }) => restart && renewed.has(name));
    const base = isRenewed ? undefined : baseOf(service, options.bases);
    const owner = releases.get(joinedService(service.template!) ?? "");
    const keepsOutdated = options.keepsOutdated?.(service.name) === true;
    const isUsable = (id: string | undefined, node?: ReplicaNode): id is string =>
      id !== undefined && options.isUsable(id) && !options.isRerun?.(id) &&
      (base?.outdated[id] === undefined || keepsOutdated) &&
      (owner === undefined || joined.get(id) === replicaOn(owner, node));
    const nodes = !service.isGlobal ? [] : nodesFor(service, {
      live: options.liveNodes ?? [],
      before: (base ?? earlier.find((each) => each.service!.name === service.name))?.nodes ?? [],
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
 * Returns the services of a failed first deploy whose replicas continue to run until the next one, which can reuse them: those with
 * data, also in volumes that only their image declares. Databases that are stopped while they create their data often never start
 * again. Empty once a revision serves, because a failed update leaves a partial revision instead.
 */
export function survivorsOf(
  { services }: { services: readonly ServiceRelease[] },
  { serving }: Pick<AppRollout, "serving">,
  instances: Iterable<Pick<ListedInstance, "workload">>,
): ServiceRelease[] {
  if (serving !== "") return [];
  // Unlike the template, the spawn request of a running replica includes the volumes that its image declares.
  const requests = new Map(Array.from(instances, ({ workload }) => [workload.id, workload.sourceRequest]));
  return services.filter(({ service, replicaIds }) =>
    [service!.template, ...replicaIds.map((id) => requests.get(id))].some((request) =>
      request !== undefined && hasData(request)
    )
  );
}

/**
 * Reports whether a release starts something that the `earlier` ones do not: at once, or as a global service on nodes that join
 * later.
 */
export function startsReplicas(
  { service, replicaIds }: ServiceRelease,
  earlier: readonly ServiceRelease[],
): boolean {
  const same = earlier.filter((each) => each.service!.name === service!.name);
  if (replicaIds.some((id) => !same.some((each) => each.replicaIds.includes(id)))) return true;
  return !service!.isDisabled &&
    !same.some((each) => !each.service!.isDisabled && isSameTemplate(each.service!, service!));
}

/** Reports whether a release has a template that the `earlier` ones lack. Even if its service is disabled, a later `scale` would start it. */
export function changesTemplate({ service }: ServiceRelease, earlier: readonly ServiceRelease[]): boolean {
  return !earlier.some((each) =>
    each.service!.name === service!.name && isSameTemplate(each.service!, service!)
  );
}

/** Returns the number of replicas that a service should have; for a global one, on each node. */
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

/** Groups services so that each depends only on those of earlier groups. */
export function inStages(services: readonly Service[]): Service[][] {
  const stages: Service[][] = [];
  for (const service of inOrder(services)) {
    const isNeeded = ({ name }: Service) => service.dependsOn.some((each) => each.service === name);
    (stages[stages.findLastIndex((stage) => stage.some(isNeeded)) + 1] ??= []).push(service);
  }
  return stages;
}

/** Returns the names of these services, and of all that they depend on. */
export function withDependencies(services: readonly Service[], names: readonly string[]): string[] {
  const needed = names.flatMap((name) => allDependencies(services, name)).map(({ service }) => service);
  return [...new Set([...names, ...needed.filter((name) => services.some((each) => each.name === name))])];
}

/** Returns the dependencies of the service `name`, followed by theirs, and so on. */
export function allDependencies(services: readonly Service[], name: string): Dependency[] {
  const names = new Set([name]);
  const found: Dependency[] = [];
  // The iteration of a set also visits the items that are added during it.
  for (const each of names) {
    for (const dependency of services.find((service) => service.name === each)?.dependsOn ?? []) {
      found.push(dependency);
      names.add(dependency.service);
    }
  }
  return found;
}

/**
 * Reports whether two versions of a service have the same template, so that the replicas can be kept. If `after` has no image
 * digest, the digest of `before` is assumed. Backup settings are changed while the replicas run.
 */
export function isSameTemplate(before: Service, after: Service): boolean {
  const known = before.template!;
  const imageDigest = after.template!.imageDigest || known.imageDigest;
  const next = { ...after.template!, imageDigest, backup: known.backup };
  return before.sticky === after.sticky && before.isGlobal === after.isGlobal &&
    equals(VmSpawnRequestSchema, known, next);
}

function baseOf(service: Service, bases: ReleaseOptions["bases"]): ServiceRelease | undefined {
  for (const { services } of bases) {
    const found = services.find((release) => release.service?.name === service.name);
    if (found?.service !== undefined && isSameTemplate(found.service, service)) return found;
  }
}

/** Reports whether the settings of an existing service have changed, so that all its replicas must be replaced. */
function isNewFor(service: Service, { bases }: ReleaseOptions): boolean {
  return bases.some(({ services }) => services.some((release) => release.service?.name === service.name)) &&
    baseOf(service, bases) === undefined;
}

/** Pins a service to the image digest with which its existing replicas run, so that additional replicas run the same image. */
function withDigest(service: Service, base: ServiceRelease | undefined): Service {
  const imageDigest = base?.service?.template?.imageDigest ?? "";
  if (imageDigest === "" || service.template === undefined) return service;
  return { ...service, template: { ...service.template, imageDigest } };
}
