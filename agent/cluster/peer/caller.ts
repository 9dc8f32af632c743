import { createContextKey, type HandlerContext } from "@connectrpc/connect";
import { cannot } from "../../../runtime/lib/errors.ts";

/** Node that makes a call, authenticated as a member of the cluster. */
export interface Caller {
  /** Id of the node, authenticated by a signature. */
  nodeId: string;
  /** IP address of the node. */
  host: string;
}

/** Context key of {@linkcode Caller}; set on calls from other nodes, not on those from clients. */
export const CALLER = createContextKey<Caller | undefined>(undefined, { description: "calling node" });

/** Returns the calling node. Throws `PermissionDenied` for calls from clients. */
export function callerOf(context: Pick<HandlerContext, "values">): Caller {
  const caller = context.values.get(CALLER);
  if (caller !== undefined) return caller;
  throw cannot("handle the request", "denied", "only nodes of the cluster may send it");
}
