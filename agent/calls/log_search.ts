import type { HandlerContext, ServiceImpl } from "@connectrpc/connect";
import type { Query } from "../../gossip/mod.ts";
import {
  type LogChunk,
  type StreamLogsRequest,
  WorkloadService,
} from "../../proto/gen/hypercore/v1/workload_pb.ts";
import type { ContainerEngine, FoundLog } from "../../runtime/engine.ts";
import { sleep } from "../../runtime/lib/async.ts";
import { cannot, RuntimeError } from "../../runtime/lib/errors.ts";
import type { ClusterView, Location } from "../cluster/state/cluster_view.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import { hasEnded } from "../cluster/core/instances.ts";
import { GOSSIP, isForeign } from "../cluster/core/tags.ts";
import { AGENTS, type SerfMember } from "../cluster/state/serf_member.ts";
import type { StateFetcher } from "../cluster/state/state_fetcher.ts";
import type { PeerNetwork } from "../cluster/peer/mod.ts";
import { forwarded } from "../rpc/principal.ts";
import { isWorkloadId } from "../spec/mod.ts";
import type { WorkloadManager } from "../workloads/manager.ts";

/**
 * Timeout of the search for the log of a removed workload, in milliseconds. The search ends earlier once all
 * agents have responded.
 */
export const LOG_SEARCH_MS = 2_000;

/** Timeout for finding the node on which a followed log continues, in milliseconds. Long enough for an agent to restart. */
const NEXT_LOG_MS = 60_000;
const NEXT_LOG_POLL_MS = 100;
/** Delay before reconnecting to a node after the connection to it was lost, in milliseconds. */
const LOST_DELAY_MS = 500;

export interface LogLocation extends Location {
  /** Set if the workload has been removed and only its log remains. */
  isGone?: true;
  /**
   * Ids of other nodes that also have a log of the removed workload. An undefined entry stands for this node.
   * Set only together with `isGone`.
   */
  earlierNodes?: (string | undefined)[];
}

export interface LogSearchOptions {
  core: Pick<ClusterCore, "find" | "isStopped">;
  view: Pick<ClusterView, "locate">;
  membership: SerfMember;
  engine: Pick<ContainerEngine, "findLog">;
  states: Pick<StateFetcher, "catchUp">;
  manager: Pick<WorkloadManager, "get">;
}

/** Locates the logs of workloads. After a workload is removed, the nodes that ran it keep its logs for some time. */
export class LogSearch {
  readonly #options: LogSearchOptions;

  constructor(options: LogSearchOptions) {
    this.#options = options;
  }

  /**
   * Finds the node that has the log of the workload with this id or name. Throws `not-found` if no node has
   * the log.
   */
  async locate(idOrName: string): Promise<LogLocation> {
    try {
      return this.#options.view.locate(idOrName);
    } catch (error) {
      const isUnknown = error instanceof RuntimeError && error.code === "not-found";
      const found = isUnknown ? this.#own(idOrName) ?? await this.#search(idOrName) : undefined;
      if (found === undefined) throw error;
      return found;
    }
  }

  /**
   * Looks for the workload among those that run on this node. Just after the agent's start, the view of the
   * cluster does not contain them yet.
   */
  #own(idOrName: string): LogLocation | undefined {
    try {
      return { id: this.#options.manager.get(idOrName).id };
    } catch {
      return undefined;
    }
  }

  /**
   * Waits until the log of a followed workload continues, and returns the node that now has the log. If the
   * connection was lost (`isLost`), this can be the same node as before. Returns undefined on abort, or if
   * the workload was stopped or has ended permanently. Throws `unavailable` after {@linkcode NEXT_LOG_MS}.
   */
  async locateNext(
    { id, nodeId }: Location,
    { isLost, signal }: { isLost: boolean; signal: AbortSignal },
  ): Promise<Location | undefined> {
    const { core, states } = this.#options;
    if (isLost) await sleep(LOST_DELAY_MS, signal).catch(() => {});
    else if (nodeId !== undefined) await states.catchUp(nodeId);
    const endMs = performance.now() + NEXT_LOG_MS;
    while (!signal.aborted && !core.isStopped(id)) {
      const found = core.find(id);
      const instance = found.kind === "found" && found.id === id ? found.instances[0] : undefined;
      if (instance !== undefined) {
        const owner = instance.isSelf ? undefined : instance.nodeId;
        if (instance.isLive && (isLost || owner !== nodeId) && instance.workload.status !== "stopping") {
          return { id, nodeId: owner };
        }
        if (hasEnded(instance.workload)) return undefined;
      }
      if (performance.now() > endMs) {
        const reason = isLost
          ? "its node is unreachable, and no other node runs the workload"
          : "it has exited on its node, and no other node runs the workload yet";
        throw cannot(`follow the log of workload "${id}"`, "unavailable", reason);
      }
      await sleep(NEXT_LOG_POLL_MS, signal).catch(() => {});
    }
  }

  /** Answers another node's query for a log. The response is empty if this node does not have the log. */
  async answer(query: Query): Promise<void> {
    const { engine, membership } = this.#options;
    const found = await engine.findLog(new TextDecoder().decode(query.payload));
    const response = found === undefined ? "" : `${found.id} ${Math.round(found.endedMs)}`;
    membership.answer(query, new TextEncoder().encode(response));
  }

  /**
   * Searches all nodes for a workload's log, and returns the newest. Several nodes can have one if the workload was moved or its
   * name was reused.
   */
  async #search(idOrName: string): Promise<LogLocation | undefined> {
    const { engine, membership } = this.#options;
    const own = await engine.findLog(idOrName);
    const found: (FoundLog & Location)[] = own ? [own] : [];
    const agents = membership.members().values().filter((each) =>
      each.status === "alive" && !isForeign(each)
    );
    const pending = new Set(agents.map(({ name }) => name));
    pending.delete(membership.serf.name);
    if (pending.size > 0) {
      const done = new AbortController();
      await membership.ask(GOSSIP.findLog, {
        payload: idOrName,
        filters: [AGENTS],
        timeoutMs: LOG_SEARCH_MS,
        signal: done.signal,
        onResponse(from, payload) {
          const [id, time] = new TextDecoder().decode(payload).split(" ");
          const [nodeId, endedMs] = [membership.named(from)?.id, Number(time)];
          const isOther = nodeId !== undefined && from !== membership.serf.name;
          const hasLog = isOther && isWorkloadId(id) && Number.isFinite(endedMs);
          if (hasLog && pending.has(from)) found.push({ id, nodeId, endedMs });
          pending.delete(from);
          // End the query once all nodes have responded. Do that in a microtask, because the gossip code that
          // calls this callback is still processing the response packet.
          if (pending.size === 0) queueMicrotask(() => done.abort());
        },
      });
    }
    const [newest, ...others] = found.sort((a, b) => b.endedMs - a.endedMs);
    const earlierNodes = others.filter(({ id }) => id === newest.id).map(({ nodeId }) => nodeId);
    return newest &&
      { id: newest.id, nodeId: newest.nodeId, isGone: true, ...earlierNodes.length > 0 && { earlierNodes } };
  }
}

/**
 * Minimum duration of a connection that counts as stable, in milliseconds. Losing a stable connection resets
 * the reconnect timeout.
 */
const STABLE_MS = 30_000;

export interface ClusterLogsOptions {
  /** Locates the log of a workload. The log remains available for some time after the workload is removed. */
  logs: Pick<LogSearch, "locate" | "locateNext">;
  core: Pick<ClusterCore, "nodes">;
  network: Pick<PeerNetwork, "client">;
  local: Pick<ServiceImpl<typeof WorkloadService>, "streamLogs">;
}

/** Log chunk from the workload's node, without protobuf's internal fields. */
type NodeChunk = Pick<LogChunk, "data" | "position" | "writtenMs">;

/**
 * Streams the log of a workload on any node. With `follow`, the stream resumes without lost or duplicate lines after the workload
 * has moved or the connection to its node was lost, for example because the agent there restarted.
 */
export async function* clusterLogs(
  request: StreamLogsRequest,
  context: HandlerContext,
  { logs, core, network, local }: ClusterLogsOptions,
): AsyncGenerator<NodeChunk> {
  const { signal } = context;
  const self = core.nodes().find(({ isSelf }) => isSelf)!.id;
  let { tail } = request;
  let [lastNode, after] = parsePosition(request.after);
  let location: LogLocation | undefined = await logs.locate(request.id);
  /**
   * Start of the current outage: monotonic time of the first consecutive connection failure, in milliseconds. `Infinity` if there
   * is no outage.
   */
  let failingSinceMs = Infinity;
  while (location !== undefined) {
    const { id, nodeId = self, isGone }: LogLocation = location;
    // If the last read position belongs to another node's log, the workload has moved. Read the new
    // instance's log from its start.
    if (lastNode !== undefined && lastNode !== nodeId) [after, tail] = ["", undefined];
    const wanted = { ...request, id, tail, after };
    const chunks = nodeId === self
      ? local.streamLogs(wanted, context)
      : network.client(WorkloadService, nodeId).streamLogs(wanted, forwarded(context));
    const calledMs = performance.now();
    let isLost = false;
    try {
      for await (const chunk of chunks as AsyncIterable<NodeChunk>) {
        failingSinceMs = Infinity;
        if (chunk.data.length > 0) [after, tail] = [chunk.position, undefined];
        yield { ...chunk, position: `${nodeId}/${after}` };
      }
    } catch (error) {
      isLost = nodeId !== self && error instanceof RuntimeError && error.code === "unavailable";
      const nowMs = performance.now();
      failingSinceMs = nowMs - calledMs > STABLE_MS ? nowMs : Math.min(failingSinceMs, nowMs);
      if (!request.follow || isGone || !isLost || nowMs - failingSinceMs > NEXT_LOG_MS) throw error;
    }
    if (!request.follow || isGone) return;
    lastNode = nodeId;
    location = await logs.locateNext(location, { isLost, signal });
  }
}

/**
 * Splits a log position `NODE_ID/POSITION` into its parts. If there is no slash, the whole text is the position and the node id is
 * undefined.
 */
function parsePosition(position: string): [nodeId: string | undefined, after: string] {
  const slash = position.indexOf("/");
  return slash < 0 ? [undefined, position] : [position.slice(0, slash), position.slice(slash + 1)];
}
