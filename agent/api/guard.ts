import { isLoopback } from "../../runtime/lib/hosts.ts";
import { isSameSecret } from "../../runtime/lib/same_secret.ts";
import type { AccessRule } from "../rpc/access.ts";
import type { CallLimits } from "./call_limits.ts";
import type { OpenCall, OpenCalls } from "./open_calls.ts";
import { ANYONE, hasRole, LOCAL, type Principal } from "../rpc/principal.ts";
import { commandLine } from "../../runtime/lib/wording/command_line.ts";

/** Configuration of the API's authorization. */
export interface GuardPolicy {
  /**
   * Authenticates a bearer token. Returns its owner, or undefined if the token is invalid. The function is absent if no token is
   * required. `mod.ts` implements it with {@linkcode localToken} and `tokens/mod.ts`.
   */
  principalOf?: (token: string) => Principal | undefined;
  /**
   * Reports whether a token is quarantined, that is, refused only because the node that created it has been
   * revoked.
   */
  isQuarantined?: (token: string) => boolean;
  /**
   * Returns the API token that a request's browser session contains (see `http/logins.ts`); undefined if the request has
   * no valid session.
   */
  tokenOfSession?: (auth: AuthHeaders) => string | undefined;
  /** Rate limits for each token. Absent if calls are not limited. */
  limits?: Pick<CallLimits, "admit">;
  /**
   * Tracks calls in progress, so that they can be aborted when a token becomes invalid. Absent if clients
   * cannot lose access.
   */
  openCalls?: Pick<OpenCalls, "hold">;
  /** Host names and addresses that are accepted in the Host header, in lower case. Loopback is always accepted. */
  hosts: Pick<ReadonlySet<string>, "has">;
}

/** Request headers on which the authorization depends. */
export interface AuthHeaders {
  host: string | null | undefined;
  origin: string | null | undefined;
  /** Value of the `Sec-Fetch-Site` header. Current browsers set it, and scripts cannot change it. */
  fetchSite: string | null | undefined;
  authorization: string | null | undefined;
  cookie?: string | null;
  /** Value of the `Hypercore-Session` header: the key of a browser session. */
  sessionKey?: string | null;
}

/**
 * Collects the headers that are needed to authorize a request. `header` looks up a request header by
 * lower-case name.
 */
export function authHeaders(
  host: string | undefined,
  header: (name: string) => string | string[] | undefined,
): AuthHeaders {
  const text = (name: string) => {
    const value = header(name);
    return Array.isArray(value) ? value.join(",") : value;
  };
  return {
    host,
    origin: text("origin"),
    fetchSite: text("sec-fetch-site"),
    authorization: text("authorization"),
    cookie: text("cookie"),
    sessionKey: text("hypercore-session"),
  };
}

/** Reason for refusing a request. */
export interface AccessRefusal {
  kind: "foreign" | "no-token" | "wrong-token" | "suspended" | "role" | "limit";
  reason: string;
  /** Set for the kind `limit`. */
  retryAfterSeconds?: number;
}

export interface Access {
  /** Why the request is refused. Absent if the request is accepted. */
  refusal?: AccessRefusal;
  /** The authenticated client; absent if its token is missing or invalid, or if the call needs no authorization. */
  principal?: Principal;
}

/**
 * Authorizes a request based on the headers. A request is refused if the Host header has an unknown name (DNS
 * rebinding), if it is cross-origin (CSRF), if the token is missing or invalid, if the token's role or scope
 * does not permit the call, or if the token exceeds a rate limit.
 */
export function authorize(
  auth: AuthHeaders,
  policy: GuardPolicy,
  rule: AccessRule,
): Access {
  const foreign = foreignReason(auth, policy);
  if (foreign !== undefined) return { refusal: { kind: "foreign", reason: foreign } };
  if (rule.role === "none") return {};
  const principal = policy.principalOf === undefined ? ANYONE : authenticate(auth, policy);
  if ("kind" in principal) return { refusal: principal };
  const missing = missingRight(principal, rule);
  if (missing !== undefined) {
    return { principal, refusal: { kind: "role", reason: `Cannot handle the request: ${missing}` } };
  }
  const excess = policy.limits?.admit(principal, rule);
  return excess === undefined ? { principal } : { principal, refusal: { kind: "limit", ...excess } };
}

/** Returns the header that distinguishes a refusal for a rate from one for a quota, which has the same status. */
export function retryHeader({ retryAfterSeconds }: AccessRefusal): Record<string, string> {
  return retryAfterSeconds === undefined ? {} : { "retry-after": String(retryAfterSeconds) };
}

/** Returns why a client may not call a method with this rule, whatever the request is; undefined if it may. */
export function missingRight(
  principal: Principal,
  rule: Pick<AccessRule, "role" | "scope" | "needsDataRight" | "readsLogs">,
): string | undefined {
  const { name, role, scope } = principal;
  if (rule.role === "none") return undefined;
  if (!hasRole(principal, rule.role) && !(rule.readsLogs && principal.readsLogs)) {
    if (principal.isSuspended) {
      return `the scope "${scope}" is suspended, so "${name}" can only read; ask an administrator`;
    }
    const alternative = rule.readsLogs ? " or a token with --logs" : "";
    return `it needs the role "${rule.role}"${alternative}, and "${name}" has the role "${role}"`;
  }
  if (scope === undefined) return undefined;
  if (rule.scope === undefined) {
    return `the token "${name}" can only use the workloads of "${scope}", and this call needs a token without a scope`;
  }
  if (!rule.needsDataRight || principal.managesData) return undefined;
  return `the token "${name}" has no right to secrets, backups and volume data; ` +
    `an administrator can grant it with "${commandLine`hypercore token update ${name} --data`}"`;
}

/** Error message for a call that is aborted because the client's token or login is no longer valid. */
export const ACCESS_LOST =
  "Cannot go on: the API token or the login is no longer valid, or its scope was suspended";

/**
 * Registers an authorized request as an open call, which is aborted if the client's token or login becomes
 * invalid. Returns undefined if the client cannot lose access.
 */
export function holdCall(
  auth: AuthHeaders,
  policy: GuardPolicy,
  client: Principal | undefined,
  { isStep }: Pick<AccessRule, "isStep"> = {},
): OpenCall | undefined {
  if (client === undefined || policy.principalOf === undefined) return undefined;
  if (client === LOCAL && bearerOf(auth) !== undefined) return undefined;
  return policy.openCalls?.hold(isStep ? undefined : client.name, () => {
    const current = authenticate(auth, policy);
    return !("kind" in current) && hasRole(current, client.role) && current.readsLogs === client.readsLogs;
  });
}

/**
 * Replaces a browser's session by the API token that it contains. A call that is held with the returned headers
 * continues after a logout, but still ends when the token becomes invalid.
 */
export function withoutLogin(auth: AuthHeaders, { tokenOfSession }: GuardPolicy): AuthHeaders {
  const token = bearerOf(auth) ?? tokenOfSession?.(auth);
  return token === undefined ? auth : { ...auth, authorization: `Bearer ${token}` };
}

/** Checks a request for signs of CSRF and DNS rebinding. Returns the reason for refusing it, if any. */
function foreignReason(auth: AuthHeaders, policy: GuardPolicy): string | undefined {
  const host = hostName(auth.host ?? "");
  if (host === undefined || !(isLoopback(host) || policy.hosts.has(host))) {
    return "Cannot handle the request: the Host header is not an address of this agent. Use the node's IP address, " +
      "or give the agent a certificate for that name with --api-tls-cert, or that address with --advertise-addr";
  }
  if (auth.origin && !isSameOrigin(auth.origin, auth.host!)) {
    return "Cannot handle the request: it comes from a page of another origin";
  }
  if (auth.fetchSite && auth.fetchSite !== "same-origin" && auth.fetchSite !== "none") {
    return "Cannot handle the request: it comes from a page of another site";
  }
}

/** Returns a {@linkcode GuardPolicy.principalOf} that accepts only `token`, the API token in the data directory. */
export function localToken(token: string): NonNullable<GuardPolicy["principalOf"]> {
  return (given) => isSameSecret(given, token) ? LOCAL : undefined;
}

function authenticate(
  auth: AuthHeaders,
  { principalOf, isQuarantined, tokenOfSession }: GuardPolicy,
): Principal | AccessRefusal {
  const bearer = bearerOf(auth) ?? tokenOfSession?.(auth);
  if (bearer === undefined) {
    return {
      kind: "no-token",
      reason: "Cannot handle the request without the API token: send Authorization: Bearer TOKEN",
    };
  }
  const principal = principalOf!(bearer);
  if (principal !== undefined) return principal;
  if (!isQuarantined?.(bearer)) {
    return { kind: "wrong-token", reason: "Cannot accept the API token: this agent does not know it" };
  }
  const remedy = 'on any node, root can run "hypercore node review" and confirm it';
  return {
    kind: "suspended",
    reason:
      `Cannot accept the API token: it is quarantined, because a revoked node created it or it was recovered from a backup; ${remedy}`,
  };
}

/** Returns the token in a request's `Authorization` header. */
export function bearerOf({ authorization }: Pick<AuthHeaders, "authorization">): string | undefined {
  return /^Bearer +([\x21-\x7e]{1,512})$/i.exec(authorization ?? "")?.[1];
}

/** Returns the name in a Host header without port and brackets. */
function hostName(header: string): string | undefined {
  const match = /^(?:\[([0-9a-fA-F:.]+)\]|([^\s:[\]/@]+))(?::\d{1,5})?$/.exec(header);
  return (match?.[1] ?? match?.[2])?.toLowerCase();
}

function isSameOrigin(origin: string, host: string): boolean {
  return /^https?:\/\/(.+)$/i.exec(origin)?.[1].toLowerCase() === host.toLowerCase();
}
