import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { cannot, type RuntimeError } from "../../../runtime/lib/errors.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { ClusterView } from "../../cluster/state/cluster_view.ts";
import { exclusionOf } from "../../cluster/state/constraints.ts";
import { conditionsOf } from "../../cluster/core/liveness/conditions.ts";
import type { NodeSummary } from "../../cluster/core/reads.ts";
import { isOfGroup, type ServiceGroups } from "../../spec/service_groups.ts";
import { namedNode, nodeSetting, pinnedHome } from "../../spec/directories.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { copiesOf, isInSyncOn, isMirrored } from "../../storage/volumes/core/mirroring.ts";
import type { Register } from "../../storage/volumes/core/register.ts";
import { dataIsOn } from "../../storage/volumes/node_volumes.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import type { Home } from "../../storage/volumes/home_node_records.ts";
import { owningApplication } from "../../spec/replica_name.ts";

export interface VolumeNodesOptions {
  volumeRecords: Pick<VolumeRecords, "holders" | "declaredBy" | "registers" | "homes">;
  view: Pick<ClusterView, "nodeName" | "withVolume">;
  apps: ServiceGroups;
}

/** Restricts placement to the nodes that have the data of a workload's volumes. */
export class VolumeNodes {
  readonly #options: VolumeNodesOptions;

  constructor(options: VolumeNodesOptions) {
    this.#options = options;
  }

  /**
   * Returns the candidate node that has the data of a workload's volumes. If those volumes are new, returns
   * the node with the data of the workloads that must run on the same node. Returns all candidates if no data
   * exists yet. If no candidate has the data, or several do, throws `precondition` with the location of the
   * data.
   */
  withData<N extends { id: string; name: string }>(
    request: VmSpawnRequest,
    candidates: readonly N[],
  ): readonly N[] {
    const wanted = candidates.filter(({ id, name }) => [undefined, id, name].includes(namedNode(request)));
    let left = wanted;
    for (const volume of this.#own(request)) {
      const holders = this.#primaries(volume);
      if (holders.length === 0) continue;
      left = having(left, holders);
      if (left.length === 0) throw apartRefusal(request, { volume, holders });
      if (left.length > 1) {
        throw refusal(`choose a node for volume "${volume}" without ${nodeSetting(request)}`, holders);
      }
    }
    if (left !== wanted) return left;
    const others = this.#ofGroup(request);
    if (others.length === 0) return candidates;
    left = having(wanted, others.flatMap((volume) => this.#primaries(volume)));
    if (left.length > 0) return left;
    throw refusal(
      `start on a node without volume "${others[0]}", ` +
        "because services that share volumes run together",
      this.#primaries(others[0]),
    );
  }

  /**
   * Returns the candidates for a workload whose node has failed. If another workload of the same group has
   * already moved the volumes to a node, returns that node. Otherwise a candidate needs an in-sync copy of
   * each mirrored volume. Throws `precondition` if none has them.
   */
  afterFailure<N extends { id: string }>(request: VmSpawnRequest, candidates: readonly N[]): readonly N[] {
    const primaries = having(
      candidates,
      this.#own(request).flatMap((name) => this.#options.volumeRecords.holders(name)),
    );
    if (primaries.length > 0) return primaries;
    const mirrored = this.#mirrored(request);
    const inSync = inSyncWith(candidates, mirrored);
    if (inSync.length > 0 || mirrored.length === 0) return inSync;
    const { name, holderName } = mirrored.find((each) => inSyncWith(candidates, [each]).length === 0) ??
      mirrored[0];
    const reason = `no node that could run it has a copy in sync, so it waits for node "${holderName}"`;
    throw cannot(`take over volume "${name}"`, "precondition", reason);
  }

  /**
   * Returns the candidate nodes that have mirrors of a workload's volumes, grouped in order of preference for
   * a move. The first group has the nodes that are in sync. Each other node forms its own group, oldest
   * mirror first, because a newer mirror may never have been complete.
   */
  withCopies<N extends { id: string }>(request: VmSpawnRequest, candidates: readonly N[]): N[][] {
    const mirrored = this.#mirrored(request);
    if (mirrored.length === 0) return [];
    const inSync = inSyncWith(candidates, mirrored);
    const behind = mirrored.reduce((nodes, register) => having(nodes, copiesOf(register)), candidates).filter(
      (node) => !inSync.includes(node),
    );
    return [inSync, ...copiesOf(mirrored[0]).map((copy) => having(behind, [copy]))].filter((tier) =>
      tier.length > 0
    );
  }

  /**
   * Returns the workload's home node (the node to which it fails back) as a one-element list. Returns an
   * empty list if that node is not a candidate, or lacks in-sync copies of the workload's mirrored volumes.
   */
  atHome<N extends { id: string }>(request: VmSpawnRequest, candidates: readonly N[]): N[] {
    const home = this.#homeOf(request);
    return home ? inSyncWith(having(candidates, [home]), this.#mirrored(request)) : [];
  }

  #homeOf(request: VmSpawnRequest): Home | undefined {
    const { homes } = this.#options.volumeRecords;
    const application = owningApplication(request);
    const home = application ? homes.nodeOf(application) : undefined;
    const stays = home &&
      (request.replica === undefined || Object.hasOwn(home.replicas, request.replica.service));
    return stays ? home : homes.groupWith(requestedVolumes(request))?.home;
  }

  #mirrored(request: VmSpawnRequest): Register[] {
    return this.#own(request).flatMap((name) => this.#options.volumeRecords.registers(name)).filter(
      isMirrored,
    );
  }

  #own(request: VmSpawnRequest): string[] {
    const ofSlot = request.replica === undefined
      ? []
      : this.#options.volumeRecords.declaredBy(request.replica.slotId);
    return [...new Set([...requestedVolumes(request), ...ofSlot])];
  }

  /** Returns the existing volumes of the services that must run on the same node as this replica. */
  #ofGroup({ replica }: VmSpawnRequest): string[] {
    const { apps, volumeRecords } = this.#options;
    const group = replica && apps.groupOf(replica);
    if (group === undefined || group.volumes.length + group.services.length === 0) return [];
    const recorded = volumeRecords.holders().map(({ name }) => name).filter((name) => isOfGroup(name, group));
    return [...new Set([...group.volumes.filter((name) => this.#primaries(name).length > 0), ...recorded])];
  }

  #primaries(volume: string): { nodeId: string; nodeName: string }[] {
    const { volumeRecords, view } = this.#options;
    const recorded = volumeRecords.holders(volume);
    // If no record names the volume's primary, look for a workload that uses the volume. A new volume's
    // record may reach this node later than the workload's state.
    const listed = recorded.length === 0 ? view.withVolume(volume) : undefined;
    // Ignore a workload on an unreachable node if its volume has been removed. The workloads of a node that
    // was declared lost can still be listed after its volumes were discarded.
    const user = listed?.isLive === false && volumeRecords.registers(volume).length > 0 ? undefined : listed;
    return (user === undefined ? recorded : [user]).map((primary) => ({
      ...primary,
      nodeName: nameOf(view, primary),
    }));
  }
}

/**
 * Returns the healthy nodes that have all these volumes in sync, and from which no cordon, constraint or named
 * node excludes the `requests` that use the volumes. Sorts by id, so that all nodes choose alike.
 */
export function possiblePrimaries(
  nodes: readonly NodeSummary[],
  { volumes, requests }: { volumes: readonly Register[]; requests: readonly VmSpawnRequest[] },
): NodeSummary[] {
  return inSyncWith(nodes, volumes)
    .filter((node) => node.life === "live" && conditionsOf(node).length === 0 && mayRun(node, requests))
    .sort((a, b) => compareTexts(a.id, b.id));
}

/** Returns false if a cordon, a constraint or a named node excludes these workloads from a node. */
export function mayRun(
  { id, name, member, header }: NodeSummary,
  requests: readonly VmSpawnRequest[],
): boolean {
  const attributes = {
    id,
    name,
    tags: { ...member?.tags, ...header?.tags },
    cordoned: header?.cordoned ?? false,
  };
  return exclusionOf(requests)(attributes) === undefined &&
    requests.every((request) => [undefined, id, name].includes(namedNode(request)));
}

/** Returns a request without volumes and backups, for the dry run on a node that does not have the volumes yet. */
export function withoutVolumes(request: VmSpawnRequest): VmSpawnRequest {
  return { ...request, mounts: request.mounts.filter(({ type }) => type !== "volume"), backup: undefined };
}

function inSyncWith<N extends { id: string }>(nodes: readonly N[], registers: readonly Register[]): N[] {
  return nodes.filter(({ id }) => registers.every((register) => isInSyncOn(register, id)));
}

function having<N extends { id: string }>(
  nodes: readonly N[],
  primaries: readonly { nodeId: string }[],
): N[] {
  return nodes.filter(({ id }) => primaries.some(({ nodeId }) => nodeId === id));
}

/** Returns the current name of a volume's node or, if it is unknown, the name recorded at the volume's creation. */
function nameOf(
  view: VolumeNodesOptions["view"],
  { nodeId, nodeName }: { nodeId: string; nodeName: string },
): string {
  const known = view.nodeName(nodeId);
  return known === nodeId ? nodeName : known;
}

/** Returns the error for a volume that is not on any node on which its workload can run. */
function apartRefusal(
  request: VmSpawnRequest,
  { volume, holders }: { volume: string; holders: Parameters<typeof dataIsOn>[0] },
): RuntimeError {
  const home = pinnedHome(request);
  if (home === undefined) return refusal(`use volume "${volume}" on another node`, holders);
  const reason = `${dataIsOn(holders)}; ` +
    `first bring the service that has it there with "${commandLine`hypercore move SERVICE --to ${home}`}"`;
  return cannot(`use volume "${volume}" with the paths of "${home}"`, "precondition", reason);
}

function refusal(action: string, primaries: Parameters<typeof dataIsOn>[0]): RuntimeError {
  return cannot(action, "precondition", dataIsOn(primaries));
}
