import type { ServiceImpl } from "@connectrpc/connect";
import type { PreviewService } from "../../../proto/gen/hypercore/v1/preview_pb.ts";
import { countOf } from "../../../runtime/lib/wording/amounts.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { someOf } from "../../../runtime/lib/wording/repeats.ts";
import { nodeSuffix } from "../../../runtime/volumes/names.ts";
import type { ClusterView } from "../../cluster/state/cluster_view.ts";
import { exclusionOf } from "../../cluster/state/constraints.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import type { ListedInstance, NodeSummary } from "../../cluster/core/reads.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { replicaName } from "../../spec/replica_name.ts";
import { staysUntilExpiry } from "../../spec/ttl.ts";
import { isMirrored } from "../../storage/volumes/core/mirroring.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import { keptDiskName } from "../../workloads/stopper.ts";
import { blockerOf, refusal } from "../../scheduling/moves/cluster_moves.ts";
import { UNUSED } from "../../scheduling/moves/mover.ts";
import { NO_OTHER_COPY } from "../../scheduling/moves/unused_mirrors.ts";
import { ReplicaLimits } from "../../scheduling/placement/core/replica_limits.ts";
import { possiblePrimaries } from "../../scheduling/placement/volume_nodes.ts";

export interface WorkloadPreviewsOptions {
  core: Pick<ClusterCore, "list" | "nodes">;
  view: Pick<ClusterView, "find" | "node" | "withVolume">;
  volumeRecords: Pick<VolumeRecords, "holders" | "homes" | "registers">;
}

type WorkloadMethod = "restartWorkload" | "removeWorkload" | "move" | "cordon" | "drain";

/**
 * Returns the previews of the actions on single workloads and nodes. They use only the replicated state, and do
 * not ask other nodes whether they have the capacity for a workload.
 */
export function workloadPreviews(
  { core, view, volumeRecords }: WorkloadPreviewsOptions,
): Pick<ServiceImpl<typeof PreviewService>, WorkloadMethod> {
  const workloadsOn = ({ id }: NodeSummary) =>
    core.list().filter(({ nodeId, workload }) => nodeId === id && !hasEnded(workload));
  const replicaLimits = () =>
    new ReplicaLimits(core.list().map(({ nodeId, workload }) => ({ nodeId, state: workload })));
  /** Returns the path of a managed directory for the name of its volume, and other names unchanged. */
  const shownName = (name: string) =>
    volumeRecords.homes.all().flatMap(({ folders }) => folders).find(({ volume }) => volume === name)?.path ??
      name;
  return {
    restartWorkload: ({ id }) => ({
      notes: [`${nameOf(view.find(id))} will be down until it runs again. It keeps its files`],
    }),
    removeWorkload({ id }) {
      const instance = view.find(id);
      const volumes = volumesOf(instance).map(shownName);
      return {
        notes: volumes.length === 0 ? [] : [`the data in ${someOf(volumes)} will be kept`],
        warnings: [
          `${nameOf(instance)} will be deleted, with all files that are not in a volume or a bind mount`,
        ],
      };
    },
    move({ id, to }) {
      const instance = view.find(id);
      const target = to === "" ? undefined : view.node(to);
      const nodes = target === undefined ? core.nodes() : [target];
      const obstacle = obstacleOf(instance, { nodes, limits: replicaLimits() });
      if (obstacle !== undefined) throw refusal(instance.workload.id, "precondition", obstacle);
      return {
        notes: [
          `${nameOf(instance)} will move to ${target?.name ?? "another node"}, if there is enough capacity`,
          ...filesLeftBehind([instance]),
        ],
        warnings: moveDowntime([instance]),
      };
    },
    cordon(request) {
      const node = view.node(request.node);
      const isLast = core.nodes().every((each) =>
        each.id === node.id || each.life !== "live" || each.header?.cordoned
      );
      return {
        notes: [
          `${node.name} will get no new workloads. It keeps the ${
            countOf(workloadsOn(node).length, "workload")
          } that it has`,
        ],
        warnings: isLast ? ["no other node accepts new workloads"] : [],
      };
    },
    drain(request) {
      const node = view.node(request.node);
      if (node.life !== "live") {
        return { warnings: [`nothing can move, because ${node.name} is unreachable`] };
      }
      const [nodes, all] = [core.nodes(), workloadsOn(node)];
      const globals = all.filter(({ workload }) => workload.sourceRequest?.replica?.isGlobal);
      const others = all.filter((each) => !globals.includes(each));
      const limits = replicaLimits();
      const obstacles = Map.groupBy(others, (each) => obstacleOf(each, { nodes, limits }));
      const moving = obstacles.get(undefined) ?? [];
      const unused = volumeRecords.holders().filter(({ name, nodeId }) =>
        nodeId === node.id && !name.endsWith(nodeSuffix(nodeId)) && view.withVolume(name) === undefined
      );
      const volumeObstacles = Map.groupBy(unused, ({ name }) => {
        const volumes = volumeRecords.registers(name).filter(({ holder }) => holder === node.id);
        if (!isMirrored(volumes.at(0))) return UNUSED;
        const hasCopy = possiblePrimaries(nodes, { volumes, requests: [] }).some(({ id }) => id !== node.id);
        return hasCopy ? undefined : NO_OTHER_COPY;
      });
      const aboutVolumes = (reason: string | undefined, text: string) => {
        const names = volumeObstacles.get(reason)?.map(({ name }) => shownName(name));
        return names === undefined ? [] : [`${someOf(names)}: ${text}`];
      };
      return {
        notes: [
          `${node.name} will get no new workloads until you uncordon it`,
          ...sentence(moving, "will move to other nodes, if they have enough capacity"),
          ...filesLeftBehind(moving),
          ...sentence(globals, "will stop, because replicas of global services do not move"),
          ...aboutVolumes(
            undefined,
            "no workload uses this volume, and its copy on another node will take over",
          ),
        ],
        warnings: [
          ...moveDowntime(moving),
          ...[...obstacles].flatMap(([reason, staying]) =>
            reason === undefined ? [] : sentence(staying, `will stay on ${node.name}: ${reason}`)
          ),
          ...drainWait(others),
          ...[UNUSED, NO_OTHER_COPY].flatMap((reason) => aboutVolumes(reason, reason)),
        ],
      };
    },
  };
}

/** Returns why a workload can move to none of these nodes. Otherwise adds it to the `limits` of one that may take it. */
function obstacleOf(
  instance: ListedInstance,
  { nodes, limits }: { nodes: readonly NodeSummary[]; limits: ReplicaLimits },
): string | undefined {
  const blocker = blockerOf(instance);
  if (blocker !== undefined) return blocker;
  const exclusion = exclusionOf([{ constraints: instance.workload.sourceRequest?.constraints ?? [] }]);
  const requests = instance.workload.sourceRequest ? [instance.workload.sourceRequest] : [];
  const targets = nodes.filter(({ id }) => id !== instance.nodeId);
  const reasons = targets.map(
    ({ id, name, life, header, member }) => {
      const attributes = {
        id,
        name,
        tags: { ...member?.tags, ...header?.tags },
        cordoned: header?.cordoned ?? false,
      };
      const reason = life === "live"
        ? exclusion(attributes)?.reason ?? limits.refusal(requests, id)
        : "it is unreachable";
      return reason && `${name}: ${reason}`;
    },
  );
  if (reasons.length === 0) return "there is no other node";
  if (!reasons.includes(undefined)) return `no other node can run it (${someOf(reasons as string[])})`;
  limits.add(requests, targets[reasons.indexOf(undefined)].id);
}

function moveDowntime(moving: readonly ListedInstance[]): string[] {
  return sentence(
    moving.filter((each) => volumesOf(each).length > 0),
    "will be down during the move, because a volume can be in use on only one node",
  );
}

/** Says what becomes of the files in the containers of workloads that leave one node. */
function filesLeftBehind(moving: readonly ListedInstance[]): string[] {
  const expiring = moving.filter(({ workload }) => workload.sourceRequest?.ttlSeconds);
  const lasting = moving.filter((each) => !expiring.includes(each));
  const files = "will leave behind all files outside volumes and bind mounts";
  const deleted = sentence(expiring, `${files}. They are deleted, because of the time to live`);
  if (lasting.length === 0) return deleted;
  const [{ nodeName, workload: { id, generation } }] = lasting;
  const place = `${lasting.length > 1 ? "snapshots such as" : "the snapshot"} ${
    keptDiskName(id, generation)
  }`;
  const kept = `${nodeName} keeps them for a day in ${place}, unless its disk fills up; ` +
    '"hypercore help move" says how to read them';
  return [...sentence(lasting, `${files}. ${kept}`), ...deleted];
}

/** Says which workloads a drain waits for, and how to end the wait. */
function drainWait(instances: readonly ListedInstance[]): string[] {
  const names = instances.filter(({ workload }) =>
    staysUntilExpiry(workload.sourceRequest) && workload.status !== "paused"
  ).map(nameOf);
  if (names.length === 0) return [];
  const remove = commandLine`hypercore remove ${names.length > 1 ? "ID" : names[0]}`;
  return [`the drain waits for ${someOf(names)}; to end the wait, run "${remove}"`];
}

/** Returns a sentence with the workloads as its subject, or none if there are no workloads. */
function sentence(instances: readonly ListedInstance[], predicate: string): string[] {
  return instances.length === 0 ? [] : [`${someOf(instances.map(nameOf))} ${predicate}`];
}

function volumesOf({ workload: { sourceRequest } }: ListedInstance): string[] {
  return sourceRequest === undefined ? [] : requestedVolumes(sourceRequest);
}

function nameOf({ workload: { id, sourceRequest } }: ListedInstance): string {
  return sourceRequest?.replica ? replicaName(sourceRequest.replica) : sourceRequest?.name || id;
}
