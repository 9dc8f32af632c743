import type { WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { cannot, reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { isServing } from "../../cluster/core/instances.ts";
import type { StateFetcher } from "../../cluster/state/state_fetcher.ts";
import type { PrivateNetworks } from "../../network/discovery/private_networks.ts";
import { workloadState } from "../../workloads/convert.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { StopOptions } from "../../workloads/stopper.ts";
import {
  awaitRoute,
  type Dialogue,
  DuplicateStopGuard,
  GOSSIP_MARGIN_MS,
  type NoAnswer,
  type Presence,
  type RouteAnswer,
} from "./core/eviction.ts";

/** Timeout of one call to another node, in milliseconds. */
const ANSWER_MS = 4_000;
/** Maximum number of nodes that are asked to update their routes. In a larger cluster, the others rely on gossip. */
export const MAX_ASKED_NODES = 64;

export interface EvictionsOptions {
  nodeId: string;
  core: Pick<ClusterCore, "nodes" | "find" | "isStopped" | "unreachable">;
  manager: Pick<WorkloadManager, "find" | "stop" | "syncRoutes">;
  discovery: Pick<PrivateNetworks, "settled">;
  states: Pick<StateFetcher, "refresh">;
  network: Pick<PeerNetwork, "peer">;
  /** Aborts when the agent stops. */
  signal: AbortSignal;
  log: Log;
}

/**
 * Identifies an instance of a workload that is to be stopped in favor of an instance on another node. See the
 * protobuf message `EvictRequest`.
 */
export interface Eviction extends StopOptions {
  id: string;
  generation: bigint;
  /**
   * Id of the node on which another instance of the workload must keep running. Empty if no instance has to
   * remain.
   */
  remainingNodeId: string;
}

/**
 * Stops instances of workloads in favor of instances on other nodes. It makes the calls for the protocol in
 * `core/eviction.ts`.
 */
export class Evictions {
  readonly #options: EvictionsOptions;
  readonly #stopGuard = new DuplicateStopGuard((id) => {
    const workload = this.#options.manager.find(id);
    return presenceOf(workload && workloadState(workload, ""));
  });

  constructor(options: EvictionsOptions) {
    this.#options = options;
  }

  /**
   * Resolves once all reachable nodes route to the instances that now serve on the node `to`. Logs the nodes
   * that do not confirm this.
   */
  async awaitRoutes(to: string, signal: AbortSignal): Promise<void> {
    const { core, log } = this.#options;
    const live = core.nodes().filter(({ life }) => life === "live");
    const asked = live.filter(({ kind }) => kind === "hypercore").slice(0, MAX_ASKED_NODES);
    await Promise.all([
      asked.length < live.length && sleep(GOSSIP_MARGIN_MS, signal),
      ...asked.map(async ({ id, name }) => {
        const ask = () => this.#askForRoutes(id, { to, signal });
        if (await converse(awaitRoute(performance.now()), { ask, signal })) return;
        log.warn("a node has not confirmed its route to a workload's new instance", { node: name });
      }),
    ]);
  }

  /**
   * Fetches the state of the node `to`, and applies it to this node's proxy and packet rules. Throws
   * `unavailable` if that node does not respond.
   */
  async syncRoutes(to: string): Promise<void> {
    const { nodeId, states, manager, discovery } = this.#options;
    if (to !== nodeId && !await states.refresh(to)) {
      throw cannot(`route to node "${to.slice(0, 64)}"`, "unavailable", "it does not respond");
    }
    await Promise.all([manager.syncRoutes(), discovery.settled()]);
  }

  /**
   * Returns the state of this node's instance of a workload, for another node that wants to stop its own
   * duplicate instance. See {@linkcode DuplicateStopGuard.presenceOf}.
   */
  presenceOf(id: string): Presence {
    return this.#stopGuard.presenceOf(id);
  }

  /**
   * Stops this node's instance of a workload if its generation is lower than `generation`, and returns
   * whether it did. First requires the node `remainingNodeId` to confirm that it has an instance too, and
   * throws `precondition` otherwise. If the local instance is serving, the remaining one must be serving as
   * well.
   */
  async evict({ id, generation, remainingNodeId, graceMs, replaced }: Eviction): Promise<boolean> {
    const { core, manager, signal } = this.#options;
    const workload = manager.find(id);
    if (workload === undefined || workload.record.generation >= generation) return false;
    let stopping: Promise<void> | undefined;
    const stop = () => {
      if (manager.find(id) === workload) stopping ??= manager.stop(id, { graceMs, replaced });
    };
    const endsAnyway = () => remainingNodeId === "" || workload.phase === "stopping" || core.isStopped(id);
    if (!endsAnyway()) {
      const refusal = await converse(this.#stopGuard.depart(id, { nowMs: performance.now(), stop }), {
        ask: () => this.#askForPresence(remainingNodeId, id),
        signal,
      });
      if (refusal !== undefined && !endsAnyway()) {
        throw cannot(`stop this instance of workload "${id}"`, "precondition", refusal);
      }
    }
    stop();
    await stopping;
    return true;
  }

  async #askForRoutes(
    nodeId: string,
    { to, signal }: { to: string; signal: AbortSignal },
  ): Promise<RouteAnswer> {
    const { nodeId: selfId, network } = this.#options;
    try {
      if (nodeId === selfId) await this.syncRoutes(to);
      else await network.peer(nodeId).syncRoutes({ nodeId: to }, { signal, timeoutMs: ANSWER_MS });
      return "applied";
    } catch (error) {
      return this.#noAnswer([nodeId, to], error);
    }
  }

  async #askForPresence(nodeId: string, id: string): Promise<Presence | NoAnswer> {
    const { core, network, signal } = this.#options;
    // Ask the node whether it has an instance of the workload. A node that runs the upstream Go
    // implementation cannot be asked, so its published state is used below.
    if (!core.nodes().some((node) => node.id === nodeId && node.kind === "foreign")) {
      try {
        const { presence } = await network.peer(nodeId).checkInstance(
          { id },
          { signal, timeoutMs: ANSWER_MS },
        );
        return (["serving", "idle", "leaving"] as const).find((each) => each === presence) ?? "absent";
      } catch (error) {
        return this.#noAnswer([nodeId], error);
      }
    }
    const found = core.find(id);
    const instances = found.kind === "found" ? found.instances : [];
    return presenceOf(instances.find((each) => each.nodeId === nodeId && each.isLive)?.workload);
  }

  #noAnswer(nodeIds: string[], error: unknown): NoAnswer {
    const { core, log } = this.#options;
    log.debug("cannot ask another node whether this instance of a workload may be stopped", {
      node: nodeIds[0],
      reason: reasonOf(error),
    });
    return core.unreachable(nodeIds).length > 0 ? "down" : "silent";
  }
}

function presenceOf(state: WorkloadState | undefined): Presence {
  if (state === undefined || state.status === "stopping") return "absent";
  return isServing(state) || state.status === "completed" ? "serving" : "idle";
}

async function converse<Answer, T>(
  dialogue: Dialogue<Answer, T>,
  { ask, signal }: { ask: () => Promise<Answer>; signal: AbortSignal },
): Promise<T> {
  let step = dialogue.next();
  while (!step.done) {
    try {
      const answer = step.value === "ask" ? await ask() : void await sleep(step.value.pauseMs, signal);
      step = dialogue.next({ answer, nowMs: performance.now() });
    } catch (error) {
      step = dialogue.throw(error);
    }
  }
  return step.value;
}
