import type { PeerNetwork } from "../../cluster/peer/network.ts";
import { CALL_WAIT_MS } from "./offers.ts";

/** Asks a node which of its workloads listen on a socket. See agent/spec/traffic.ts. */
export async function findListeners(
  ids: readonly string[],
  { nodeId, network, signal }: { nodeId: string; network: Pick<PeerNetwork, "peer">; signal?: AbortSignal },
): Promise<string[]> {
  try {
    const options = { signal, timeoutMs: CALL_WAIT_MS };
    return (await network.peer(nodeId).findListeners({ ids: [...ids] }, options)).ids;
  } catch {
    signal?.throwIfAborted();
    // If the node cannot tell, the workloads stop first. Clients then wait for a moment, whereas work that was
    // done twice cannot be undone.
    return [];
  }
}
