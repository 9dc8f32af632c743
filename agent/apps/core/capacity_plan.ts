import type { Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { commonDirectory, maxReplicasPerNode, pinnedDirectories } from "../../spec/directories.ts";
import { REMEDIES } from "../../spec/limits.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { joinedWorkload } from "../../spec/namespaces.ts";
import { groupsOf } from "../../spec/service_groups.ts";
import { imageKeys } from "../../storage/volumes/stateful_sets.ts";
import type { Usage } from "../../workloads/admission.ts";
import {
  type Bundle,
  fitInAnyOrder,
  fits,
  type FreeCapacities,
  type FreeCapacity,
  minus,
  pack,
  RESOURCES,
  total,
} from "./packing.ts";

/** Maximum number of nodes whose free capacity is listed in an error message. */
const LISTED_NODES = 5;

/** A replica that a rollout would start. */
export interface NewReplica {
  id: string;
  service: Service;
  needs: Usage;
  /** Ids of the nodes that would admit this replica if it were the only new one. */
  nodeIds: readonly string[];
  /**
   * Returns how strongly the placement policies prefer a node. A higher number means a stronger preference.
   */
  preferenceOf: (nodeId: string) => number;
  /** The node of each replica of the same service that the rollout keeps. */
  keptNodeIds?: readonly string[];
}

/** A placement in which all new replicas fit at the same time. */
export interface CapacityPlan {
  /**
   * The node that the rollout must use for each replica, by workload id. Usually empty, because the replicas
   * fit wherever they are placed.
   */
  plannedNodes: Record<string, string>;
  /** The name of the planned node for each of the replicas' volumes, by volume name. */
  volumeNodes: Record<string, string>;
}

/**
 * Returns a placement in which all new replicas fit at the same time, or the reason why there is none. With
 * `plansAll`, the result fixes the node of every replica.
 */
export function planCapacity(
  replicas: readonly NewReplica[],
  { freeCapacities, nameOf, plansAll }: {
    freeCapacities: FreeCapacities;
    nameOf: (nodeId: string) => string;
    plansAll?: boolean;
  },
): { problem: string } | CapacityPlan {
  const bundles = bundlesOf(replicas);
  const torn = bundles.find(({ nodeIds }) => nodeIds.length === 0);
  if (torn !== undefined) {
    return {
      problem: `the replicas of ${namesOf([torn])} share data or a network, and no node can run them all; ` +
        "give them the same constraints",
    };
  }
  for (const [service, own] of Map.groupBy(replicas, ({ service }) => service.name)) {
    const theirs = bundles.filter(({ services }) => services.includes(service));
    const rooms = Array.from(new Set(theirs.flatMap(({ nodeIds }) => nodeIds)), (id) => roomOn(id, own[0]));
    const isTogether = theirs.length < own.length;
    const room = isTogether ? Math.max(...rooms) : rooms.reduce((sum, each) => sum + each);
    if (room >= own.length) continue;
    const remedy = isTogether ? "they share data, and so need one node; raise it" : "raise it, or add a node";
    return {
      problem:
        `max_replicas_per_node leaves room for ${room} of the ${own.length} new replicas of "${service}"; ${remedy}`,
    };
  }
  const chosen = pack(bundles, freeCapacities);
  if (chosen === undefined) return { problem: lackOfCapacity(bundles, { freeCapacities, nameOf }) };
  // A bundle is a set of replicas that must run on the same node. Choose a bundle's node in advance if its
  // first replica could otherwise be placed on a node where the others do not fit.
  const choices = new Map(replicas.map(({ id, nodeIds }) => [id, nodeIds.length]));
  const canStray = ({ ids, needs, nodeIds }: Bundle) =>
    ids.length > 1 &&
    ids.some((id) =>
      choices.get(id)! > nodeIds.filter((node) => fits(needs, freeCapacities.get(node)!)).length
    );
  const planned = !plansAll && fitInAnyOrder(bundles, freeCapacities) ? bundles.filter(canStray) : bundles;
  const nodesOf = (some: Bundle[]) =>
    Object.fromEntries(some.flatMap((bundle) => bundle.ids.map((id) => [id, chosen.get(bundle)!])));
  const nodes = nodesOf(bundles);
  const volumes = replicas.flatMap(({ id, service }) =>
    requestedVolumes(service.template).map((name) => [name, nameOf(nodes[id])])
  );
  return { plannedNodes: nodesOf(planned), volumeNodes: Object.fromEntries(volumes) };
}

/** Returns for how many new replicas of a service its `max_replicas_per_node` leaves room on a node. */
function roomOn(nodeId: string, { service, keptNodeIds = [] }: NewReplica): number {
  return Math.max(0, maxReplicasPerNode(service.template) - keptNodeIds.filter((id) => id === nodeId).length);
}

function bundlesOf(replicas: readonly NewReplica[]): Bundle[] {
  const byService = new Map(replicas.map((replica) => [replica.service, replica]));
  const ties = new Map(
    Array.from(byService, ([service, replica]) => [service, tiesOf(replica, [...byService.values()])]),
  );
  return groupsOf(replicas, ({ id, service }) => [`replica/${id}`, ...ties.get(service)!]).map((
    { members },
  ) => ({
    ids: members.map(({ id }) => id),
    services: [...new Set(members.map(({ service }) => service.name))],
    roomOn: (nodeId) => roomOn(nodeId, members[0]),
    images: members.flatMap(({ service }) =>
      requestedVolumes(service.template).length > 0 ? imageKeys(service) : []
    ),
    preferenceOf: members[0].preferenceOf,
    needs: total(members.map((member) => lastingNeeds(member, replicas))),
    nodeIds: [...members.map(({ nodeIds }) => new Set(nodeIds)).reduce((a, b) => a.intersection(b))],
  }));
}

/**
 * Returns one key for each volume, network namespace and host directory that a replica uses. Replicas that
 * have a key in common must run on the same node.
 */
function tiesOf(replica: NewReplica, all: readonly NewReplica[]): string[] {
  const directoriesOf = ({ service: { template } }: NewReplica) =>
    template.onePerNode ? [] : pinnedDirectories(template);
  const owner = joinedWorkload(replica.service.template);
  // Find the replicas that mount the same host path as this one, and so must run on the same node. Leave out
  // those that no node admits together with this replica; for them, the path refers to a different directory
  // on another node.
  const sharers = all.filter((other) =>
    commonDirectory(directoriesOf(replica), directoriesOf(other)) !== undefined &&
    other.nodeIds.some((id) => replica.nodeIds.includes(id))
  );
  return [
    ...requestedVolumes(replica.service.template),
    ...owner === undefined ? [] : [`replica/${owner}`],
    ...sharers.map(({ service }) => `folder/${service.name}`),
  ];
}

/**
 * Returns the resources to reserve for a new replica. If other replicas start only after this one has
 * completed, they reuse its CPU and memory, so their needs are subtracted from the result.
 */
function lastingNeeds({ service: { name }, needs }: NewReplica, all: readonly NewReplica[]): Usage {
  const heirs = all.filter(({ service }) =>
    service.dependsOn.some((each) => each.service === name && each.condition === "completed")
  );
  return minus(needs, { ...total(heirs.map((heir) => heir.needs)), workloads: 0 });
}

function lackOfCapacity(
  all: readonly Bundle[],
  { freeCapacities, nameOf }: Parameters<typeof planCapacity>[1],
): string {
  const tooLarge = all.find((bundle) => pack([bundle], freeCapacities) === undefined);
  const bundles = tooLarge === undefined ? all : [tooLarge];
  const needs = total(bundles.map((bundle) => bundle.needs));
  const nodeIds = [...new Set(bundles.flatMap(({ nodeIds }) => nodeIds))];
  const left = nodeIds.map((id) => `${nameOf(id)} has ${capacityText(freeCapacities.get(id)!, needs)}`)
    .sort();
  const listed = left.slice(0, LISTED_NODES).join(", ") + (left.length > LISTED_NODES ? ", …" : "");
  const remedies = [...new Set(nodeIds.flatMap((id) => remediesOf(freeCapacities.get(id)!, needs)))].slice(
    0,
    LISTED_NODES,
  );
  return `the new replicas of ${namesOf(bundles)} need ${amounts(needs)}${
    tooLarge ? " on one node" : ""
  }, and do not fit beside the ` +
    `running workloads (${listed}); ${remedies.join("; ") || "add a node"}; ` +
    "or stop all old replicas first with deploy.update_config: {order: stop-first, parallelism: 0}";
}

/**
 * Describes a node's free capacity. Mentions the number of workloads or IP addresses only if the node has too
 * few.
 */
function capacityText(capacity: FreeCapacity, needs: Usage): string {
  if (capacity.workloads < needs.workloads) {
    return `${amounts(capacity)} left for ${capacity.workloads} workloads`;
  }
  const addresses = `, but only ${capacity.addresses} of the ${needs.addresses} addresses that they need`;
  return `${amounts(capacity)} left${capacity.addresses < needs.addresses ? addresses : ""}`;
}

/** Returns advice for each resource that a node is short of. */
function remediesOf(capacity: FreeCapacity, needs: Usage): string[] {
  const remedies = { ...REMEDIES, addresses: capacity.addressRemedy || REMEDIES.workloads };
  return RESOURCES.filter((resource) => capacity[resource] < needs[resource]).map((resource) =>
    remedies[resource]
  );
}

function namesOf(bundles: readonly Bundle[]): string {
  return Array.from(new Set(bundles.flatMap(({ services }) => services)), (name) => `"${name}"`).join(", ");
}

function amounts({ milliCpus, memoryBytes }: Usage): string {
  return `${milliCpus / 1000} vCPUs and ${Math.floor(memoryBytes / 2 ** 20)} MiB`;
}
