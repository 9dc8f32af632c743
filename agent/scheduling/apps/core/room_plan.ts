import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { commonFolder, pinnedFolders } from "../../../spec/folders.ts";
import { REMEDIES } from "../../../spec/limits.ts";
import { requestedVolumes } from "../../../spec/mounts.ts";
import { joinedWorkload } from "../../../spec/namespaces.ts";
import { groupsOf } from "../../../spec/service_groups.ts";
import { imageKeys } from "../../../storage/volumes/stateful_sets.ts";
import type { Usage } from "../../../workloads/admission.ts";
import {
  type Bundle,
  fitInAnyOrder,
  fits,
  minus,
  pack,
  RESOURCES,
  type Room,
  type Rooms,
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
  /** Returns how strongly the placement policies prefer a node. Higher is better. */
  preferenceOf: (nodeId: string) => number;
}

/** A placement in which all new replicas fit at the same time. */
export interface RoomPlan {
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
export function planRoom(
  replicas: readonly NewReplica[],
  { rooms, nameOf, plansAll }: { rooms: Rooms; nameOf: (nodeId: string) => string; plansAll?: boolean },
): { problem: string } | RoomPlan {
  const bundles = bundlesOf(replicas);
  const torn = bundles.find(({ nodeIds }) => nodeIds.length === 0);
  if (torn !== undefined) {
    return {
      problem: `the replicas of ${namesOf([torn])} share data or a network, and no node can run them all; ` +
        "give them the same constraints",
    };
  }
  for (
    const [service, all] of Map.groupBy(
      bundles.filter((each) => each.isOnePerNode),
      ({ services }) => services[0],
    )
  ) {
    const { size } = new Set(all.flatMap(({ nodeIds }) => nodeIds));
    if (size < all.length) {
      return {
        problem:
          `"${service}" needs ${all.length} nodes because max_replicas_per_node is 1, and ${size} can take it`,
      };
    }
  }
  const chosen = pack(bundles, rooms);
  if (chosen === undefined) return { problem: lackOfRoom(bundles, { rooms, nameOf }) };
  // Fix the node of a bundle if its first replica could otherwise pick a node on which the other replicas do
  // not fit.
  const choices = new Map(replicas.map(({ id, nodeIds }) => [id, nodeIds.length]));
  const canStray = ({ ids, needs, nodeIds }: Bundle) =>
    ids.length > 1 &&
    ids.some((id) => choices.get(id)! > nodeIds.filter((node) => fits(needs, rooms.get(node)!)).length);
  const planned = !plansAll && fitInAnyOrder(bundles, rooms) ? bundles.filter(canStray) : bundles;
  const nodesOf = (some: Bundle[]) =>
    Object.fromEntries(some.flatMap((bundle) => bundle.ids.map((id) => [id, chosen.get(bundle)!])));
  const nodes = nodesOf(bundles);
  const volumes = replicas.flatMap(({ id, service }) =>
    requestedVolumes(service.template!).map((name) => [name, nameOf(nodes[id])])
  );
  return { plannedNodes: nodesOf(planned), volumeNodes: Object.fromEntries(volumes) };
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
    isOnePerNode: members.some(({ service: { template } }) =>
      template!.onePerNode && pinnedFolders(template!).length > 0
    ),
    images: members.flatMap(({ service }) =>
      requestedVolumes(service.template!).length > 0 ? imageKeys(service) : []
    ),
    preferenceOf: members[0].preferenceOf,
    needs: total(members.map((member) => lastingNeeds(member, replicas))),
    nodeIds: [...members.map(({ nodeIds }) => new Set(nodeIds)).reduce((a, b) => a.intersection(b))],
  }));
}

/**
 * Returns keys for a replica's volumes, network namespace and host directories. Replicas that have a key in
 * common must run on the same node.
 */
function tiesOf(replica: NewReplica, all: readonly NewReplica[]): string[] {
  const foldersOf = ({ service: { template } }: NewReplica) =>
    template!.onePerNode ? [] : pinnedFolders(template!);
  const owner = joinedWorkload(replica.service.template!);
  // If no node admits both services, the same path refers to different directories on different nodes, so
  // they are not tied.
  const sharers = all.filter((other) =>
    commonFolder(foldersOf(replica), foldersOf(other)) !== undefined &&
    other.nodeIds.some((id) => replica.nodeIds.includes(id))
  );
  return [
    ...requestedVolumes(replica.service.template!),
    ...owner === undefined ? [] : [`replica/${owner}`],
    ...sharers.map(({ service }) => `folder/${service.name}`),
  ];
}

/**
 * Returns the resources to reserve for a replica. For a job, subtracts the CPU and memory of the replicas
 * that start only after the job has completed.
 */
function lastingNeeds({ service: { name }, needs }: NewReplica, all: readonly NewReplica[]): Usage {
  const heirs = all.filter(({ service }) =>
    service.dependsOn.some((each) => each.service === name && each.condition === "completed")
  );
  return minus(needs, { ...total(heirs.map((heir) => heir.needs)), workloads: 0 });
}

function lackOfRoom(all: readonly Bundle[], { rooms, nameOf }: Parameters<typeof planRoom>[1]): string {
  const tooLarge = all.find((bundle) => pack([bundle], rooms) === undefined);
  const bundles = tooLarge === undefined ? all : [tooLarge];
  const needs = total(bundles.map((bundle) => bundle.needs));
  const nodeIds = [...new Set(bundles.flatMap(({ nodeIds }) => nodeIds))];
  const left = nodeIds.map((id) => `${nameOf(id)} has ${roomText(rooms.get(id)!, needs)}`).sort();
  const listed = left.slice(0, LISTED_NODES).join(", ") + (left.length > LISTED_NODES ? ", …" : "");
  const remedies = [...new Set(nodeIds.flatMap((id) => remediesOf(rooms.get(id)!, needs)))].slice(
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
function roomText(room: Room, needs: Usage): string {
  if (room.workloads < needs.workloads) return `${amounts(room)} left for ${room.workloads} workloads`;
  const addresses = `, but only ${room.addresses} of the ${needs.addresses} addresses that they need`;
  return `${amounts(room)} left${room.addresses < needs.addresses ? addresses : ""}`;
}

/** Returns advice for each resource that a node is short of. */
function remediesOf(room: Room, needs: Usage): string[] {
  const remedies = { ...REMEDIES, addresses: room.addressRemedy || REMEDIES.workloads };
  return RESOURCES.filter((resource) => room[resource] < needs[resource]).map((resource) =>
    remedies[resource]
  );
}

function namesOf(bundles: readonly Bundle[]): string {
  return Array.from(new Set(bundles.flatMap(({ services }) => services)), (name) => `"${name}"`).join(", ");
}

function amounts({ milliCpus, memoryBytes }: Usage): string {
  return `${milliCpus / 1000} vCPUs and ${Math.floor(memoryBytes / 2 ** 20)} MiB`;
}
