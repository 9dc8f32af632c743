/**
 * Describes what will happen to the workloads of nodes that are unreachable. Uses the same {@linkcode
 * Forecast} with which `hypercore check` predicts a node's death, so that the two always agree.
 *
 * @module
 */
import { volumeText } from "../../../../runtime/lib/wording/repeats.ts";
import { isMajority } from "../../../cluster/core/rank.ts";
import { exclusiveShares } from "../../../spec/shares.ts";
import { copiesOf, isMirrored, minCopiesOf } from "../../../storage/volumes/core/mirroring.ts";
import type { Register } from "../../../storage/volumes/core/register.ts";
import { ownerOf } from "./owner_findings.ts";
import { Forecast, type PredictedOutcome } from "./forecast.ts";
import {
  durationText,
  liveMirrors,
  type NodeInfo,
  nodeName,
  type Snapshot,
  type WorkloadInfo,
} from "./snapshot.ts";

/** The unreachable nodes and their effects. All lists are empty while all members are live. */
export interface Outage {
  nodes: DownNode[];
  /**
   * Whether the local node can reach at most half of the members. The local node may then be the one that is
   * cut off.
   */
  lacksMajority: boolean;
  workloads: OutageEffect[];
  /**
   * The volume copies on the unreachable nodes. `isHeld` marks a primary copy. `owner` is the application or
   * workload that uses the volume, and is absent if there is none.
   */
  volumes: { volume: string; owner?: Owner; nodeId: string; isHeld: boolean }[];
}

/** An unreachable member. If its agent was stopped deliberately, its containers may still be running. */
export interface DownNode {
  id: string;
  name: string;
  isStopped: boolean;
}

/** An application, or a standalone workload. */
export type Owner = ReturnType<typeof ownerOf>;

/** What happens next to a workload that is affected by the unreachable node `nodeId`. */
export interface OutageEffect extends Next {
  /** The workload's application, if any. If set, `name` is the name of the service. */
  application?: string;
  name: string;
  nodeId: string;
  /** Names of the workload's volumes. */
  volumes: string[];
}

interface Next {
  /**
   * What happens to a workload whose node is unreachable. `serves`: other replicas keep serving. `switches`:
   * another node starts the workload. `waits`: the workload waits for its node or an operator.
   */
  outcome: "serves" | "switches" | "waits";
  /**
   * What happens next to the workload, as a phrase that can follow "is", such as "failing over to the copy on
   * n2".
   */
  text: string;
}

export function downNodes({ nodes }: Snapshot): DownNode[] {
  return [...nodes.values()].filter(isDown).map(({ id, name, life }) => ({
    id,
    name,
    isStopped: life === "left",
  }));
}

/**
 * Returns the unreachable nodes, what happens next to the affected workloads, and the volumes that have
 * copies on those nodes.
 */
export function outageOf(snapshot: Snapshot): Outage {
  const down = [...snapshot.nodes.values()].filter(isDown);
  const owners = new Map(
    snapshot.workloads.flatMap((each) => each.volumes.map((volume) => [volume, ownerOf(each)])),
  );
  const outlooks = new Map(outageEffects(snapshot, down).map((each) => [each.workload.state.id, each]));
  return {
    nodes: downNodes(snapshot),
    lacksMajority: !isMajority(snapshot.headcount),
    workloads: Array.from(
      outlooks.values(),
      ({ workload: { name, volumes, request: { replica } }, ...next }) => ({
        application: replica?.application,
        name: replica?.service ?? name,
        volumes: volumes.map(({ register }) => register.name),
        ...next,
      }),
    ),
    volumes: snapshot.volumes.flatMap((info) => {
      const { name: volume, holder } = info.register;
      const ids = new Set([holder, ...copiesOf(info.register).map(({ nodeId }) => nodeId)]);
      return [...ids].filter((id) => isDown(snapshot.nodes.get(id)))
        .map((nodeId) => ({ volume, owner: owners.get(info), nodeId, isHeld: nodeId === holder }));
    }),
  };
}

/** Returns the workloads that belong on an unreachable node, and that no other node has started. */
export function strandedWorkloads({ workloads, nodes }: Snapshot): WorkloadInfo[] {
  return workloads.filter((each) => isDown(nodes.get(homeOf(each) ?? "")));
}

function outageEffects(snapshot: Snapshot, down: readonly NodeInfo[]) {
  const stranded = new Set(strandedWorkloads(snapshot));
  // Fill in the details of replicas that no live node reports. If all agents have restarted since a node
  // died, only the stored records say which replicas were on that node, and whether they are mirrored.
  const workloads = snapshot.workloads.map((each) => {
    if (each.nodeId !== undefined || !stranded.has(each)) return each;
    const mirrored = each.volumes.length > 0 && each.volumes.every(({ register }) => isMirrored(register));
    return { ...each, nodeId: homeOf(each), state: { ...each.state, mirrored, status: "running" as const } };
  });
  const used = new Set([
    ...stranded.values().map(homeOf),
    ...snapshot.volumes.flatMap(({ register }) => [...register.voters, ...copiesOf(register)])
      .map(({ nodeId }) => nodeId),
  ]);
  const predictions = down.filter(({ id }) => used.has(id))
    .flatMap((node) => predictedOutcomesOf(node, { snapshot, workloads }));
  return [
    ...predictions.map((predicted) => ({
      workload: predicted.workload,
      nodeId: predicted.nodeId,
      ...nextOf(predicted, snapshot),
    })),
    ...workloads.filter(({ formerNodeId = "" }) => isDown(snapshot.nodes.get(formerNodeId))).map((each) => (
      { workload: each, nodeId: each.formerNodeId!, ...starting(snapshot, each.nodeId!) }
    )),
    ...missingWriters(workloads, down),
  ];
}

/**
 * Returns the replicas that write to a share and that no node reports, while a node whose workloads are unknown
 * is down. They may be running on that node, so they wait for it.
 */
function missingWriters(workloads: readonly WorkloadInfo[], down: readonly NodeInfo[]) {
  // Find a down node whose workloads are unknown. Its version is empty in that case, because a node publishes
  // its version together with its workloads.
  const unknown = down.find(({ version }) => version === "");
  if (unknown === undefined) return [];
  return workloads.filter(({ nodeId, request }) =>
    nodeId === undefined && exclusiveShares(request).length > 0
  )
    .map((workload) => ({ workload, nodeId: unknown.id, ...waitingWriter(unknown.name) }));
}

/**
 * Predicts what happens to the workloads of a node that has become unreachable. Reuses the forecast for a
 * live node's failure, by treating the node as still live.
 */
function predictedOutcomesOf(
  node: NodeInfo,
  { snapshot, workloads }: { snapshot: Snapshot; workloads: WorkloadInfo[] },
): PredictedOutcome[] {
  const nodes = new Map(snapshot.nodes).set(node.id, { ...node, life: "live" });
  const headcount = { ...snapshot.headcount, alive: snapshot.headcount.alive + 1 };
  // Assume that the unreachable machine is still running and writing to its mirrors, in which case a failover
  // waits longest. Only the mirrors' nodes know whether that is so.
  const absence = { agent: node.life === "left" ? "stopped" : "failed", writes: "arriving" } as const;
  return new Forecast({ ...snapshot, nodes, headcount, workloads }).ofNode(node.id, absence)
    .filter(({ workload, outcome }) => workload.nodeId === node.id || outcome === "waits");
}

function nextOf(predicted: PredictedOutcome, snapshot: Snapshot): Next {
  const { workload: { volumes, state, request, nodeId: home }, nodeId, outcome, afterMs = 0 } = predicted;
  const reason = predicted.reasonNow ?? predicted.reason;
  const register = volumes.at(0)?.register;
  const name = nodeName(snapshot, nodeId);
  if (home === nodeId && register !== undefined && snapshot.nodes.get(register.holder)?.life === "live") {
    if (exclusiveShares(request).length > 0) return waitingWriter(name);
    // A live node has already taken over the workload's volumes from the failed node. The workload starts
    // there, unless a volume has fewer than its minimum number of copies.
    const short = volumes.map(({ register }) => register)
      .find((each) => isMirrored(each) && copiesLeft(snapshot, each) < minCopiesOf(each));
    if (short === undefined) return starting(snapshot, register.holder);
    const text = `waiting until ${volumeText(short.name)} has ${minCopiesOf(short)} copies`;
    return { outcome: "waits", text };
  }
  if (outcome === "serves") return { outcome, text: "still served by the replicas on other nodes" };
  if (home === nodeId && !state.mirrored && snapshot.nodes.get(nodeId)?.life === "left") {
    return { outcome: "waits", text: `waiting for the agent of ${name}, and may still run there` };
  }
  if (outcome === "lost") return { outcome: "waits", text: `waiting for its data on ${name} (${reason})` };
  if (outcome === "waits") return { outcome: "waits", text: `waiting, because ${reason}` };
  const caveat = reason === undefined ? "" : `, but ${reason}`;
  if (register === undefined) return { outcome: "switches", text: `starting on another node${caveat}` };
  const after = durationText(afterMs);
  const mirrors = liveMirrors(snapshot, register).map(({ nodeName }) => nodeName).join(" or ");
  const wait = afterMs === 0
    ? ""
    : ` (within seconds, or after ${after} if ${name} is still running the service without its agent)`;
  return { outcome: "switches", text: `failing over to the copy on ${mirrors}${wait}${caveat}` };
}

function waitingWriter(nodeName: string): Next {
  return {
    outcome: "waits",
    text: `waiting, because it writes to a share and may be running on ${nodeName}`,
  };
}

function starting(snapshot: Snapshot, nodeId: string): Next {
  return { outcome: "switches", text: `starting on ${nodeName(snapshot, nodeId)}` };
}

/** Returns the id of the node that runs a workload, or else of the node that has the workload's data. */
export function homeOf({ nodeId, directoryNodeId, volumes }: WorkloadInfo): string | undefined {
  return nodeId ?? directoryNodeId ?? volumes.at(0)?.register.holder;
}

function copiesLeft({ nodes }: Snapshot, register: Register): number {
  return copiesOf(register).filter(({ isInSync, nodeId }) => isInSync && nodes.get(nodeId)?.life === "live")
    .length;
}

function isDown(node: NodeInfo | undefined): boolean {
  return node?.life === "unreachable" || node?.life === "left";
}
