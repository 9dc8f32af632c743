import type { HandlerContext } from "@connectrpc/connect";
import type { LogChunk, StreamLogsRequest } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { WorkloadService } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import type { PeerNetwork } from "../peer/mod.ts";
import { onBehalfOf } from "../peer/on_behalf.ts";
import { type LogLocation, type LogSearch, NEXT_LOG_MS } from "./log_search.ts";
import { clientName } from "../rpc/principal.ts";
import type { LocalWorkloads } from "./workload_service.ts";

/**
 * Minimum duration of a connection that counts as stable, milliseconds. The loss of a stable connection resets the
 * reconnect timeout.
 */
const STABLE_MS = 30_000;

/** Dependencies of {@linkcode clusterLogs}. */
export interface ClusterLogParts {
  /** Locates the log of a workload. The log remains available for a day after the workload is removed. */
  logs: Pick<LogSearch, "locate" | "locateNext">;
  core: Pick<ClusterCore, "nodes">;
  network: Pick<PeerNetwork, "client">;
  local: Pick<LocalWorkloads, "streamLogs">;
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
  { logs, core, network, local }: ClusterLogParts,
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
    // If the position is from another node, the workload has moved, so the new copy's log is read from its start.
    if (lastNode !== undefined && lastNode !== nodeId) [after, tail] = ["", undefined];
    const wanted = { ...request, id, tail, after };
    const chunks = nodeId === self
      ? local.streamLogs(wanted, context)
      : network.client(WorkloadService, nodeId).streamLogs(wanted, {
        signal,
        timeoutMs: 0,
        headers: onBehalfOf(clientName(context)),
      });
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
