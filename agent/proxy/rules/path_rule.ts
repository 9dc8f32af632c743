/**
 * What the proxy does with the requests for one path of a host name. The steps are applied in the order of
 * the fields.
 */
export interface PathRule {
  /**
   * Host name or wildcard that the rule applies to. Empty for the service's host names below the base domain.
   */
  domain: string;
  /** The normalized path. If `match` is `segments`, only the root path ends with a slash. */
  path: string;
  /** `segments` matches `/api` and `/api/x`; `prefix` also matches `/api-docs`, as in Traefik; `exact` only `/api`. */
  match: "segments" | "prefix" | "exact";
  /** Paths below `path` that this rule does not apply to. */
  excluded?: readonly Paths[];
  /** Allow list of client networks, in CIDR notation. An empty list admits all clients. */
  allow: readonly string[];
  /**
   * CORS settings. If present, the proxy responds to preflight requests itself. These requests need no
   * password, because browsers send none with them.
   */
  cors?: Cors;
  /** Lines of an htpasswd file, `NAME:HASH`; empty if no password is needed. */
  users: readonly string[];
  /** Redirects to try in order. The first redirect that applies becomes the response. */
  redirects: readonly Redirect[];
  /** Whether all requests for the path are rejected instead of being forwarded to the service. */
  isRefused: boolean;
  /** Prefixes to strip from the path before forwarding. Only the first matching prefix is stripped. */
  stripPrefixes: readonly string[];
  /** Whether the Authorization header is removed before the request is forwarded. */
  removesAuthorization: boolean;
  /**
   * Headers to set on the request. Each replaces all fields with the same name, and an empty value only
   * removes the fields.
   */
  requestHeaders?: readonly Header[];
  /** Headers to set on the service's responses and on redirects. */
  responseHeaders?: readonly HeaderRule[];
  /**
   * Replaces the default cookie of a sticky service. The first such setting among the service's rules applies
   * to all paths.
   */
  stickyCookie?: StickyCookie;
}

/** A path pattern: a single path, or a path and everything that begins with it. */
export type Paths = Pick<PathRule, "path" | "match">;

/** An HTTP header field. The value has one character per byte. */
export interface Header {
  name: string;
  value: string;
}

/** Replaces all header fields with the given name. An empty value only removes the fields. */
export interface HeaderRule extends Header {
  /** Whether the header is set only if the client uses HTTPS. */
  needsHttps: boolean;
}

/**
 * Settings for cross-origin resource sharing. Methods and headers are comma-separated lists, which may be
 * empty.
 */
export interface Cors {
  /** Origins such as `https://example.org`, or `*` for all. */
  origins: readonly string[];
  /** Regular expressions (RE2) for origins that are allowed in addition to those in `origins`. */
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
  /** Name of the sticky-session cookie. If empty, the default name is used. */
  name: string;
  /** The cookie attributes that follow the value in Set-Cookie, such as `Path=/; Secure`. */
  attributes: string;
}

export interface Redirect {
  /** Regular expression (RE2) for the request's URL. If empty, the rest of the path and the query are appended to `location`. */
  pattern: string;
  /**
   * URL or path to redirect to. If there is a pattern, this replaces each match, and can refer to groups as
   * `$1`, `${1}` or `${name}`.
   */
  location: string;
  isPermanent: boolean;
}

/** Returns a rule that forwards all requests for a domain. */
export function openRule(domain: string): PathRule {
  const lists = { allow: [], users: [], redirects: [], stripPrefixes: [] };
  return { domain, path: "/", match: "segments", isRefused: false, removesAuthorization: false, ...lists };
}

/**
 * Reports whether a rule restricts access to the service, by an allow list, a password or a blanket refusal.
 */
export function isProtected(
  { allow, users, isRefused }: Pick<PathRule, "allow" | "users" | "isRefused">,
): boolean {
  return isRefused || allow.length + users.length > 0;
}

/** Reports whether a rule applies to a normalized path. */
export function appliesTo(rule: PathRule, path: string): boolean {
  return matchesPath(rule, path) && !rule.excluded?.some((each) => matchesPath(each, path));
}

/** Reports whether a normalized path matches a path pattern. */
export function matchesPath({ path: own, match }: Paths, path: string): boolean {
  if (path === own) return true;
  if (match === "exact" || !path.startsWith(own)) return false;
  return match === "prefix" || own.endsWith("/") || path[own.length] === "/";
}

/**
 * Returns the path that a rule forwards to the service, and the prefix that the rule has stripped, if any.
 */
export function stripPrefix({ stripPrefixes }: PathRule, path: string): { rest: string; prefix?: string } {
  const prefix = stripPrefixes.find((each) => path.startsWith(each));
  return prefix === undefined
    ? { rest: path }
    : { rest: path.slice(prefix.length).replace(/^\/?/, "/"), prefix };
}

/**
 * Orders the rules of a host name by precedence: longer paths first, and an exact match before a prefix
 * match.
 */
export function compareRules(...[a, b]: Paths[]): number {
  return b.path.length - a.path.length || Number(b.match === "exact") - Number(a.match === "exact");
}

/**
 * Returns the domain and path that a routing rule matches, such as `example.org/api`. No two rules may match
 * the same domain and path.
 */
export function claimOf({ domain, path, match }: Pick<PathRule, "domain" | "path" | "match">): string {
  return match === "exact" ? `${domain}${path} (exact)` : `${domain}${path === "/" ? "" : path}`;
}
