import { Buffer } from "node:buffer";
import { promisify } from "node:util";
import { gzip } from "node:zlib";
import { type Context, Hono } from "hono";
import { moduleUrl } from "../../../runtime/deno/modules.ts";
import { sha256Hex } from "../../../runtime/lib/digests.ts";
import type { AccessRule } from "../../rpc/access.ts";
import type { Principal } from "../../rpc/principal.ts";
import { type AuthHeaders, authHeaders, bearerOf, type GuardPolicy } from "../guard.ts";
import type { BrowserSessions, LoginCodes } from "./logins.ts";

/** Files of the dashboard by URL path. */
const FILES: Readonly<Record<string, { file: string; type: string }>> = {
  "/": { file: "dashboard.html", type: "text/html; charset=utf-8" },
  "/dashboard.css": { file: "dashboard.css", type: "text/css; charset=utf-8" },
  "/dashboard.js": { file: "dashboard.js", type: "text/javascript; charset=utf-8" },
  "/dashboard.emulator.js": { file: "dashboard.emulator.js", type: "text/javascript; charset=utf-8" },
  "/dashboard.svg": { file: "dashboard.svg", type: "image/svg+xml" },
};

/** Source entry point of each script bundle of the dashboard. */
const BUNDLES: Readonly<Record<string, string>> = {
  "dashboard.js": "mod.tsx",
  "dashboard.emulator.js": "emulator.ts",
};

/** Paths that {@linkcode Pages} serves. */
export const PAGE_PATHS: readonly string[] = Object.keys(FILES);

/** Access rules of the paths of {@linkcode dashboardRoutes}. */
export const DASHBOARD_ACCESS: Readonly<Record<string, AccessRule>> = {
  ...Object.fromEntries(PAGE_PATHS.map((path) => [path, { role: "none" }])),
  "/login": { role: "read", scope: "any", recorded: { fields: [] } },
  "/logout": { role: "none" },
};

/** The browser sessions, and the one-time codes with which a browser can log in. */
export interface Logins {
  sessions: BrowserSessions;
  codes: LoginCodes;
}

/** Hono variables of a request: the authorized client, and the API token of a login request. */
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
    // Close the browser's previous session now. The browser is about to overwrite that session's key, without
    // which it could no longer be closed.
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
export function dashboardHeaders(c: Context, logins: Logins | undefined): AuthHeaders {
  const { path } = c.req;
  const auth = authHeaders(hostOf(c), (name) => c.req.header(name));
  if (path === "/login") return logins?.codes.redeem(auth) ?? auth;
  // Sec-Fetch-Site is ignored for the dashboard's pages, so that links from other sites work. This is safe, because the pages
  // contain no data until they call the API.
  return PAGE_PATHS.includes(path) ? { ...auth, fetchSite: undefined } : auth;
}

/** Returns the API token of an authorized login; undefined if no token is required. */
export function loginToken(auth: AuthHeaders, { principalOf }: GuardPolicy): string | undefined {
  return principalOf && bearerOf(auth);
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

/** A static file of the dashboard. */
export interface Page {
  headers: Record<string, string>;
  /** The file's content, compressed with gzip. */
  body: Uint8Array<ArrayBuffer>;
}

/** Whether the agent runs from its sources, without a bundled dashboard. */
const IS_SOURCE = moduleUrl(import.meta).endsWith(".ts");

const SECURITY_HEADERS = {
  "content-security-policy": [
    "default-src 'none'",
    "script-src 'self'",
    "style-src 'self'",
    "img-src 'self'",
    "connect-src 'self'",
    "base-uri 'none'",
    "form-action 'none'",
    "frame-ancestors 'none'",
    "require-trusted-types-for 'script'",
    "trusted-types 'none'",
  ].join("; "),
  "cross-origin-opener-policy": "same-origin",
  "cross-origin-resource-policy": "same-origin",
  "referrer-policy": "no-referrer",
  "x-content-type-options": "nosniff",
};

/** Static files of the dashboard. Each is read and compressed at its first request, then cached. */
export class Pages {
  readonly #pages = new Map<string, Promise<Page>>();

  /**
   * `isCached` says whether loaded files are kept in memory. It defaults to false when the agent runs from
   * its sources, so that edits appear when the browser reloads.
   */
  constructor(private readonly load = loadPage, private readonly isCached = !IS_SOURCE) {}

  /** Returns the file for one of {@linkcode PAGE_PATHS}. */
  get(path: string): Promise<Page> {
    const known = this.#pages.get(path);
    if (known !== undefined) return known;
    const page = this.load(path);
    if (this.isCached) {
      this.#pages.set(path, page);
      page.catch(() => this.#pages.delete(path)); // Do not cache a failure, so that the next request tries again.
    }
    return page;
  }
}

async function loadPage(path: string): Promise<Page> {
  const { file, type } = FILES[path];
  const content = IS_SOURCE
    ? await readSource(file)
    : await Deno.readFile(new URL(file, moduleUrl(import.meta)));
  const body = new Uint8Array(await promisify(gzip)(content, { level: 9 }));
  return {
    headers: {
      ...SECURITY_HEADERS,
      "content-type": type,
      "content-encoding": "gzip",
      "cache-control": "no-cache",
      etag: `"${sha256Hex(body).slice(0, 32)}"`,
    },
    body,
  };
}

/**
 * Reads a dashboard file from the source tree, for an agent that runs from its sources. Bundles the scripts in the same way as
 * tools/build.sh.
 */
async function readSource(file: string): Promise<Uint8Array> {
  const directory = new URL("../dashboard/", import.meta.url);
  if (!(file in BUNDLES)) return await Deno.readFile(new URL(file, directory));
  const { success, stdout, stderr } = await new Deno.Command(Deno.execPath(), {
    args: ["bundle", "--quiet", "--platform", "browser", BUNDLES[file]],
    cwd: directory, // run in the dashboard's directory, because Deno looks for its configuration file in the working directory
  }).output();
  if (!success) throw new Error(`Cannot bundle the dashboard: ${Buffer.from(stderr)}`);
  return stdout;
}
