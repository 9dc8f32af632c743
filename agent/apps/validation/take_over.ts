/**
 * Helpers for an application that replaces the containers of another engine, such as Docker. See the protobuf
 * message `TakeOver`, and docs/explanations/applications.md.
 */

import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Application, Service, TakeOver } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { isDigest } from "../../../runtime/image/manifest.ts";
import { slotId } from "../../../runtime/volumes/generated_names.ts";
import { httpPortsOf } from "../../spec/routing.ts";
import type { FreeCapacities } from "../core/packing.ts";
import { replicaCount } from "../core/releases.ts";
import type { Successor } from "../core/rolling_capacity.ts";
import { planCapacity } from "../core/capacity_plan.ts";

/**
 * Returns why the host names and image digests of a migration from Docker do not fit the application, or
 * undefined if they are valid.
 */
export function takeOverProblem(
  { name: application, services }: Pick<Application, "name" | "services">,
  { hostnames, imageDigests }: Pick<TakeOver, "hostnames" | "imageDigests">,
): string | undefined {
  const slots = new Set(
    services.flatMap((service) =>
      Array.from(
        { length: replicaCount(service) },
        (_, at) => slotId({ application, service: service.name, slot: at + 1 }),
      )
    ),
  );
  for (const [name, digest] of Object.entries(imageDigests)) {
    const imageRef = services.find((each) => each.name === name)?.template?.imageRef;
    if (imageRef === undefined || imageRef.includes("@") || !isDigest(digest)) {
      return `"${name.slice(0, 64)}" is not a service with a tag, or "${
        digest.slice(0, 80)
      }" is not a digest`;
    }
  }
  for (const [slot, name] of Object.entries(hostnames)) {
    if (!slots.has(slot)) return `it has no slot "${slot.slice(0, 64)}" for a host name`;
    if (!/^[0-9a-f]{12}$/.test(name)) {
      return `the host name "${name.slice(0, 64)}" is not 12 hexadecimal digits`;
    }
  }
}

/** Returns the service pinned to the image digest that it ran in Docker, if `takeOver` specifies one. */
export function withTakenImage(
  service: Service,
  takeOver: Pick<TakeOver, "imageDigests"> | undefined,
): Service {
  const imageDigest = Object.entries(takeOver?.imageDigests ?? {}).find(([name]) => name === service.name)
    ?.[1];
  return imageDigest === undefined ? service : { ...service, template: { ...service.template, imageDigest } };
}

/**
 * Returns a spawn request without the given host ports. A port range is removed entirely if it contains any
 * of them.
 */
export function withoutPorts(request: VmSpawnRequest, ports: readonly number[]): VmSpawnRequest {
  const stays = (first: number, count = 1) => !ports.some((port) => port >= first && port < first + count);
  return {
    ...request,
    ports: Object.fromEntries(Object.entries(request.ports).filter(([port]) => stays(Number(port)))),
    routing: Object.keys(httpPortsOf(request)).every((port) => stays(Number(port)))
      ? request.routing
      : undefined,
    http2Ports: request.http2Ports.filter((port) => stays(port)),
    ownPorts: request.ownPorts.filter((port) => stays(port)),
    publish: request.publish.filter(({ hostPort, count }) => stays(hostPort, count || 1)),
  };
}

/**
 * Chooses the nodes for a migration from Docker. Returns node names by volume name and by slot id, or
 * undefined if the replicas do not all fit at once. Prefers `nodeId`, which receives the data and the images
 * first.
 */
export function takeOverNodes(
  replicas: readonly Successor[],
  { application, nodeId, freeCapacities, nameOf }: {
    application: string;
    nodeId: string;
    freeCapacities: FreeCapacities;
    nameOf: (nodeId: string) => string;
  },
): Record<string, string> | undefined {
  const near = replicas.map((replica) => ({
    ...replica,
    preferenceOf: (id: string) => Number(id === nodeId),
  }));
  const plan = planCapacity(near, { freeCapacities, nameOf, plansAll: true });
  if ("problem" in plan) return undefined;
  const slots = replicas.map(({ id, service, slot }) => [
    slotId({ application, service: service.name, slot }),
    nameOf(plan.plannedNodes[id]),
  ]);
  return { ...plan.volumeNodes, ...Object.fromEntries(slots) };
}
