import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { FolderRecord } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import { cannot, type RuntimeError } from "../../../runtime/lib/errors.ts";
import {
  commonDirectory,
  hasChosenNode,
  howToLeave,
  nodeSetting,
  pinnedDirectories,
  pinnedHome,
} from "../../spec/directories.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { brokenConstraint, type NodeAttributes, parseConstraints } from "../../cluster/state/constraints.ts";

/**
 * Identifies the service or workload that uses pinned directories (bind-mounted host directories that tie it
 * to a node). It stays the same across revisions, and after a removal.
 */
export type DirectoryUser = Pick<FolderRecord, "owner" | "service" | "slot">;

/**
 * A node on which a service or workload has used pinned directories (bind-mounted host directories that tie
 * it to that node).
 */
export interface DirectoryUse extends DirectoryUser, Pick<FolderRecord, "nodeName" | "paths"> {
  nodeId: string;
}

/** The nodes on which a workload can start, given the host directories with data that it bind-mounts. */
export interface DirectoryChoice<N> {
  allowed: readonly N[];
  /** The allowed nodes to try first, because other workloads use related directories there. */
  preferred: readonly N[];
  /**
   * Explains why the workload's bind-mounted host directories restrict it to one node, and how to use a
   * different node. Absent if there is no such restriction.
   */
  reason?: string;
}

export interface DirectoryChoiceOptions<N> {
  /**
   * Records that say, for each service or workload, on which nodes it has bind-mounted host directories with
   * data.
   */
  uses: readonly DirectoryUse[];
  /** The reachable nodes among which the workload's node is chosen. */
  candidates: readonly N[];
  /** Id of the requested target node, if any, such as the node on which the workload's predecessor ran. */
  to?: string;
}

/**
 * Returns the nodes on which a workload finds the data in its pinned directories (bind-mounted host
 * directories that tie it to a node). The first rule that applies decides:
 *
 * 1. A request that names a node gets that node.
 * 2. A service or named workload stays where it has used directories before, even if its paths have changed.
 * 3. A service joins the services of its application that use the same directories, or did so under another
 *    name.
 * 4. Any node is allowed. Nodes are preferred if other workloads use these directories there, or the
 *    application uses other directories there.
 *
 * Throws `precondition` if the data is on several nodes, or on a node that is not a candidate.
 */
export function chooseByDirectories<N extends NodeAttributes>(
  request: VmSpawnRequest,
  options: DirectoryChoiceOptions<N>,
): DirectoryChoice<N> {
  const { uses, candidates } = options;
  const paths = pinnedDirectories(request);
  const user = directoryUser(request);
  const siblings = request.onePerNode ? uses.filter((use) => isSibling(use, user)) : [];
  const free = candidates.filter(({ id }) => !siblings.some(({ nodeId }) => nodeId === id));
  const home = pinnedHome(request);
  if (home !== undefined) {
    const allowed = free.filter(({ name }) => name === home);
    const reason = `"${paths[0]}" is a path of "${home}"`;
    if (allowed.length > 0) return { allowed, preferred: [], reason };
    throw refusal(`${reason}, which is unreachable; ${howToLeave(request)}`);
  }
  if (hasChosenNode(request)) return { allowed: free, preferred: [] };
  // Find the nodes that have this replica's host directories. Skip a node that also has the directories of a
  // lower-numbered replica of the same service. That happens if the replicas shared a node before the service
  // was limited to one replica per node.
  const homes = homesOf(request, options).filter(({ nodeId }) =>
    !siblings.some((use) => use.nodeId === nodeId && use.slot < user.slot)
  );
  if (homes.length > 0) {
    const nodes = new Map(homes.map(({ nodeId, nodeName }) => [nodeId, `"${nodeName}"`]));
    const directory = commonDirectory(paths, homes.flatMap((home) => home.paths)) ?? paths[0];
    const place = `the data of directory "${directory}" is on ${[...nodes.values()].join(" and ")}`;
    const allowed = candidates.filter(({ id }) => nodes.has(id));
    if (nodes.size > 1) {
      throw refusal(`${place}; choose one with ${nodeSetting(request)}`);
    }
    if (allowed.length === 0) {
      const lack = requestedVolumes(request).length > 0 ? " or lacks its volumes" : "";
      throw refusal(`${place}, which is unreachable${lack}; ${howToLeave(request)}`);
    }
    return { allowed, preferred: [], reason: `${place}; ${howToLeave(request)}` };
  }
  if (free.length === 0 && siblings.length > 0) {
    throw refusal(`each node has a replica of "${user.service}", and max_replicas_per_node is 1`);
  }
  const same = uses.filter((use) => commonDirectory(paths, use.paths) !== undefined);
  const related = same.length > 0 ? same : uses.filter(({ owner }) => owner !== "" && owner === user.owner);
  return { allowed: free, preferred: free.filter(({ id }) => related.some(({ nodeId }) => nodeId === id)) };
}

/**
 * Returns the owner, service and replica slot under which the cluster records which node has a request's
 * bind-mounted host directories. These stay the same when `update` converts a named workload to an
 * application.
 */
export function directoryUser({ replica, job, name, onePerNode }: VmSpawnRequest): DirectoryUser {
  if (replica !== undefined) {
    return { owner: replica.application, service: replica.service, slot: onePerNode ? replica.slot : 1 };
  }
  const owner = job?.scheduleId ?? name;
  return { owner, service: owner, slot: 1 };
}

/**
 * Returns whether two records of bind-mounted host directories belong to the same service or workload.
 * Unnamed workloads have no owner, and never count as the same.
 */
export function isSameUser(a: DirectoryUser, b: DirectoryUser): boolean {
  return a.owner !== "" && a.owner === b.owner && a.service === b.service && a.slot === b.slot;
}

/**
 * Returns the entries that say on which nodes a workload's bind-mounted host directories already have data.
 * This includes directories that other services of the application use; see rules 2 and 3 of {@linkcode
 * chooseByDirectories}.
 */
function homesOf(
  request: VmSpawnRequest,
  { uses, candidates, to }: DirectoryChoiceOptions<NodeAttributes>,
): DirectoryUse[] {
  const user = directoryUser(request);
  const all = uses.filter((use) => isSameUser(use, user));
  // The workload may have used its host directories on several nodes, for example after it was sent to
  // another node, or was first deployed on both sides of a network partition. If the requested node `to` is
  // one of them, consider only that node.
  const own = all.some(({ nodeId }) => nodeId === to) ? all.filter(({ nodeId }) => nodeId === to) : all;
  if (request.replica === undefined || request.onePerNode) return own;
  const added = pinnedDirectories(request).filter((path) => !own.some(({ paths }) => paths.includes(path)));
  const constraints = parseConstraints(request.constraints);
  // Ignore other services' directories on nodes that this request's constraints exclude. The same path is an
  // unrelated directory there.
  const isExcluded = (nodeId: string) =>
    candidates.some((node) => node.id === nodeId && brokenConstraint(constraints, node) !== undefined);
  const others = uses.filter((use) =>
    use.owner === user.owner && use.service !== user.service &&
    commonDirectory(added, use.paths) !== undefined && !isExcluded(use.nodeId)
  );
  const isTogether = others.some(({ nodeId }) => own.some((use) => use.nodeId === nodeId));
  return isTogether ? own : [...own, ...others];
}

function isSibling(a: DirectoryUser, b: DirectoryUser): boolean {
  return a.owner === b.owner && a.service === b.service && a.slot !== b.slot;
}

function refusal(reason: string): RuntimeError {
  return cannot("choose a node", "precondition", reason);
}
