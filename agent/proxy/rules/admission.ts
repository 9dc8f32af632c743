import type { WorkerContext } from "../context.ts";
import { admitE2b } from "../e2b/admission.ts";
import { isE2bHost } from "../e2b/hosts.ts";
import { HttpError, rerouted } from "../http_error.ts";
import { outageOf, routeOf, type Target, unavailable } from "../routing/route_table.ts";
import { containsNetwork } from "./clients.ts";
import { corsHeaders } from "./cors.ts";
import { type HeaderEdits, requestEdits, responseEdits } from "./header_rules.ts";
import type { HostRules, RuleMatch } from "./host_rules.ts";
import { normalPath } from "./path.ts";
import { stripPrefix } from "./path_rule.ts";
import { redirectOf } from "./redirects.ts";
import type { Admission, RuledRequest } from "./ruled_request.ts";

export type { Admission };

const UNKNOWN_CLIENT =
  "the address of a forwarded request cannot be checked: the cluster's setting trusted-proxy is quarantined, or has not reached this node yet";

type Context = Pick<WorkerContext, "routes" | "passwords">;

/**
 * Applies the path rules of a host name to a request. This is the only way to reach a service with rules,
 * because `RouteTable.lookup` returns no route for such a service. Throws {@linkcode HttpError} for every
 * response that the proxy sends itself: the response to a preflight request, a redirect, 400, 401, 403, 404,
 * 421, 429 or 503.
 */
export async function admit(request: RuledRequest, context: Context): Promise<Admission> {
  const { hostPort, authority, target } = request;
  if (isE2bHost(authority, context.routes)) return admitE2b(request, context.routes);
  const rules = context.routes.rulesOf(hostPort, authority);
  if (rules === undefined) throw context.routes.refusal(hostPort, authority, Date.now());
  const queryAt = target.includes("?") ? target.indexOf("?") : target.length;
  const sent = target.slice(0, queryAt) || "/";
  const path = normalPath(sent);
  const query = target.slice(queryAt);
  const match = rules.match(path);
  if (match === undefined) {
    throw new HttpError(404, `no service answers at this path of "${authority.hostname}"`);
  }
  try {
    return await applyRule(request, { rules, match, sent, path, query }, context);
  } catch (error) {
    if (error instanceof HttpError) error.workload = match.chosen.target.id;
    throw error;
  }
}

/** The rule that a request's normalized path has matched, among the `rules` of its host name. */
interface Matched {
  rules: HostRules<Target>;
  match: RuleMatch<Target>;
  /** The path as the client has spelled it. */
  sent: string;
  path: string;
  query: string;
}

async function applyRule(
  request: RuledRequest,
  { rules, match, sent, path, query }: Matched,
  context: Context,
): Promise<Admission> {
  const { hostPort, authority } = request;
  const { rule } = match.chosen;
  const response = await checkClient(request, match, context);
  const redirect = await redirectOf(rule, { ...request, path, query });
  if (redirect !== undefined) throw redirect.with(response?.added ?? []);
  if (match.guards.some((guard) => guard.rule.isRefused)) throw new HttpError(403, "this path is not served");
  const { rest, prefix } = stripPrefix(rule, path);
  // Check the path again after its prefix was stripped, because removing a prefix that ends within a segment
  // can leave a `.` or `..` segment.
  if (prefix !== undefined && normalPath(rest) !== rest) throw new HttpError(400, "the path is ambiguous");
  // Looks up the target again, because the routes can change while a password is being checked.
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
    target: rules.forwardedPath(match, { sent, path }) + query,
    requestEdits: requestEdits(rule, prefix),
    responseEdits: response,
  };
}

/**
 * Checks the client's address and password, and throws if either is not accepted. Also throws the response to
 * a CORS preflight request. The address is checked first, because that is cheaper. Returns the header edits
 * for the response, which may contain secrets.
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
    const poolUser = { client: clients[0].address, workload: target.id };
    if (users.length === 0 || await passwords.accepts(header("authorization"), { users, poolUser })) continue;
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

/**
 * Compares two route lookups for the same request. Returns the target from the second lookup if both matched
 * the same rules, and otherwise undefined.
 */
function sameTarget(before: RuleMatch<Target>, after: RuleMatch<Target> | undefined): Target | undefined {
  const textOf = ({ chosen, guards }: RuleMatch<Target>) =>
    JSON.stringify([chosen, ...guards].map(({ rule }) => rule));
  return after !== undefined && textOf(after) === textOf(before) ? after.chosen.target : undefined;
}
