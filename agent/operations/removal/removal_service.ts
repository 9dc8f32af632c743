import type { ServiceImpl } from "@connectrpc/connect";
import { RemovalService } from "../../../proto/gen/hypercore/v1/removal_pb.ts";
import { callerOf } from "../../cluster/peer/mod.ts";
import { clientName, clientOfCall, forwarded } from "../../rpc/principal.ts";
import type { NodeInfo } from "../check/core/snapshot.ts";
import { refusal, type RemovalContext } from "./context.ts";
import { ifUnreachable } from "./core/removal_plan.ts";
import { NodeRemoval } from "./node_removal.ts";
import type { Successor } from "./successor.ts";
import { adviseNodeLost } from "../../spec/advice.ts";

type Removals = ServiceImpl<typeof RemovalService>;

/**
 * Returns the API service through which another node asks this node to remove itself. Afterwards, the calling
 * node ends this node's membership in the cluster.
 */
export function localRemovals(context: RemovalContext): Removals {
  return {
    async planRemoval(_request, { signal }) {
      const { changes, obstacles } = await new NodeRemoval(context, { signal }).plan();
      return { nodeId: context.nodeId, nodeName: context.config.nodeName, changes, obstacles };
    },
    async *removeNode(_request, call) {
      const removal = new NodeRemoval(context, { signal: call.signal, by: clientOfCall(call.requestHeader) });
      for await (const text of removal.run(callerOf(call).nodeId)) yield { text };
    },
  };
}

/** Returns the removal service for clients. It forwards each call to the node that is to be removed. */
export function clusterRemovals(context: RemovalContext, successor: Successor): Removals {
  const { nodeId: selfId, cluster: { network }, revocation } = context;
  return {
    async planRemoval(request, call) {
      const { id, name, life } = find(context, request.node);
      if (life === "revoked") {
        return { nodeId: id, nodeName: name, changes: [`node ${name} (${id}) has left already`] };
      }
      if (id === selfId) return await localRemovals(context).planRemoval(request, call);
      return await network.client(RemovalService, id).planRemoval(request, forwarded(call));
    },
    async *removeNode(request, call) {
      const { id, name, life } = find(context, request.node);
      const by = clientName(call);
      // Revoke the node again, because an earlier attempt may have been interrupted before the members got
      // new keys.
      if (life === "revoked") await revocation.revoke(id, { by });
      else if (id === selfId) {
        for await (const text of new NodeRemoval(context, { signal: call.signal, by }).run()) yield { text };
      } else {
        const before = successor.latest;
        try {
          yield* network.client(RemovalService, id).removeNode(request, forwarded(call));
        } catch (error) {
          // Ignore the error if this node has begun to revoke the removed node's membership during the call.
          // The revocation closes the connection to that node, so the call is expected to fail.
          if (successor.latest === before || successor.latest?.nodeId !== id) throw error;
        }
        if (successor.latest?.nodeId !== id) {
          throw refusal(name, "it has not asked to leave the cluster; run the command again");
        }
        await successor.latest.done;
      }
      yield { text: `removed ${name}` };
    },
  };
}

/**
 * Finds the node to remove, which must be live, or revoked and without volumes. Throws `not-found` for an
 * unknown node, and `precondition` for a node in any other state.
 */
function find(
  { cluster: { members: { enrolled }, view }, snapshots }: RemovalContext,
  nameOrId: string,
): NodeInfo {
  const { id, name } = enrolled.isEnforced ? enrolled.find(nameOrId) : view.node(nameOrId);
  const { nodes, volumes } = snapshots.take();
  const node = nodes.get(id);
  if (node === undefined) {
    throw refusal(name, "it runs the upstream Hypercore or plain Serf; stop its agent instead");
  }
  if (node.life === "live") return node;
  if (node.life !== "revoked") throw refusal(name, `it is unreachable; ${ifUnreachable(name)}`);
  if (!volumes.some(({ register }) => register.holder === id)) return node;
  throw refusal(name, `it was revoked, but still has volumes; ${adviseNodeLost(name)}`);
}
