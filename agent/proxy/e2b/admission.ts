/** Routes the requests for E2B's host names. The routes are those of agent/sandboxes/previews/. */

import { isSameSecret } from "../../../runtime/lib/same_secret.ts";
import { HttpError } from "../http_error.ts";
import { HTTPS_PORT } from "../limits.ts";
import type { ChosenRoute } from "../routing/replica_set.ts";
import type { RouteTable } from "../routing/route_table.ts";
import type { Admission, RuledRequest } from "../rules/ruled_request.ts";
import { replacing } from "../rules/header_rules.ts";
import type { Header } from "../rules/path_rule.ts";
import { stoppedSandbox, unknownSandbox } from "./errors.ts";
import { E2B_ROUTE_ID, ENVD_PORT, sandboxHostOf } from "./hosts.ts";

/** The header with which the proxy proves to its agent that the client's address is true. */
export const PROXY_KEY_HEADER = "hypercore-proxy-key";
const TRAFFIC_TOKEN_HEADER = "e2b-traffic-access-token";
const WORKLOAD_ID_LENGTH = 12;

/** Throws {@linkcode HttpError}: 403, 404, 502 or 503. */
export function admitE2b(request: RuledRequest, routes: RouteTable): Admission {
  const host = sandboxHostOf(request.authority.label);
  const kind = host === undefined || host.port === ENVD_PORT ? "api" : "previews";
  const api = routes.byId(HTTPS_PORT, E2B_ROUTE_ID);
  if (!routes.e2bHosts?.includes(kind) || api?.proxyKey === undefined) {
    throw new HttpError(404, `this host name is turned off; the setting e2b-hosts lacks "${kind}"`);
  }
  if (host === undefined || kind === "api") {
    return admission(request, api, [{ name: PROXY_KEY_HEADER, value: api.proxyKey }]);
  }
  const { id, port } = host;
  if (port < 1 || port > 65_535) throw new HttpError(404, `${port} is not a port (1 to 65535)`);
  const workloadId = id.slice(0, WORKLOAD_ID_LENGTH);
  if (routes.isLost(HTTPS_PORT, workloadId)) throw new HttpError(503, "the sandbox's node cannot be reached");
  const route = routes.byId(HTTPS_PORT, workloadId);
  // Only the sandbox's own node knows the whole id and the token.
  if (route?.upstream.kind === "peer" && !request.isForwarded) return admission(request, route, []);
  const sandbox = route?.sandbox;
  if (!route || !sandbox || !isSameSecret(id, sandbox.id)) throw unknownSandbox(workloadId);
  if (sandbox.trafficToken && !isSameSecret(request.header(TRAFFIC_TOKEN_HEADER), sandbox.trafficToken)) {
    const reason = `this sandbox is private; send its traffic token in the header ${TRAFFIC_TOKEN_HEADER}`;
    throw new HttpError(403, reason, { details: { sandboxId: id } });
  }
  if (sandbox.isPaused) throw stoppedSandbox(id);
  return admission(request, { ...route, relayed: { ...sandbox, port } }, [
    { name: TRAFFIC_TOKEN_HEADER, value: "" },
  ]);
}

/** `headers` replace those of the request. */
function admission({ target }: RuledRequest, route: ChosenRoute, headers: readonly Header[]): Admission {
  return {
    route,
    currentRoute: () => route,
    target: target || "/",
    requestEdits: { ...replacing(headers), overrides: [] },
  };
}
