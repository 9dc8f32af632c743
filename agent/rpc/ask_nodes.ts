import type { NodeView } from "../../proto/gen/hypercore/v1/dashboard_pb.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import { Semaphore } from "../../runtime/lib/locks.ts";

/** Maximum number of concurrent calls to nodes. */
const MAX_ASKED = 16;

/** The fields of a node's `NodeSummary` that are needed to decide whether to call the node. */
export interface KnownNode {
  id: string;
  name: string;
  isSelf: boolean;
  life: NodeView["status"];
  kind: string;
}

/**
 * Calls `ask` concurrently for all live nodes that match `isWanted`. Includes the local node, and skips nodes
 * that run the upstream Go implementation. Returns the error messages of failed calls by node name. Rejects
 * only if `signal` aborts.
 */
export async function askNodes<Node extends KnownNode>(
  core: { nodes(): readonly Node[] },
  options: {
    ask: (node: Node) => Promise<void>;
    isWanted?: (node: Node) => boolean;
    signal: AbortSignal;
  },
): Promise<Record<string, string>> {
  const { ask, isWanted = () => true, signal } = options;
  const places = new Semaphore(MAX_ASKED);
  const missing: Record<string, string> = {};
  const nodes = core.nodes().filter((node) =>
    node.life === "live" && node.kind === "hypercore" && isWanted(node)
  );
  await places.map(nodes, async (node) => {
    try {
      await ask(node);
    } catch (error) {
      signal.throwIfAborted();
      missing[node.name] = reasonOf(error);
    }
  }, signal);
  return missing;
}
