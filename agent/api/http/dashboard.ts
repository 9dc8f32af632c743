import { type Context, Hono } from "hono";
import { bearerOf, type GuardPolicy, type RequestFacts, requestOrigin } from "../guard.ts";
import type { Principal } from "../principal.ts";
import type { BrowserSessions } from "./logins.ts";
import type { LoginCodes } from "./login_codes.ts";
import { PAGE_PATHS, Pages } from "./pages.ts";

/** Browser sessions, and the one-time codes that open them. */
export interface Logins {
  sessions: BrowserSessions;
  codes: LoginCodes;
}

/** The authorized client of a request, and the token with which it logs in. */
interface Env {
  Variables: { client?: Principal; token?: string };
}

/** Returns the HTTP routes for the dashboard's static files, login and logout. Requests must already be authorized. */
export function dashboardRoutes(logins: Logins | undefined): Hono<Env> {
  const pages = new Pages();
  const app = new Hono<Env>();
  for (const path of PAGE_PATHS) {
    app.get(path, async (c) => {
      const { headers, body } = await pages.get(path);
      if (c.req.header("if-none-match") === headers.etag) return c.body(null, 304, { etag: headers.etag });
      return c.body(body, 200, headers);
    });
  }
  app.post("/login", async (c) => {
    const { token, client } = c.var;
    if (token === undefined || client === undefined || logins === undefined) return c.json({ key: "" });
    // The browser forgets its previous session, and could not close it later.
    await logins.sessions.close(sessionKeyOf(c), originOf(c));
    const { key, cookie } = await logins.sessions.open(token, { ...originOf(c), client: client.name });
    return c.json({ key }, 200, { "set-cookie": cookie });
  });
  app.post("/logout", async (c) => {
    if (logins === undefined) return c.body(null, 204);
    return c.body(null, 204, { "set-cookie": await logins.sessions.close(sessionKeyOf(c), originOf(c)) });
  });
  return app;
}

/**
 * Returns the request headers for `authorize`. For a login, replaces a one-time code in the `Authorization` header with the API
 * token for which the code was created.
 */
export function dashboardFacts(c: Context, logins: Logins | undefined): RequestFacts {
  const { path } = c.req;
  const facts = requestOrigin(hostOf(c), (name) => c.req.header(name));
  if (path === "/login") return logins?.codes.redeem(facts) ?? facts;
  // Sec-Fetch-Site is ignored for the dashboard's pages, so that links from other sites work. This is safe, because the pages
  // contain no data until they call the API.
  return PAGE_PATHS.includes(path) ? { ...facts, fetchSite: undefined } : facts;
}

/** Returns the API token of an authorized login; undefined if no token is required. */
export function loginToken(facts: RequestFacts, { principalOf }: GuardPolicy): string | undefined {
  return principalOf && bearerOf(facts);
}

function sessionKeyOf(c: Context): string {
  return c.req.header("hypercore-session") ?? "";
}

function hostOf(c: Context): string {
  return c.req.header("host") ?? new URL(c.req.url).host;
}

function originOf(c: Context) {
  return { host: hostOf(c), isSecure: c.req.url.startsWith("https:") };
}
