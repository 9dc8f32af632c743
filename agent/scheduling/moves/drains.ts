import type { ServiceImpl } from "@connectrpc/connect";
import { DrainService } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { NO_TIMEOUT } from "../../cluster/peer/client.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { StoredDrain } from "../../cluster/state/durable.ts";
import type { StateFetcher } from "../../cluster/state/state_fetcher.ts";
import { clientOfCall, onBehalfOf } from "../../rpc/principal.ts";
import type { ClusterMoves } from "./cluster_moves.ts";
import { checkUptime, type MoveStep } from "./mover.ts";
import type { NodeDrain } from "./node_drain.ts";

/** Drains a node, given by name or id, and yields the steps. Throws `not-found` if the node is unknown. */
export type Drain = (
  node: string,
  options: StoredDrain & { signal: AbortSignal },
) => AsyncGenerator<MoveStep>;

export interface DrainsOptions {
  nodeId: string;
  nodeDrain: Pick<NodeDrain, "request">;
  network: Pick<PeerNetwork, "client">;
  states: Pick<StateFetcher, "catchUp">;
  cluster: Pick<ClusterMoves, "node">;
}

/**
 * Returns the implementation of `hypercore node drain`. The drained node stores the drain and performs it; see
 * {@linkcode NodeDrain}.
 */
export function drainAnyNode(
  { nodeId: selfId, nodeDrain, network, states, cluster }: DrainsOptions,
): Drain {
  return async function* (node, options) {
    const { signal, minUptimeMs, by } = options;
    checkUptime(options);
    const nodeId = cluster.node(node).id;
    if (nodeId === selfId) return yield* nodeDrain.request({ minUptimeMs, by }, signal);
    const call = { signal, timeoutMs: NO_TIMEOUT, headers: onBehalfOf(by) };
    yield* network.client(DrainService, nodeId).drain({ minUptimeMs }, call);
    // Let the client's next command see the outcome.
    await states.catchUp(nodeId);
  };
}

/** Returns the RPC service with which other nodes ask this node to drain itself. */
export function drainService(nodeDrain: Pick<NodeDrain, "request">): ServiceImpl<typeof DrainService> {
  return {
    drain: ({ minUptimeMs }, { requestHeader, signal }) =>
      nodeDrain.request({ minUptimeMs, by: clientOfCall(requestHeader) }, signal),
  };
}
