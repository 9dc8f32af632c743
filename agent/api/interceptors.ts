import type { Message } from "@bufbuild/protobuf";
import type { Interceptor } from "@connectrpc/connect";
import type { NodesStateResponse } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ListAppsResponse } from "../../proto/gen/hypercore/v1/app_pb.ts";
import type { ReadStatsResponse } from "../../proto/gen/hypercore/v1/stats_pb.ts";
import type { ClusterView } from "../cluster/cluster_view.ts";
import { seeEach } from "../rpc/first_message.ts";
import { ACCESS, callName } from "../rpc/access.ts";
import { CLIENT } from "../rpc/principal.ts";
import { Scope } from "./scope.ts";
import { limitRequest } from "../forwarding/spawn_scope.ts";

/** Returns an interceptor that checks each request of clients with a scope, and filters responses as the access table says. */
export function limitToScopes(view: Pick<ClusterView, "find">): Interceptor {
  return (next) => async (request) => {
    const client = request.contextValues.get(CLIENT)?.principal;
    if (client?.scope === undefined) return await next(request);
    const scope = new Scope(client, view);
    const limit = (message: Message) => limitRequest(message, { schema: request.method.input, scope });
    if (!request.stream) limit(request.message);
    const response = await next(
      request.stream ? { ...request, message: seeEach(request.message, limit) } : request,
    );
    if (response.stream) return response;
    const rule = ACCESS[callName(`${request.service.typeName}/${request.method.name}`)].scope;
    const message: unknown = response.message;
    if (rule === "list") return { ...response, message: scope.list(message as NodesStateResponse) as never };
    if (rule === "stats") return { ...response, message: scope.stats(message as ReadStatsResponse) as never };
    if (rule === "applications") {
      return { ...response, message: scope.applications(message as ListAppsResponse) as never };
    }
    return response;
  };
}
