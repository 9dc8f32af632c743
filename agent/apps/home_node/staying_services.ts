/**
 * Decides which services run on their application's home node, and which cannot leave it. See
 * docs/explanations/failover.md.
 */

import { create } from "@bufbuild/protobuf";
import { HomeTieSchema, type VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { type Service, ServiceReleaseSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { HomeNode } from "../../../proto/gen/hypercore/v1/home_pb.ts";
import { HOST_GATEWAY } from "../../../runtime/contract/container_options.ts";
import { hasPlacement, maxReplicasPerNode } from "../../spec/directories.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { joinedService } from "../../spec/namespaces.ts";
import { groupsOf } from "../../spec/service_groups.ts";
import { isVm } from "../../spec/vm.ts";
import { areNumbered, statefulSets } from "../../storage/volumes/stateful_sets.ts";

type Home = Pick<HomeNode, "node" | "isMovedIn">;

/**
 * Returns the services that start on the application's home node, which has the project directory, and that
 * fail back to it.
 *
 * In a project that was migrated from Docker, these are all services that the Compose file does not spread
 * over nodes. In other projects, they are only the services that need something on the home node, so that the
 * node on which root runs `up` does not get the whole cluster's load.
 */
export function stayingServices(services: readonly Service[], { isMovedIn }: Home): Service[] {
  const releases = services.map((service) => create(ServiceReleaseSchema, { service, replicaIds: [""] }));
  const inSets = statefulSets(releases, () => false).flat(2).map(({ release }) => release.service);
  const stays = (service: Service) => {
    const { replicas = 1, declaredReplicas = replicas } = service;
    const template = service.template;
    const hasVolumes = requestedVolumes(template).length > 0;
    const usesMachine = useOfMachine(template) !== undefined;
    if (template.mounts.some(({ home }) => home !== "")) return true;
    if (isMovedIn) return hasVolumes || usesMachine || declaredReplicas <= 1;
    if (hasVolumes) return !inSets.includes(service);
    return usesMachine && replicas <= 1 &&
      !services.some((each) => each !== service && areNumbered(service, each));
  };
  return inseparable(services).filter((group) => !group.some(choosesNodes) && group.some(stays)).flat();
}

/**
 * Returns the services, with `VmSpawnRequest.home_tie` set for each one that depends on a resource of the
 * application's home node (the node with the project directory), and so cannot leave it.
 */
export function withHomeTies(services: readonly Service[], home: Home | undefined): Service[] {
  const groups = home === undefined ? [] : inseparable(stayingServices(services, home));
  return services.map((service) => {
    const group = groups.find((each) => each.includes(service));
    const user = group && [service, ...group].find(({ template }) => useOfMachine(template) !== undefined);
    const subject = user === service ? "it" : `it runs together with ${user?.name}, which`;
    const homeTie = user &&
      create(HomeTieSchema, { node: home!.node, reason: `${subject} uses ${useOfMachine(user.template)}` });
    return { ...service, template: { ...service.template, homeTie } };
  });
}

/**
 * Names a host resource that ties a workload to its machine: one that exists on every node but differs
 * between nodes, such as the host network. Returns undefined if the workload uses none.
 *
 * Devices, sockets and other paths do not count, because another node accepts the workload only if root has
 * allowed that exact path there. Ports bound to one address do not count either, because that address's node
 * forwards them.
 */
function useOfMachine(request: VmSpawnRequest): string | undefined {
  if (request.networkMode === "host") return "the host network";
  if (request.extraHosts.some((entry) => entry.endsWith(`=${HOST_GATEWAY}`))) return HOST_GATEWAY;
  const shared = request.hostNamespaces.find((name) => name !== "cgroup");
  if (shared !== undefined) return `the host's ${shared} namespace`;
  if (request.privileged && !isVm(request)) return "the host's devices in privileged mode";
}

function choosesNodes({ isGlobal, template }: Service): boolean {
  return isGlobal || hasPlacement(template) || template.spread !== "" ||
    maxReplicasPerNode(template) < Infinity;
}

/** Groups the services that share volumes or a network. */
function inseparable(services: readonly Service[]): Service[][] {
  const sharedBy = ({ name, template }: Service) => [
    `network/${joinedService(template) ?? name}`,
    ...requestedVolumes(template),
  ];
  return groupsOf(services, sharedBy).map(({ members }) => members);
}
