/** Compares what two routes tell browsers in their response headers. The results name no value, because values may be secret. */

import type { Cors, HeaderRule, PathRule } from "../../proxy/rules/path_rule.ts";

const HSTS = "strict-transport-security";

/** The response headers that restrict what browsers, caches and crawlers do with a response. */
const PROTECTIVE: ReadonlySet<string> = new Set([
  "cache-control",
  "content-disposition",
  "content-security-policy",
  "cross-origin-embedder-policy",
  "cross-origin-opener-policy",
  "cross-origin-resource-policy",
  "feature-policy",
  "permissions-policy",
  "referrer-policy",
  HSTS,
  "x-content-type-options",
  "x-frame-options",
  "x-permitted-cross-domain-policies",
  "x-robots-tag",
  "x-xss-protection",
]);

/** Returns what the responses lose if the route `next` replaces `old`. Each text completes "the route would …". */
export function weakerResponses(old: PathRule, next: PathRule): string[] {
  const losses = [true, false].flatMap((isHttps) => {
    const before = headersOf(old, { isHttps });
    const after = headersOf(next, { isHttps });
    return [...new Set([...before.keys(), ...after.keys()])]
      // Browsers ignore HSTS over HTTP.
      .filter((name) => isHttps || name !== HSTS)
      .flatMap((name) => headerLoss(name, { before: before.get(name), after: after.get(name) }) ?? []);
  });
  return [...new Set(losses), ...widerCors(old.cors, next.cors).map((what) => `allow ${what} by CORS`)];
}

/** Returns the values that a route sets, by lower-case name. An empty value removes the service's header. */
function headersOf(
  { responseHeaders = [] }: PathRule,
  { isHttps }: { isHttps: boolean },
): Map<string, string> {
  const applying: HeaderRule[] = responseHeaders.filter(({ needsHttps }) => isHttps || !needsHttps);
  return new Map(applying.map(({ name, value }) => [name.toLowerCase(), value]));
}

function headerLoss(
  name: string,
  { before, after }: { before?: string; after?: string },
): string | undefined {
  if (before === after) return undefined;
  if (!PROTECTIVE.has(name)) {
    if (before === "" && after === undefined) return `stop hiding the response header ${name}`;
    const grants = /^access-control-(allow|expose)-/.test(name) && Boolean(after);
    return grants ? `change CORS with the response header ${name}` : undefined;
  }
  if (after === "" || (after === undefined && before !== "")) return `lose the response header ${name}`;
  return before && after && !isAsStrict(name, { before, after })
    ? `change the response header ${name}`
    : undefined;
}

/** Whether a new value is known to protect at least as much. Policies such as CSP have no simple order. */
function isAsStrict(name: string, { before, after }: { before: string; after: string }): boolean {
  if (name === "x-frame-options") return after.toLowerCase() === "deny";
  if (name !== HSTS) return false;
  const ageOf = (value: string) => Number(/max-age="?(\d+)/i.exec(value)?.[1] ?? 0);
  return ageOf(after) >= ageOf(before) &&
    [/includeSubDomains/i, /preload/i].every((directive) => directive.test(after) || !directive.test(before));
}

/** Returns what `next` allows other sites, and `old` does not. */
function widerCors(old: Cors | undefined, next: Cors | undefined): string[] {
  if (next === undefined || next.origins.length + next.originPatterns.length === 0) return [];
  if (old === undefined) return ["more origins"];
  // Browsers do not accept "*" for a request with credentials (Fetch standard §3.2.5).
  const adds = (before: readonly string[], after: readonly string[]) =>
    !(before.includes("*") && !next.allowsCredentials) && after.some((each) => !before.includes(each));
  const originsOf = (
    { origins, originPatterns }: Cors,
  ) => [...origins, ...originPatterns.map((each) => `/${each}/`)];
  const itemsOf = (list: string) => list.toLowerCase().split(/[\s,]+/).filter(Boolean);
  const wider = {
    "more origins": adds(originsOf(old), originsOf(next)),
    "credentials": next.allowsCredentials && !old.allowsCredentials,
    "more methods": adds(itemsOf(old.allowedMethods), itemsOf(next.allowedMethods)),
    "more request headers": adds(itemsOf(old.allowedHeaders), itemsOf(next.allowedHeaders)),
    "more response headers": adds(itemsOf(old.exposedHeaders), itemsOf(next.exposedHeaders)),
  };
  return Object.entries(wider).flatMap(([what, isWider]) => isWider ? what : []);
}
