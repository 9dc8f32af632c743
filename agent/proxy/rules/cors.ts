import type { RE2JS } from "re2js";
import type { Cors, Header } from "./path_rule.ts";

/**
 * Maximum length of an Origin header that is matched against the CORS patterns. Any valid scheme, host name
 * and port fit within this length.
 */
const MAX_ORIGIN_LENGTH = 300;

const expressions = new WeakMap<Cors, RE2JS[]>();

/**
 * Returns the CORS headers (Fetch standard §3.2) for a response. `origin` is the request's Origin header, or
 * empty.
 */
export async function corsHeaders(
  cors: Cors,
  { origin, isPreflight }: { origin: string; isPreflight: boolean },
): Promise<Header[]> {
  const values: Record<string, string> = {
    "Access-Control-Allow-Origin": await allowedOrigin(cors, origin),
    "Access-Control-Allow-Credentials": cors.allowsCredentials ? "true" : "",
    ...isPreflight
      ? {
        "Access-Control-Allow-Methods": cors.allowedMethods,
        "Access-Control-Allow-Headers": cors.allowedHeaders,
        "Access-Control-Max-Age": String(cors.maxAgeSeconds),
      }
      : { "Access-Control-Expose-Headers": cors.exposedHeaders, "Vary": cors.addsVary ? "Origin" : "" },
  };
  return Object.entries(values).flatMap(([name, value]) => value === "" ? [] : { name, value });
}

/** Returns the value of Access-Control-Allow-Origin; empty if the origin is not allowed. */
async function allowedOrigin(cors: Cors, origin: string): Promise<string> {
  const listed = cors.origins.find((each) => each === "*" || each === origin);
  if (listed !== undefined) return listed;
  if (cors.originPatterns.length === 0 || origin.length > MAX_ORIGIN_LENGTH) return "";
  if (!expressions.has(cors)) {
    // Imported on demand, because most workers never need regular expressions.
    const { compileRegExp } = await import("../../../gossip/regexp.ts");
    expressions.set(cors, cors.originPatterns.map(compileRegExp));
  }
  return expressions.get(cors)!.some((each) => each.matcher(origin).find()) ? origin : "";
}
