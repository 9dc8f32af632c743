/**
 * The part of E2B's API that its SDKs need for commands, files and terminals. lifecycle.ts has the REST calls, whose
 * key is an API token. envd/ has the calls into one sandbox, which carry an access token (access_tokens.ts) or a
 * signature (signed_urls.ts). lacks.ts names the rest.
 */

import type { IncomingMessage } from "node:http";
import { Hono, type MiddlewareHandler } from "hono";
import type { Log } from "../../../runtime/lib/log.ts";
import { excerpt } from "../../../runtime/lib/text.ts";
import type { Audit } from "../../rpc/audit_entry.ts";
import { ANYONE } from "../../rpc/principal.ts";
import type { SandboxCall } from "../../sandboxes/calls/mod.ts";
import { authHeaders, type GuardPolicy } from "../guard.ts";
import { type Admission, admit } from "../http/admission.ts";
import { HttpError } from "../http/http_error.ts";
import { HTTP_ACCESS } from "../http/mod.ts";
import type { AppContext, Env } from "../http/route.ts";
import { errorFor, SANDBOX_CALL, SANDBOX_STEP } from "../http/v1.ts";
import { serveEnvd, unlessGone } from "./envd/mod.ts";
import { fromE2bId } from "./ids.ts";
import { lackOfCall } from "./lacks.ts";
import { LIFECYCLE, type LifecycleOptions } from "./lifecycle.ts";
import { type Entry, SignedUrls } from "./signed_urls.ts";

export { AccessTokens } from "./access_tokens.ts";

const ID_HEADER = "e2b-sandbox-id";
const ENVD_HOST = /^49983-([^.]+)\./;
const NEW_KEY = '"hypercore token create NAME --role operate --scope PATTERN" makes one';
const WRONG_KEY =
  `Cannot accept the API key: E2B_API_KEY must be a token of this Hypercore cluster; ${NEW_KEY}`;
const WRONG_ACCESS = "Cannot accept the access token: connect to the sandbox again with a valid E2B_API_KEY";

export interface E2bOptions extends LifecycleOptions {
  guard: GuardPolicy;
  audit: Audit;
  log: Log;
  /** Whether the internet can reach the app through the proxy. It then accepts only tokens with a scope. */
  isPublic: boolean;
  /** Called with the HTTP status of each response. */
  count(status: number): void;
}

/** Reports whether a request to the HTTP port comes from an SDK of E2B, or is for a URL that one has signed. */
export function isE2bRequest(
  { url = "", headers }: Pick<IncomingMessage, "headers"> & { url?: string },
): boolean {
  if (headers.authorization === undefined && /^\/files\?(.*&)?signature=/.test(url)) return true;
  const isOurs = Object.hasOwn(HTTP_ACCESS, url.split("?", 1)[0]) || url.startsWith("/hypercore.");
  return ID_HEADER in headers || ("x-api-key" in headers && !isOurs && !url.startsWith("/v1/"));
}

/** Returns the Hono app that has only E2B's calls. */
export function e2bApp(options: E2bOptions): Hono<Env> {
  const { sandboxes, access, domain, guard, audit, isPublic } = options;
  const app = new Hono<Env>();
  app.use(async (c, next) => {
    c.header("cache-control", "no-store");
    await next();
    options.count(c.res.status);
  });
  app.use(envdCalls(options));
  for (const [line, handle] of Object.entries(LIFECYCLE)) {
    const [method, path] = line.split(" ");
    const check: MiddlewareHandler<Env> = (c, next) => {
      const admission = { guard, audit, rule: SANDBOX_CALL, call: `e2b ${line}`, wrongToken: WRONG_KEY };
      return admitToken(c, { ...admission, isPublic, token: c.req.header("x-api-key") }, next);
    };
    for (const each of [path, `/v2${path}`]) {
      app.on(method, each, check, (c) => handle(c, { sandboxes, access, domain, ...callOf(c) }));
    }
  }
  app.notFound((c) => {
    const message = `Cannot handle ${c.req.method} ${excerpt(c.req.path, 128)}: ${lackOfCall(c.req.path)}`;
    // An SDK would take 404 for a missing sandbox.
    return c.json({ code: 501, message }, 501);
  });
  app.onError((error, c) => failure(c, { error, log: options.log }));
  return app;
}

/** Returns the handler of the requests that name a sandbox by a header, by their host or by a signature. */
function envdCalls(options: E2bOptions): MiddlewareHandler<Env> {
  const { sandboxes, access, guard, audit, log, isPublic } = options;
  const signedUrls = new SignedUrls({ sandboxes, access });
  const entryOf = (c: AppContext, named: string | undefined): Entry | Promise<Entry> => {
    const id = named === undefined ? undefined : fromE2bId(named);
    const accessToken = c.req.header("x-access-token");
    if (id !== undefined && accessToken !== undefined) return { id, accessToken };
    if (c.req.path === "/files" && c.req.query("signature")) return signedUrls.check(c, id);
    throw new HttpError(401, "Cannot enter the sandbox without its access token: send X-Access-Token");
  };
  return async (c, next) => {
    const named = ENVD_HOST.exec(c.req.header("host") ?? "")?.[1] ?? c.req.header(ID_HEADER);
    if (named === undefined && (isPublic || c.req.path !== "/files")) return await next();
    const { id, accessToken: token } = await Promise.try(entryOf, c, named).catch(unlessGone);
    const principalOf = guard.principalOf && ((given: string) => access.principalOf(given, id));
    const admission = { guard: { ...guard, principalOf }, audit, rule: SANDBOX_STEP, call: "e2b envd" };
    await admitToken(c, { ...admission, isPublic, token, wrongToken: WRONG_ACCESS }, async () => {
      c.res = await Promise.try(async () => {
        const sandbox = await sandboxes.open(id, callOf(c)).catch(unlessGone);
        c.set("object", sandbox.pool);
        await sandbox.enter().catch(unlessGone);
        return await serveEnvd(c, { steps: sandbox.steps, log });
      }).catch((error) => failure(c, { error, log }));
    });
  };
}

/** Admits a request by a token from one of E2B's headers. */
function admitToken(
  c: AppContext,
  { token, isPublic, ...admission }: Omit<Admission, "auth"> & { token?: string; isPublic: boolean },
  serve: () => Promise<void>,
): Promise<void> {
  const needsToken = admission.guard.principalOf !== undefined;
  if (needsToken && !token) {
    throw new HttpError(401, "Cannot handle the request without a token: set E2B_API_KEY");
  }
  // No cookie counts here, so a page of another site, such as one with a signed link, gains nothing.
  const given = authHeaders(c.req.header("host"), (name) => needsToken ? undefined : c.req.header(name));
  const auth = { ...given, authorization: `Bearer ${token}` };
  const guard = { ...admission.guard, ...isPublic && { hosts: { has: () => true } } };
  return admit(c, { ...admission, auth, guard }, () => {
    if (!isPublic || c.var.client?.scope !== undefined) return serve();
    throw new HttpError(403, `Cannot accept the token on a public host: it needs a scope; ${NEW_KEY}`);
  });
}

function callOf(c: AppContext): SandboxCall {
  return { client: c.var.client ?? ANYONE, signal: c.var.signal };
}

function failure(c: AppContext, { error, log }: { error: unknown; log: Log }): Response {
  const known = errorFor(c, error);
  if (known instanceof HttpError) return c.json({ code: known.status, message: known.message }, known.status);
  log.error("a request failed unexpectedly", { error: error instanceof Error ? error.stack : String(error) });
  return c.json(
    { code: 500, message: "Cannot handle the request: internal error, see the agent's log" },
    500,
  );
}
