import { sleep } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { TAG } from "../../cluster/core/tags.ts";
import type { SerfMember } from "../../cluster/state/serf_member.ts";
import type { Adopters, LocalNode } from "../placement/local_node.ts";
import { couldTake } from "../placement/offer_ranking.ts";
import { decideFailover } from "../../spec/failover.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Mover } from "./mover.ts";

/**
 * Maximum time by which moving the workloads to other nodes delays the shutdown of a machine, in
 * milliseconds. The remaining workloads stop with the machine.
 */
export const MAX_HAND_OVER_MS = 60_000;
/**
 * How often a machine that is shutting down checks whether other nodes still accept its workloads, in
 * milliseconds.
 */
const POLL_MS = 100;
/**
 * How long a shutdown waits for canceled moves to end, in milliseconds. The other nodes remove the new
 * instances even if this node does not wait.
 */
const CANCEL_MS = 1_000;

export interface HandOverOptions {
  nodeId: string;
  core: Pick<ClusterCore, "nodes">;
  membership: Pick<SerfMember, "self">;
  manager: Pick<WorkloadManager, "list" | "isMirrored">;
  apps: Adopters;
  local: Pick<LocalNode, "close">;
  mover: Pick<Mover, "moveAll">;
  /** Time limit for moving the workloads away, in milliseconds. Defaults to {@linkcode MAX_HAND_OVER_MS}. */
  maxMs?: number;
  log: Log;
}

/**
 * Moves the workloads that can run elsewhere to other nodes, because this machine is shutting down. From now
 * on, this node accepts no workloads.
 *
 * Returns at the time limit, or as soon as no other node accepts workloads, as in a shutdown of all machines.
 * Never throws. Workloads that have not moved stop with the machine. Those with mirrored volumes fail over
 * once this node has unmounted the volumes and left the cluster.
 */
export async function handOver(options: HandOverOptions): Promise<void> {
  const { local, log, maxMs = MAX_HAND_OVER_MS } = options;
  local.close();
  if (openNodes(options).length === 0) return;
  const endMs = performance.now() + maxMs;
  const isLate = () => performance.now() >= endMs;
  const cancel = new AbortController();
  // When the time for the shutdown runs out, keep a workload's new instance even if it is not healthy yet,
  // because the old instance is about to stop with this machine.
  const moved = moveAll(options, { signal: cancel.signal, keepsNewInstance: isLate });
  while (!await endsWithin(moved, POLL_MS)) {
    if (!isLate() && openNodes(options).length > 0) continue;
    const reason = isLate() ? "the time is up" : "no other node accepts workloads";
    log.warn("stopped handing workloads over to other nodes before all were moved", { reason });
    cancel.abort(new Error(`Cannot hand over the workload: ${reason}`));
    await endsWithin(moved, CANCEL_MS);
    return;
  }
}

/**
 * Moves this node's workloads to other nodes. If one of those nodes stops accepting workloads meanwhile,
 * tries the remaining workloads again. Never throws.
 */
async function moveAll(
  options: HandOverOptions,
  moving: { signal: AbortSignal; keepsNewInstance: () => boolean },
): Promise<void> {
  const { nodeId, mover, log } = options;
  try {
    let targets: string[];
    do {
      targets = openNodes(options);
      const only = new Set(leavingIds(options));
      for await (const { id, step, node, detail } of mover.moveAll(nodeId, { ...moving, only })) {
        if (step === "moved") log.info("workload handed over", { id, node });
        if (step === "failed") log.warn("cannot hand over a workload", { id, reason: detail });
      }
    } while (!moving.signal.aborted && !new Set(openNodes(options)).isSupersetOf(new Set(targets)));
  } catch (error) {
    if (!moving.signal.aborted) log.error("cannot hand over workloads", { reason: reasonOf(error) });
  }
}

/**
 * Returns the ids of this node's workloads that would be started elsewhere if this node failed. Workloads
 * that share volumes have the same failover settings, so they are included together.
 */
function leavingIds({ manager, apps, membership }: HandOverOptions): string[] {
  const respawns = membership.self.tags[TAG.respawn] !== undefined;
  return manager.list().filter(({ id, spec, record: { request, isStoppedInPlace } }) => {
    const replica = request.replica ?? apps.adopted({ id, name: spec.name });
    // Ignore network shares here. They prevent a failover, but not a move, because a move stops the old
    // instance first.
    const mounts = request.mounts.filter(({ type }) => type !== "share");
    const failover = decideFailover(
      { ...request, replica, mounts },
      {
        isMirrored: manager.isMirrored({ spec }),
        status: isStoppedInPlace ? "stopped" : "running",
        respawns,
      },
    );
    // Leave out jobs, because a move restarts the workload, and a job must not run twice.
    return failover.failsOver && failover.onlyOn === undefined && request.job === undefined;
  }).map(({ id }) => id);
}

/** Returns the ids of the other nodes that accept workloads. */
function openNodes({ core }: HandOverOptions): string[] {
  return core.nodes().filter((node) =>
    !node.isSelf && node.kind === "hypercore" && couldTake(node) && !node.header?.cordoned
  ).map(({ id }) => id);
}

async function endsWithin(work: Promise<void>, ms: number): Promise<boolean> {
  const timer = new AbortController();
  try {
    return await Promise.race([work.then(() => true), sleep(ms, timer.signal).then(() => false)]);
  } finally {
    timer.abort();
  }
}
