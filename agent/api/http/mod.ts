import { fromJson, toJson } from "@bufbuild/protobuf";
import { type Context, Hono } from "hono";
import {
  NodeSchema,
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  VmSpawnResponseSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { ClusterView } from "../../cluster/cluster_view.ts";
import type { ClusterCalls } from "../cluster_calls.ts";
import { parseStrictJson } from "../../../runtime/lib/json.ts";
import { ACCESS } from "../access_table.ts";
import type { Audit } from "../audit/audit_log.ts";
import { recordRefusal } from "../audit/record_refusal.ts";
import { ACCESS_LOST, authorize, type GuardPolicy, holdCall, isLoopbackName } from "../guard.ts";
import type { Principal } from "../principal.ts";
import { Scope } from "../scope.ts";
import { limitRequest } from "../scope_fields.ts";
import { dashboardFacts, dashboardRoutes, type Logins, loginToken } from "./dashboard.ts";
import { listView } from "./json_view.ts";
import { openApiDocument } from "./openapi.ts";

/** Maximum size of a request body, bytes. */
export const MAX_BODY_BYTES = 1 << 20;

/** Options for {@linkcode httpApp}. */
export interface HttpAppOptions {
  api: Pick<ClusterCalls, "spawn" | "stop" | "list" | "logs">;
  view: Pick<ClusterView, "find">;
  guard: GuardPolicy;
  /** Browser sessions and login codes; absent if no token is required. */
  logins?: Logins;
  audit: Audit;
  log: Log;
  version: string;
  /** Readiness check. Throws an Error with the reason if the node cannot accept workloads. */
  ready: () => Promise<void>;
  /** Called with the HTTP status of each response. */
  count?: (status: number) => void;
  /** Returns the Prometheus metrics. */
  metrics: () => Promise<{ contentType: string; body: string }>;
}

/** Context that the server attaches to each request (Hono bindings). */
export interface Bindings {
  /** IP address of the client. */
  host: string;
  /** Aborts if the client disconnects before the end of the response. */
  signal: AbortSignal;
  /** Called with the name of its token once the client is authorized. Not called for paths that need no token. */
  accepted: (name: string) => void;
}

interface Env {
  Bindings: Bindings;
  Variables: {
    /** The authorized client; absent on paths that need no token. */
    client?: Principal;
    /** Aborts if the client disconnects or loses its access. */
    signal: AbortSignal;
    /** Aborts if the client loses its access; absent if it cannot. */
    ended?: AbortSignal;
    /** Token with which a browser logs in. */
    token?: string;
    /** Id or name of the object of the request, such as a workload, for the audit log. */
    object?: string;
  };
}

type AppContext = Context<Env>;

const METHODS: Readonly<Record<string, readonly string[]>> = {
  "/spawn": ["POST"],
  // GET also stops a workload, as in the Go original. This does not allow CSRF through links and images on other sites: such
  // requests are refused because of their Sec-Fetch-Site header or the missing token.
  "/stop": ["POST", "GET", "DELETE"],
  "/list": ["GET", "POST"],
  "/logs": ["GET", "POST"],
  "/healthz": ["GET"],
  "/readyz": ["GET"],
  "/metrics": ["GET"],
  "/openapi.json": ["GET"],
  "/login": ["POST"],
  "/logout": ["POST"],
};

/**
 * Returns the app for the plain HTTP API of the original Go implementation, extended by health checks, metrics and an OpenAPI
 * document.
 */
export function httpApp(options: HttpAppOptions): Hono<Env> {
  const { api, view, guard, audit, logins } = options;
  const app = new Hono<Env>();
  const scopeOf = (c: AppContext) => new Scope(c.get("client"), view);
  app.use(async (c, next) => {
    await next();
    options.count?.(c.res.status);
  });
  app.use(async (c, next) => {
    const { path } = c.req, { host } = c.env;
    const rule = Object.hasOwn(ACCESS, path) ? ACCESS[path] : undefined;
    const isLocalScrape = path === "/metrics" && isLoopbackName(host);
    const facts = dashboardFacts(c, logins);
    const access = authorize(
      facts,
      guard,
      isLocalScrape ? { role: "none" } : rule ?? { role: "read", scope: "any" },
    );
    const { principal, refusal } = access;
    recordRefusal(audit, access, { host, call: rule && path });
    if (refusal?.kind === "no-token" || refusal?.kind === "wrong-token") {
      return c.json({ error: refusal.reason }, 401, { "www-authenticate": "Bearer" });
    }
    if (refusal !== undefined) return c.json({ error: refusal.reason }, refusal.kind === "limit" ? 429 : 403);
    if (principal !== undefined) c.env.accepted(principal.name);
    c.set("client", principal);
    if (path === "/login") c.set("token", loginToken(facts, guard));
    const allowed = METHODS[path];
    const method = c.req.method === "HEAD" ? "GET" : c.req.method;
    if (allowed !== undefined && !allowed.includes(method)) {
      const error = `Cannot answer ${c.req.method} ${c.req.path}: use ${allowed.join(" or ")}`;
      return c.json({ error }, 405, { allow: allowed.join(", ") });
    }
    using call = holdCall(facts, guard, principal);
    c.set("ended", call?.ended);
    c.set("signal", call === undefined ? c.env.signal : AbortSignal.any([c.env.signal, call.ended]));
    await next();
    if (rule?.recorded === undefined || principal === undefined) return;
    const result = c.res.ok ? "ok" : String(c.res.status);
    audit.record({ who: principal.name, from: host, call: path, object: c.get("object"), result });
  });
  app.post("/spawn", async (c) => {
    const request = await readSpawn(c);
    limitRequest(request, { schema: VmSpawnRequestSchema, scope: scopeOf(c) });
    const response = await api.spawn(request, { signal: c.get("signal"), by: c.get("client")?.name });
    c.set("object", `${request.name} ${response.id}`.trim());
    return answer(c, toJson(VmSpawnResponseSchema, response, { useProtoFieldName: true }));
  });
  app.on(["POST", "GET", "DELETE"], "/stop", async (c) => {
    const id = scopeOf(c).workload(c.req.query("id") ?? "");
    const node = await api.stop(id, { by: c.get("client")?.name });
    c.set("object", id);
    return answer(c, toJson(NodeSchema, node, { useProtoFieldName: true }));
  });
  app.on(["GET", "POST"], "/list", (c) => answer(c, listView(scopeOf(c).list(api.list()))));
  app.on(["GET", "POST"], "/logs", async (c) => {
    const tail = readTail(c.req.query("tail"));
    const id = scopeOf(c).workload(c.req.query("id") ?? "");
    return answer(c, await api.logs(id, { tail, signal: c.get("signal") }));
  });
  app.route("/", dashboardRoutes(logins));
  app.get("/healthz", (c) => c.text("ok\n"));
  app.get("/readyz", async (c) => {
    try {
      await options.ready();
      return c.text("ready\n");
    } catch (error) {
      return c.text(`not ready: ${error instanceof Error ? error.message : error}\n`, 503);
    }
  });
  app.get("/metrics", async (c) => {
    const { contentType, body } = await options.metrics();
    return c.body(body, 200, { "content-type": contentType });
  });
  app.get("/openapi.json", (c) => c.json(openApiDocument({ version: options.version })));
  app.notFound((c) => c.json({ error: `Cannot find ${c.req.path}: see /openapi.json` }, 404));
  app.onError((error, c) => failure(error, c, options.log));
  return app;
}

class HttpError extends Error {
  constructor(readonly status: 400 | 401 | 413 | 415, message: string) {
    super(message);
  }
}

function answer(c: AppContext, response: unknown): Response {
  return c.json({ response } as never);
}

function failure(error: unknown, c: AppContext, log: Log): Response {
  if (error instanceof HttpError) return c.json({ error: error.message }, error.status);
  if (error instanceof RuntimeError) return c.json({ error: error.message }, 400);
  log.error("a request failed unexpectedly", { error: error instanceof Error ? error.stack : String(error) });
  return c.json({ error: "Cannot answer: internal error, see the agent's log" }, 500);
}

async function readSpawn(c: AppContext): Promise<VmSpawnRequest> {
  if (!/^application\/json(;|$)/i.test(c.req.header("content-type") ?? "")) {
    throw new HttpError(415, "Cannot read the request body: send content-type application/json");
  }
  const body = await readBody(c.req.raw);
  if (c.get("ended")?.aborted) throw new HttpError(401, ACCESS_LOST);
  try {
    return fromJson(VmSpawnRequestSchema, parseStrictJson(body) as never, { ignoreUnknownFields: false });
  } catch (error) {
    throw new HttpError(
      400,
      `Cannot read the request body: ${error instanceof Error ? error.message : error}`,
    );
  }
}

async function readBody(request: Request): Promise<Uint8Array> {
  const tooLarge = () => new HttpError(413, `Cannot read the request body: at most ${MAX_BODY_BYTES} bytes`);
  if (Number(request.headers.get("content-length") ?? 0) > MAX_BODY_BYTES) throw tooLarge();
  const chunks: Uint8Array[] = [];
  let length = 0;
  try {
    for await (const chunk of request.body ?? []) {
      length += chunk.length;
      if (length > MAX_BODY_BYTES) throw tooLarge();
      chunks.push(chunk);
    }
  } catch (error) {
    if (error instanceof HttpError) throw error;
    throw new HttpError(400, "Cannot read the request body: the client broke off");
  }
  const body = new Uint8Array(length);
  let at = 0;
  for (const chunk of chunks) {
    body.set(chunk, at);
    at += chunk.length;
  }
  return body;
}

function readTail(text: string | undefined): number | undefined {
  if (text === undefined) return undefined;
  if (/^[0-9]{1,9}$/.test(text)) return Number(text) || undefined;
  throw new HttpError(400, `Cannot accept tail "${text.slice(0, 100)}": a whole number is needed`);
}
