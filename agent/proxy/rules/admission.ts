import type { WorkerContext } from "../context.ts";
import { HttpError, rerouted } from "../http_error.ts";
import type { Authority } from "../routing/authority.ts";
import type { ChosenRoute } from "../routing/replica_set.ts";
import { outageOf, routeOf, type Target, unavailable } from "../routing/route_table.ts";
import { containsNetwork, type PossibleClient } from "./clients.ts";
import { corsHeaders } from "./cors.ts";
import { type HeaderEdits, type RequestEdits, requestEdits, responseEdits } from "./header_rules.ts";
import type { RuleMatch } from "./host_rules.ts";
import { normalPath } from "./path.ts";
import { stripPrefix } from "./path_rule.ts";
import { redirectOf } from "./redirects.ts";

/** A request for a host name without a direct route. */
export interface RuledRequest {
  hostPort: number;
  authority: Authority;
  method: string;
  scheme: "http" | "https";
  /** Host field. */
  host: string;
  /** Path and query as the client has sent them, one character per byte. */
  target: string;
  /** The client, followed by any other from which the request may come. */
  clients: readonly PossibleClient[];
  /** Returns the field with a lower-case name, repeated ones joined by commas; empty if absent. */
  header(name: string): string;
}

/** How to forward a request that has passed the rules of its host name. */
export interface Admission {
  route: ChosenRoute;
  /** Returns the route that the request would get now; undefined if there is none under the rules that the request has passed. */
  currentRoute(): ChosenRoute | undefined;
  /** The path that was matched, without a stripped prefix, and the query. */
  target: string;
  requestEdits?: RequestEdits;
  responseEdits?: HeaderEdits;
}

const UNKNOWN_CLIENT =
  "the address of a forwarded request cannot be checked: the cluster's setting trusted-proxy is quarantined, or has not reached this node yet";

type Context = Pick<WorkerContext, "routes" | "passwords">;

/**
 * Applies the rules of a host name to a request. This is the only way to a service with rules, because `RouteTable.lookup` returns none.
 * Throws {@linkcode HttpError}: the answer to a preflight request, a redirect, 400, 401, 403, 404, 421, 429, 503.
 */
export async function admit(request: RuledRequest, context: Context): Promise<Admission> {
  const { hostPort, authority, target } = request;
  const rules = context.routes.rulesOf(hostPort, authority);
  if (rules === undefined) throw context.routes.refusal(hostPort, authority, Date.now());
  const queryAt = target.includes("?") ? target.indexOf("?") : target.length;
  const path = normalPath(target.slice(0, queryAt) || "/");
  const query = target.slice(queryAt);
  const match = rules.match(path);
  if (match === undefined) {
    throw new HttpError(404, `no service answers at this path of "${authority.hostname}"`);
  }
  const { rule } = match.chosen;
  const response = await checkClient(request, match, context);
  const redirect = await redirectOf(rule, { ...request, path, query });
  if (redirect !== undefined) throw redirect.with(response?.added ?? []);
  if (match.guards.some((guard) => guard.rule.isRefused)) throw new HttpError(403, "this path is not served");
  const { rest, prefix } = stripPrefix(rule, path);
  // A prefix can end within a segment, and leave a dot segment.
  if (prefix !== undefined && normalPath(rest) !== rest) throw new HttpError(400, "the path is ambiguous");
  // The routes can change while a password is checked.
  const currentTarget = () => {
    const current = context.routes.rulesOf(hostPort, authority);
    return current === rules ? match.chosen.target : sameTarget(match, current?.match(path));
  };
  const currentRoute = () => routeOf(currentTarget());
  const route = currentRoute();
  if (route === undefined) {
    const outage = outageOf(currentTarget());
    throw outage
      ? unavailable(authority.hostname, outage, Date.now())
      : rerouted(hostPort, match.chosen.target.id);
  }
  return {
    route,
    currentRoute,
    target: rest + query,
    requestEdits: requestEdits(rule, prefix),
    responseEdits: response,
  };
}

/**
 * Throws unless the client has an allowed address and a password, and for a preflight request. The addresses come first, because they cost
 * less. Returns the changes of the response, which may contain secrets.
 */
async function checkClient(
  { clients, method, scheme, header }: RuledRequest,
  { guards, chosen: { rule, target } }: RuleMatch<Target>,
  { passwords }: Context,
): Promise<HeaderEdits | undefined> {
  checkAddresses(clients, guards);
  const origin = rule.cors ? header("origin") : "";
  const isPreflight = method === "OPTIONS" && origin !== "" && header("access-control-request-method") !== "";
  const cors = rule.cors ? await corsHeaders(rule.cors, { origin, isPreflight }) : [];
  if (isPreflight) throw new HttpError(200, "").with(cors);
  for (const { rule: { users } } of guards) {
    const holder = { client: clients[0].address, workload: target.id };
    if (users.length === 0 || await passwords.accepts(header("authorization"), { users, holder })) continue;
    throw new HttpError(401, "a user name and a password are needed").with(cors);
  }
  return responseEdits(rule.responseHeaders ?? [], { scheme, cors });
}

function checkAddresses(clients: RuledRequest["clients"], guards: RuleMatch<Target>["guards"]): void {
  for (const { rule: { allow }, allows } of guards) {
    for (const { address, subnets } of allow.length > 0 ? clients : []) {
      if (address === "") throw new HttpError(403, UNKNOWN_CLIENT);
      const refusal = `the address ${address} is not allowed here`;
      if (!allows(address)) throw new HttpError(403, refusal);
      const missing = subnets.filter((subnet) => !containsNetwork(allow, subnet)).join(", ");
      if (missing === "") continue;
      throw new HttpError(
        403,
        `${refusal}, because several workloads share that address; the route would have to allow ${missing} too`,
      );
    }
  }
}

/** Returns the target of a later match, if that has the same rules. */
function sameTarget(before: RuleMatch<Target>, after: RuleMatch<Target> | undefined): Target | undefined {
  const textOf = ({ chosen, guards }: RuleMatch<Target>) =>
    JSON.stringify([chosen, ...guards].map(({ rule }) => rule));
  return after !== undefined && textOf(after) === textOf(before) ? after.chosen.target : undefined;
}
