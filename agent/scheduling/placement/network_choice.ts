import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { namedNode, pinnedDirectories } from "../../spec/directories.ts";
import { joinedService, joinedWorkload } from "../../spec/namespaces.ts";
import type { ServiceGroups } from "../../spec/service_groups.ts";
import type { DirectoryRecords } from "./directory_records.ts";
import { isPoolMember } from "../../spec/pool_members.ts";

/** The data sources for finding the nodes of workloads that share a network namespace. */
interface Sources {
  core: Pick<ClusterCore, "find">;
  apps: ServiceGroups;
  folders: Pick<DirectoryRecords, "uses">;
}

/**
 * Narrows the candidate nodes for a workload that shares a network namespace with other workloads.
 * - If it joins another workload's namespace, it must run on that workload's node.
 * - If other services join its namespace, it must run on the node that has their bind-mounted host
 *   directories.
 *
 * Returns all candidates if no node is required yet. Throws `precondition` if the required node is not a
 * candidate.
 */
export function chooseByNetwork<N extends { id: string }>(
  request: VmSpawnRequest,
  { candidates, core, apps, folders }: Sources & { candidates: readonly N[] },
): readonly N[] {
  const { replica } = request;
  const owner = networkOwner(request, core);
  const group = replica && namedNode(request) === undefined ? apps.groupOf(replica).services : [];
  const homes = owner ? [owner] : group
    .filter(({ template }) =>
      joinedService(template) === replica!.service && pinnedDirectories(template).length > 0
    )
    .flatMap(({ name }) =>
      folders.uses().filter((use) => use.owner === replica!.application && use.service === name)
    );
  if (homes.length === 0) return candidates;
  const left = candidates.filter(({ id }) => homes.some(({ nodeId }) => nodeId === id));
  if (left.length > 0) return left;
  const reason = "it shares the network of a workload there";
  throw cannot(`choose a node other than "${homes[0].nodeName}"`, "precondition", reason);
}

/**
 * Resolves the workload named in a `container:` network mode to its id, and returns the updated request.
 * Throws `precondition` if no reachable node runs that workload.
 */
export function withNetworkOwner(request: VmSpawnRequest, core: Sources["core"]): VmSpawnRequest {
  const name = joinedWorkload(request);
  if (name === undefined) return request;
  const owner = networkOwner(request, core);
  if (isPoolMember(owner?.workload.sourceRequest)) {
    throw cannot(`join the network of "${name}"`, "precondition", "it is a member of a pool");
  }
  if (owner !== undefined) return { ...request, networkMode: `container:${owner.workload.id}` };
  throw cannot(`join the network of "${name}"`, "precondition", "no reachable node runs it");
}

function networkOwner(request: VmSpawnRequest, core: Sources["core"]) {
  const name = joinedWorkload(request);
  const found = name === undefined ? undefined : core.find(name);
  return found?.kind === "found" ? found.instances.find(({ isLive }) => isLive) : undefined;
}
