/** Asks the nodes and their policies which workloads they would admit, and then predicts where workloads go. */

import { nextTurn } from "../../../runtime/lib/async.ts";
import type { ClusterPolicies } from "../../scheduling/placement/cluster_policies.ts";
import { Forecast, type PredictedOutcome } from "./core/forecast.ts";
import { type Outage, outageOf, strandedWorkloads } from "./core/outage.ts";
import type { NodeInfo, Snapshot } from "./core/snapshot.ts";
import { addRefusals, type RefusalsOptions } from "./refusals.ts";

/**
 * Maximum number of pairs of workload and node for which one `hypercore check` evaluates whether the node's
 * policy would admit the workload.
 */
export const MAX_JUDGED = 5_000_000;

export interface PredictionOptions extends RefusalsOptions {
  policies: Pick<ClusterPolicies, "judges">;
}

/** What would happen to the workloads if one of some nodes failed. */
export interface Predictions {
  byNode: ReadonlyMap<NodeInfo, readonly PredictedOutcome[]>;
  /** Number of workloads whose admission policies were not evaluated, because of {@linkcode MAX_JUDGED}. */
  unjudgedCount: number;
}

/** Predicts what would happen to the workloads if each of the given nodes failed. */
export async function predictFailures(
  snapshot: Snapshot,
  options: PredictionOptions & { nodes: readonly NodeInfo[] },
): Promise<Predictions> {
  const { nodes, policies, signal } = options;
  const judgeOf = policies.judges();
  const ids = new Set<string | undefined>(nodes.map(({ id }) => id));
  const workloads = snapshot.workloads.filter(({ nodeId }) => ids.has(nodeId));
  await addRefusals({ ...snapshot, workloads }, options);
  const most = Math.floor(MAX_JUDGED / snapshot.nodes.size);
  let judged = 0;
  for (const workload of snapshot.workloads) {
    const judge = ids.has(workload.nodeId) ? await judgeOf(workload.request, workload.state.id) : undefined;
    workload.judge = judge && (() => ++judged <= most ? judge() : () => undefined);
  }
  const forecast = new Forecast(snapshot);
  const byNode = new Map<NodeInfo, PredictedOutcome[]>();
  for (const node of nodes) {
    // Yield to the event loop, so that the agent can do other work during the forecast for a large cluster.
    await nextTurn();
    signal.throwIfAborted();
    byNode.set(node, forecast.ofNode(node.id));
  }
  return { byNode, unjudgedCount: Math.max(0, judged - most) };
}

/**
 * Predicts what happens next to the workloads of the unreachable nodes. The snapshot must already include the
 * probe results and the backups.
 */
export async function predictOutage(snapshot: Snapshot, options: PredictionOptions): Promise<Outage> {
  const workloads = strandedWorkloads(snapshot);
  await addRefusals({ ...snapshot, workloads }, options);
  const judgeOf = options.policies.judges();
  for (const workload of workloads.slice(0, Math.floor(MAX_JUDGED / snapshot.nodes.size))) {
    workload.judge = await judgeOf(workload.request, workload.state.id);
  }
  return outageOf(snapshot);
}
