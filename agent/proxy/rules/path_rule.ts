/** What the proxy does with the requests for a path of a host name. The steps follow in the order of the fields. */
export interface PathRule {
  /** Host name or wildcard; empty for the names of the rule's service below the base domain. */
  domain: string;
  /** Path in its normal form. With `segments`, only the root ends with a slash. */
  path: string;
  /** `segments` matches `/api` and `/api/x`; `prefix` also matches `/api-docs`, as in Traefik; `exact` only `/api`. */
  match: "segments" | "prefix" | "exact";
  /** Paths below `path` that the rule leaves to others. */
  excluded?: readonly Paths[];
  /** Networks of the clients that are admitted, in CIDR notation; empty for all. */
  allow: readonly string[];
  /** If present, the proxy answers preflight requests. They need no password, because browsers send none. */
  cors?: Cors;
  /** Lines of an htpasswd file, `NAME:HASH`; empty if no password is needed. */
  users: readonly string[];
  /** The first one that applies answers the request. */
  redirects: readonly Redirect[];
  /** Whether no request reaches the service. */
  isRefused: boolean;
  /** The first of these prefixes that the path has is removed from it. */
  stripPrefixes: readonly string[];
  /** Whether the service does not get the Authorization field. */
  removesAuthorization: boolean;
  /** Each replaces the fields with its name. An empty value only removes them. */
  requestHeaders?: readonly Header[];
  /** They apply to the service's responses and to redirects. */
  responseHeaders?: readonly HeaderRule[];
  /** Replaces the default cookie of a sticky service. The first one in its rules counts for all. */
  stickyCookie?: StickyCookie;
}

/** A path, alone or with those that begin with it. */
export type Paths = Pick<PathRule, "path" | "match">;

/** A header field. Its value has one character per byte. */
export interface Header {
  name: string;
  value: string;
}

/** Replaces the header fields with a name. An empty value only removes them. */
export interface HeaderRule extends Header {
  /** Whether it applies only if the client uses HTTPS. */
  needsHttps: boolean;
}

/** Settings of cross-origin resource sharing. Methods and headers are lists with commas, which may be empty. */
export interface Cors {
  /** Origins such as `https://example.org`, or `*` for all. */
  origins: readonly string[];
  /** Regular expressions (RE2) for further origins. */
  originPatterns: readonly string[];
  allowsCredentials: boolean;
  allowedMethods: string;
  allowedHeaders: string;
  exposedHeaders: string;
  maxAgeSeconds: number;
  /** Whether responses get `Vary: Origin`. */
  addsVary: boolean;
}

export interface StickyCookie {
  /** Empty for the default name. */
  name: string;
  /** What follows the value in Set-Cookie, such as `Path=/; Secure`. */
  attributes: string;
}

export interface Redirect {
  /** Regular expression (RE2) for the request's URL. If empty, the rest of the path and the query are appended to `location`. */
  pattern: string;
  /** URL or path. With a pattern it replaces each match, and can contain groups as `$1`, `${1}` or `${name}`. */
  location: string;
  isPermanent: boolean;
}

/** Returns a rule that forwards all requests for a domain. */
export function openRule(domain: string): PathRule {
  const lists = { allow: [], users: [], redirects: [], stripPrefixes: [] };
  return { domain, path: "/", match: "segments", isRefused: false, removesAuthorization: false, ...lists };
}

/** Reports whether a rule keeps any client from its service. */
export function isProtected(
  { allow, users, isRefused }: Pick<PathRule, "allow" | "users" | "isRefused">,
): boolean {
  return isRefused || allow.length + users.length > 0;
}

/** Reports whether a rule applies to a path in its normal form. */
export function appliesTo(rule: PathRule, path: string): boolean {
  return matchesPath(rule, path) && !rule.excluded?.some((each) => matchesPath(each, path));
}

/** Reports whether a path in its normal form is among some paths. */
export function matchesPath({ path: own, match }: Paths, path: string): boolean {
  if (path === own) return true;
  if (match === "exact" || !path.startsWith(own)) return false;
  return match === "prefix" || own.endsWith("/") || path[own.length] === "/";
}

/** Returns the path that a rule forwards, and the prefix that it has removed, if any. */
export function stripPrefix({ stripPrefixes }: PathRule, path: string): { rest: string; prefix?: string } {
  const prefix = stripPrefixes.find((each) => path.startsWith(each));
  return prefix === undefined
    ? { rest: path }
    : { rest: path.slice(prefix.length).replace(/^\/?/, "/"), prefix };
}

/** Orders the rules of a host name by precedence: longer paths first, and an exact one before a prefix. */
export function compareRules(...[a, b]: Paths[]): number {
  return b.path.length - a.path.length || Number(b.match === "exact") - Number(a.match === "exact");
}

/** Returns what a rule claims, such as `example.org/api`. No two rules may claim the same. */
export function claimOf({ domain, path, match }: Pick<PathRule, "domain" | "path" | "match">): string {
  return match === "exact" ? `${domain}${path} (exact)` : `${domain}${path === "/" ? "" : path}`;
}
