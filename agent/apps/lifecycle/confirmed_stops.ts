/**
 * Keeps a removal from reporting success while its replicas may still run. The controller does not wait for a
 * node that it cannot call. It publishes a tombstone instead, which hides the replica at once, but stops the
 * replica only when the node receives it.
 */

import type { WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { someOf } from "../../../runtime/lib/wording/repeats.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import type { Cluster } from "../../cluster/state/mod.ts";
import type { RolloutMessage } from "../rollout/rollout_stream.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

/** How long a live node may take to begin stopping a replica that has a tombstone, in milliseconds. */
const TOMBSTONE_MS = 5_000;
const POLL_MS = 200;

export interface StopSources {
  core: Pick<ClusterCore, "reads" | "unreachable" | "isMember" | "removedReplicas">;
  states: Pick<Cluster["states"], "catchUp">;
  signal: AbortSignal;
}

/**
 * Passes on the messages of a change that removes `replicas`. Holds back a successful outcome until their
 * nodes report that they have stopped, and turns it into a failure if a node does not.
 */
export async function* withConfirmedStops(
  messages: AsyncIterable<RolloutMessage>,
  { replicas, ...sources }: StopSources & { replicas: readonly ListedInstance[] },
): AsyncGenerator<RolloutMessage> {
  for await (const message of messages) {
    const { event } = message;
    if (event?.case === "outcome" && !event.value.problem) {
      const left = await unconfirmed(replicas, sources);
      if (left.length > 0) event.value.problem = problemOf(left);
    }
    yield message;
  }
}

/**
 * Throws `unavailable` if a replica that an earlier command has removed may still run. An empty list of
 * `services` means all services.
 */
export async function confirmRemoval(
  { application, services }: { application: string; services: readonly string[] },
  sources: StopSources,
): Promise<void> {
  const replicas = sources.core.removedReplicas(application)
    .filter((replica) => services.length === 0 || services.includes(serviceOf(replica)));
  const left = await unconfirmed(replicas, sources);
  if (left.length > 0) throw cannot(`remove "${application}"`, "unavailable", problemOf(left));
}

/** Waits for the replicas to stop. Returns those whose nodes still report them as running. */
async function unconfirmed(
  replicas: readonly ListedInstance[],
  { core, states, signal }: StopSources,
): Promise<ListedInstance[]> {
  const reported = ({ nodeId, workload }: ListedInstance) => {
    // This agent has no state of a node that failed before the agent started.
    const presumed = core.unreachable([nodeId]).length > 0 ? [workload] : [];
    return (core.reads.reportedWorkloads(nodeId) ?? presumed).find(({ id }) => id === workload.id);
  };
  const isLost = ({ nodeId }: ListedInstance) =>
    core.reads.presence(nodeId).life === undefined && !core.isMember(nodeId);
  const endMs = performance.now() + TOMBSTONE_MS;
  for (let isFirst = true;; isFirst = false) {
    const left = replicas.filter((replica) => mayRun(reported(replica)) && !isLost(replica));
    const live = left.filter(({ nodeId }) => core.unreachable([nodeId]).length === 0);
    const isStopping = live.some((replica) => reported(replica)?.status === "stopping");
    if (live.length === 0 || (!isStopping && performance.now() >= endMs)) return left;
    if (!isFirst) await sleep(POLL_MS, signal);
    await Promise.all(Array.from(new Set(live.map(({ nodeId }) => nodeId)), (id) => states.catchUp(id)));
  }
}

function mayRun(state: WorkloadState | undefined): boolean {
  return state !== undefined && !hasEnded(state) && state.status !== "stopped";
}

/** Returns the name of the service to which a replica belongs. */
export function serviceOf({ workload }: ListedInstance): string {
  return workload.sourceRequest!.replica!.service;
}

function problemOf(left: readonly ListedInstance[]): string {
  const nodes = new Set(left.map(({ nodeName }) => `"${nodeName}"`));
  const services = someOf(left.map((replica) => `"${serviceOf(replica)}"`));
  const subject = nodes.size === 1 ? `node ${someOf(nodes)} is` : `the nodes ${someOf(nodes)} are`;
  return `${subject} unreachable, so ${services} may still be running there. ` +
    'The removal is stored, and a node completes it as soon as it is back; see "hypercore nodes"';
}
