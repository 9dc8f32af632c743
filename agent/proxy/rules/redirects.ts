import type { RE2JS } from "re2js";
import { HttpError } from "../http_error.ts";
import type { PathRule, Redirect } from "./path_rule.ts";

/**
 * The parts of a request that redirects depend on. `path` is normalized, and `query` is empty or begins with
 * `?`.
 */
interface Requested {
  method: string;
  scheme: string;
  host: string;
  path: string;
  query: string;
}

/**
 * Maximum product of a URL's length and the number of instructions in a redirect pattern. This bounds the
 * time for which a request occupies the worker. A URL that exceeds the limit gets 414, which happens only
 * with patterns that have large repetitions.
 */
const MAX_MATCH_STEPS = 8_000_000;
/**
 * Maximum number of pattern matches that are replaced in a URL. The limit is needed because each search can
 * scan the whole URL.
 */
const MAX_REPLACEMENTS = 4;

const expressions = new WeakMap<Redirect, RE2JS>();

/**
 * Returns the response for the first redirect of a rule that applies, or undefined if none applies. Throws
 * {@linkcode HttpError} 414 if the URL is too long.
 */
export async function redirectOf(rule: PathRule, request: Requested): Promise<HttpError | undefined> {
  for (const redirect of rule.redirects) {
    const location = redirect.pattern === ""
      ? appended(
        redirect.location,
        request.path.slice(rule.path === "/" ? 0 : rule.path.length),
        request.query,
      )
      : await replaced(redirect, request);
    if (location === undefined) continue;
    // Uses 307 and 308 for methods other than GET, because clients may change the method to GET after 301 and
    // 302 (RFC 9110 §15.4).
    const [permanent, temporary] = request.method === "GET" ? [301, 302] as const : [308, 307] as const;
    return new HttpError(redirect.isPermanent ? permanent : temporary, `this is served at ${location}`, {
      location,
    });
  }
}

function appended(location: string, rest: string, query: string): string {
  if (rest === "" || rest === "/") return location + query;
  return location.replace(/\/$/, "") + rest.replace(/^\/?/, "/") + query;
}

/** Replaces each match in the request's URL, as Go's `Regexp.ReplaceAllString` does. Returns undefined if that changes nothing. */
async function replaced(
  redirect: Redirect,
  { scheme, host, path, query }: Requested,
): Promise<string | undefined> {
  const url = `${scheme}://${host.toLowerCase().replace(/\.?(:(80|443)?)?$/, "")}${path}${query}`;
  if (!expressions.has(redirect)) {
    // Imported on demand, because most workers never need regular expressions.
    const { compileRegExp } = await import("../../../gossip/regexp.ts");
    expressions.set(redirect, compileRegExp(redirect.pattern));
  }
  const expression = expressions.get(redirect)!;
  const matcher = expression.matcher(url);
  const maxBytes = Math.floor(MAX_MATCH_STEPS / expression.programSize());
  if (url.length > maxBytes) throw new HttpError(414, `the URL is longer than ${maxBytes} bytes`);
  const group = (name: string) => {
    const index = /^\d+$/.test(name) ? Number(name) : expression.namedGroups()[name];
    return index <= expression.groupCount() ? matcher.group(index) ?? "" : "";
  };
  let location = "";
  let end = -1;
  for (let count = 0; count < MAX_REPLACEMENTS && matcher.find(); count++) {
    if (matcher.end() === end) continue; // Skip an empty match directly after another match, as Go does.
    location += url.slice(Math.max(0, end), matcher.start()) +
      redirect.location.replace(/\$(?:\$|(\w+)|\{(\w+)\})/g, (_, a, b) => a ?? b ? group(a ?? b) : "$");
    end = matcher.end();
  }
  location += url.slice(Math.max(0, end));
  return location === url ? undefined : location;
}
