import type { Interceptor } from "@connectrpc/connect";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import { WARNING_HEADER } from "../rpc/warning_header.ts";
import { callName, OVERRIDABLE } from "../rpc/access.ts";

/** Returns an interceptor that adds a warning to the responses of {@linkcode OVERRIDABLE} calls while this node has no majority. */
export function warnOfMinority(core: Pick<ClusterCore, "hasMajority" | "headcount">): Interceptor {
  return (next) => async (request) => {
    const call = callName(`${request.service.typeName}/${request.method.name}`);
    if (core.hasMajority || !OVERRIDABLE.has(call)) return await next(request);
    const { alive, known } = core.headcount;
    const reached = known === 1 ? "no other member since its start" : `only ${alive} of ${known} members`;
    const response = await next(request);
    response.header.set(
      WARNING_HEADER,
      `this node reaches ${reached}; a change that the others make meanwhile may override this one`,
    );
    return response;
  };
}
