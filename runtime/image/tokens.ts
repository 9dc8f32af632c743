import { RuntimeError } from "../lib/errors.ts";
import { boundedText } from "./body.ts";
import { basicAuthorization, type Challenge, type Credentials } from "./auth.ts";

const MAX_TOKEN_RESPONSE_BYTES = 1 << 20;
/** Default lifetime of a token, milliseconds (distribution spec, token authentication). */
const DEFAULT_LIFETIME_MS = 60_000;
/** Safety margin, in milliseconds. A token is replaced this long before it expires, so that it does not expire in flight. */
const EXPIRY_MARGIN_MS = 10_000;

/** Value of an `Authorization` header, and its expiry. */
export interface Authorization {
  value: string;
  expiresAtMs: number;
  /** What the value was obtained with: a password that it contains, credentials that a token server accepted, or none. */
  kind: "password" | "token" | "anonymous";
}

/** Sends an HTTP request to the token server for {@linkcode answerChallenge}. */
export type TokenFetch = (url: URL, init: RequestInit) => Promise<Response>;

/**
 * Returns the `Authorization` header that answers a registry's challenge. For the scheme `basic`, the header contains the
 * credentials. For `bearer`, it contains a pull token from the token server. If the credentials are an identity token, the pull
 * token is requested with an OAuth2 refresh. Throws `unauthenticated` if the challenge requires other credentials, or if the token
 * server rejects them.
 */
export async function answerChallenge(
  challenge: Challenge,
  context: {
    registry: string;
    /** Repository to pull from; empty to authenticate for the registry as a whole. */
    repository: string;
    credentials: Credentials | undefined;
    nowMs: number;
    fetch: TokenFetch;
    signal?: AbortSignal;
  },
): Promise<Authorization> {
  const { registry, credentials, nowMs } = context;
  if (challenge.scheme === "basic") {
    if (credentials?.kind !== "basic") {
      throw new RuntimeError(
        "unauthenticated",
        `Cannot use registry "${registry}": it wants a user name and password`,
      );
    }
    const value = basicAuthorization(credentials.username, credentials.password);
    return { value, expiresAtMs: Infinity, kind: "password" };
  }
  const { realm, service } = challenge.parameters;
  // A login needs no scope. The one in its challenge can be an example for a repository that does not exist.
  const scope = context.repository === ""
    ? ""
    : challenge.parameters.scope || `repository:${context.repository}:pull`;
  const url = parseRealm(realm, registry);
  const response = credentials?.kind === "identity-token"
    ? await context.fetch(url, {
      method: "POST",
      headers: { "content-type": "application/x-www-form-urlencoded" },
      body: new URLSearchParams({
        grant_type: "refresh_token",
        refresh_token: credentials.token,
        client_id: "hypercore",
        ...(scope ? { scope } : {}),
        ...(service ? { service } : {}),
      }).toString(),
    })
    : await context.fetch(withQuery(url, { service, scope }), {
      headers: credentials === undefined
        ? {}
        : { authorization: basicAuthorization(credentials.username, credentials.password) },
    });
  const kind = credentials === undefined ? "anonymous" : "token";
  return await readToken(response, { registry, nowMs, realmHost: url.host, kind });
}

async function readToken(
  response: Response,
  context: { registry: string; realmHost: string; nowMs: number; kind: "token" | "anonymous" },
): Promise<Authorization> {
  const refuse = (reason: string, code: "unauthenticated" | "unavailable"): never => {
    throw new RuntimeError(
      code,
      `Cannot get a token for registry "${context.registry}" from "${context.realmHost}": ${reason}`,
    );
  };
  const text = await boundedText(response, MAX_TOKEN_RESPONSE_BYTES);
  if (response.status === 401 || response.status === 403) {
    const reason = context.kind === "anonymous"
      ? "the repository does not exist, or needs a login"
      : "the credentials were refused";
    return refuse(`${reason} (status ${response.status})`, "unauthenticated");
  }
  if (response.status !== 200) return refuse(`status ${response.status}`, "unavailable");
  let body: Record<string, unknown> | null;
  try {
    body = JSON.parse(text) as Record<string, unknown> | null;
  } catch {
    // The body may contain a token, so it is not quoted.
    return refuse("the answer is not JSON", "unavailable");
  }
  const token = body?.token || body?.access_token;
  if (typeof token !== "string" || !/^[\x21-\x7e]+$/.test(token)) {
    return refuse("the answer holds no token", "unavailable");
  }
  // Many servers omit `expires_in` or send zero. The time of issue is ignored, because clocks differ.
  const lifetimeMs = Number(body?.expires_in) * 1000;
  return {
    kind: context.kind,
    value: `Bearer ${token}`,
    expiresAtMs: context.nowMs +
      Math.max(0, (lifetimeMs > 0 ? lifetimeMs : DEFAULT_LIFETIME_MS) - EXPIRY_MARGIN_MS),
  };
}

function parseRealm(realm: string | undefined, registry: string): URL {
  try {
    return new URL(realm ?? "");
  } catch (cause) {
    throw new RuntimeError("unavailable", `Cannot use registry "${registry}": its token realm is not a URL`, {
      cause,
    });
  }
}

function withQuery(url: URL, query: Record<string, string | undefined>): URL {
  const result = new URL(url);
  for (const [name, value] of Object.entries(query)) {
    if (value) result.searchParams.set(name, value);
  }
  return result;
}
