/**
 * The HTTP port of an agent: the JSON API of the upstream Go project, health checks, metrics and an OpenAPI
 * document. It also serves the files of the dashboard and logs browsers in (dashboard.ts, logins.ts).
 * server.ts opens the port, and passes the API calls of the dashboard to the handler of the API port.
 */

import { type DescService, type JsonObject, toJson } from "@bufbuild/protobuf";
import { Hono } from "hono";
import {
  NodeSchema,
  type NodesStateResponse,
  NodesStateResponseSchema,
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  VmSpawnResponseSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { isLoopback } from "../../../runtime/lib/hosts.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { ClusterCalls } from "../../calls/cluster_calls.ts";
import type { SingleFiles } from "../../calls/single_files.ts";
import { SPAWN_FIELDS } from "../../calls/spawn_scope.ts";
import { type AccessRule, READ_LOGS } from "../../rpc/access.ts";
import type { Audit } from "../../rpc/audit_entry.ts";
import type { MetricsPart } from "../../rpc/metrics.ts";
import { hasRole } from "../../rpc/principal.ts";
import { limitRequest } from "../../rpc/scope.ts";
import { checkHostRole } from "../../spec/host/host_privileges.ts";
import { checkSpawn } from "../../apps/validation/token_mounts.ts";
import { ACCESS_LOST, type GuardPolicy } from "../guard.ts";
import { unprivilegedWorkload } from "../interceptors.ts";
import { visibleTo } from "../read_role.ts";
import { type ScopeView, tokenScope } from "../scope.ts";
import { admit } from "./admission.ts";
import { DASHBOARD_ACCESS, dashboardHeaders, dashboardRoutes, type Logins, loginToken } from "./dashboard.ts";
import { download, upload, withStatus } from "./files.ts";
import { HttpError } from "./http_error.ts";
import { NUMBER_FIELDS, openApiDocument, type QueryParameter } from "./openapi.ts";
import { ownMetrics } from "./own_metrics.ts";
import { fromUpstream, fromUpstreamJson } from "../../spec/upstream_fields.ts";
import { type AppContext, type Env, PATH, readRequest, type Route } from "./route.ts";
import { V1_ROUTES, type V1Options, v1Pattern } from "./v1.ts";
import { withListing } from "../../spec/labels.ts";

export interface HttpAppOptions extends V1Options {
  api: Pick<ClusterCalls, "spawn" | "stop" | "list" | "logs">;
  files: Pick<SingleFiles, "get" | "put">;
  view: ScopeView;
  guard: GuardPolicy;
  /** Browser sessions and login codes; absent if no token is required. */
  logins?: Logins;
  audit: Audit;
  log: Log;
  version: string;
  /** The gRPC services that the API offers. They are described in the OpenAPI document. */
  services: readonly DescService[];
  /** Readiness check. Throws an Error with the reason if the node cannot accept workloads. */
  ready: () => Promise<void>;
  /** Called with the HTTP status of each response. */
  count: (status: number) => void;
  /** Returns the Prometheus metrics. */
  metrics: (part: MetricsPart) => Promise<{ contentType: string; body: string }>;
}

const ID: QueryParameter = {
  name: "id",
  description: "Id or name",
  example: "acme-box",
  required: true,
  schema: { type: "string" },
};
const TAIL: QueryParameter = {
  name: "tail",
  description: "Only the last lines",
  example: 100,
  required: false,
  schema: { type: "integer", minimum: 0 },
};

/**
 * The routes of the HTTP API, by path. The router, the access rules and the OpenAPI document are all derived
 * from this table.
 */
const ROUTES: Readonly<Record<string, Route<HttpAppOptions>>> = {
  "/spawn": {
    summary: "Start a workload",
    group: "Workloads",
    methods: ["POST"],
    access: { role: "operate", scope: "request", recorded: { fields: ["name"] } },
    request: { schema: VmSpawnRequestSchema, example: { name: "acme-box", image_ref: "nginx:1" } },
    response: VmSpawnResponseSchema,
    async handle(c, { api, view }) {
      const request = await readSpawn(c);
      const { scope } = c.var;
      if (scope !== undefined) {
        limitRequest(request, { schema: VmSpawnRequestSchema, fields: SPAWN_FIELDS, scope });
      }
      checkHostRole(request, c.var.client);
      checkSpawn(request, { store: view.apps, client: c.var.client });
      const response = await api.spawn(withListing(request, c.var.client), {
        signal: c.var.signal,
        by: c.var.client?.name,
      });
      c.set("object", `${request.name} ${response.id}`.trim());
      return answer(c, toJson(VmSpawnResponseSchema, response, { useProtoFieldName: true }));
    },
  },
  "/stop": {
    summary: "Stop and remove a workload",
    group: "Workloads",
    // GET also stops a workload, as in the upstream Go project. This does not allow CSRF through links and
    // images on other sites: such requests are refused because of the Sec-Fetch-Site header or the missing
    // token.
    methods: ["POST", "GET", "DELETE"],
    access: { role: "operate", scope: "request", recorded: { fields: ["id"] } },
    query: [ID],
    response: NodeSchema,
    async handle(c, { api }) {
      const id = workloadOf(c);
      const node = await api.stop(id, { by: c.var.client?.name });
      c.set("object", id);
      return answer(c, toJson(NodeSchema, node, { useProtoFieldName: true }));
    },
  },
  "/list": {
    summary: "List the workloads, by node",
    group: "Workloads",
    methods: ["GET", "POST"],
    access: { role: "read", scope: "any" },
    response: NodesStateResponseSchema,
    handle(c, { api }) {
      const { scope, client } = c.var;
      const listed = scope?.list(api.list()) ?? api.list();
      return answer(c, listJson(visibleTo(listed, { schema: NodesStateResponseSchema, client })));
    },
  },
  "/logs": {
    summary: "Read the log of a workload",
    group: "Logs",
    methods: ["GET", "POST"],
    access: READ_LOGS,
    query: [ID, TAIL],
    response: "string",
    async handle(c, { api }) {
      const tail = readTail(c.req.query(TAIL.name));
      const id = workloadOf(c);
      return answer(c, await api.logs(id, { tail, signal: c.var.signal }));
    },
  },
  "/files": {
    summary: "Read or replace one file of a workload",
    group: "Workloads",
    methods: ["GET", "PUT"],
    access: {
      role: "operate",
      scope: "request",
      entersWorkload: true,
      recorded: { fields: ["id", "path"], isSlow: true },
    },
    query: [ID, PATH],
    response: "file",
    handle: transferFile,
  },
  "/healthz": {
    summary: "Check that the agent runs",
    group: "Cluster",
    methods: ["GET"],
    access: { role: "none" },
    response: "text/plain",
    handle: (c) => c.text("ok\n"),
  },
  "/readyz": {
    summary: "Check that the node accepts workloads; otherwise status 503, with the reason as text",
    group: "Cluster",
    methods: ["GET"],
    access: { role: "none" },
    response: "text/plain",
    handle: (c, { ready }) =>
      ready().then(() => c.text("ready\n"), (error) => c.text(`not ready: ${reasonOf(error)}\n`, 503)),
  },
  "/metrics": {
    summary: "Read the Prometheus metrics; on loopback, the series without names need no token",
    group: "Cluster",
    methods: ["GET"],
    access: { role: "read", scope: "any" },
    response: "text/plain",
    async handle(c, { metrics, api }) {
      const { client, scope } = c.var;
      const { contentType, body } = await metrics(client === undefined ? "unnamed" : scope ? "named" : "all");
      return c.body(scope ? ownMetrics(body, { scope, listed: api.list() }) : body, 200, {
        "content-type": contentType,
      });
    },
  },
  "/openapi.json": {
    summary: "Read this document",
    group: "Cluster",
    methods: ["GET"],
    access: { role: "read", scope: "any" },
    response: "application/json",
    async handle(c, { version, services }) {
      const { COMMENTS: comments } = await import("../../../proto/gen/comments.ts");
      return c.json(openApiDocument({ version, operations: ALL_ROUTES, services, comments }));
    },
  },
};

const ALL_ROUTES = [...Object.entries(ROUTES), ...V1_ROUTES];
/** The methods that each path accepts. */
const METHODS = new Map([["/login", ["POST"]], ["/logout", ["POST"]]]);
for (const [path, { methods }] of ALL_ROUTES) METHODS.getOrInsert(path, []).push(...methods);

/** Access rules of all paths of the HTTP port. */
export const HTTP_ACCESS: Readonly<Record<string, AccessRule>> = {
  ...Object.fromEntries(ALL_ROUTES.map(([path, { access }]) => [path, access])),
  ...DASHBOARD_ACCESS,
};

/** Returns the Hono app that authorizes requests, and serves the {@linkcode ROUTES} and the dashboard. */
export function httpApp(options: HttpAppOptions): Hono<Env> {
  const { view, guard, audit, logins } = options;
  const app = new Hono<Env>();
  app.use(async (c, next) => {
    await next();
    options.count(c.res.status);
  });
  app.use(async (c, next) => {
    const path = v1Pattern(c.req.path);
    const { host } = c.env;
    const rule = HTTP_ACCESS[path] as AccessRule | undefined;
    const auth = dashboardHeaders(c, logins);
    const lacksToken = guard.principalOf !== undefined && !auth.authorization;
    const isLocalScrape = path === "/metrics" && isLoopback(host) && lacksToken;
    const needed: AccessRule = isLocalScrape ? { role: "none" } : rule ?? { role: "read", scope: "any" };
    await admit(c, { auth, guard, audit, rule: needed, call: rule && path }, async () => {
      c.set("scope", tokenScope(c.var.client, view, rule));
      if (path === "/login") c.set("token", loginToken(auth, guard));
      const allowed = METHODS.get(path);
      const method = c.req.method === "HEAD" ? "GET" : c.req.method;
      if (allowed === undefined || allowed.includes(method)) return await next();
      c.header("allow", allowed.join(", "));
      throw new HttpError(405, `Cannot handle ${c.req.method} ${path}: use ${allowed.join(" or ")}`);
    });
  });
  for (const [path, { methods, handle }] of ALL_ROUTES) {
    app.on([...methods], path.replace("{id}", ":id"), (c) => handle(c, options));
  }
  app.route("/", dashboardRoutes(logins));
  app.notFound((c) => c.json({ error: `Cannot find ${c.req.path}: see /openapi.json` }, 404));
  app.onError((error, c) => failure(error, c, options.log));
  return app;
}

/**
 * Handles GET and PUT of a workload's file, with the same permission checks that the API port makes for `cp`.
 */
async function transferFile(c: AppContext, { files, view, log }: HttpAppOptions): Promise<Response> {
  const { client, signal, held } = c.var;
  const path = c.req.query(PATH.name) ?? "";
  const isPut = c.req.method === "PUT";
  const describe = (id = "") => c.set("object", `${isPut ? "put" : "get"} ${id} ${path}`);
  try {
    describe(c.req.query(ID.name));
    const id = hasRole(client!, "admin")
      ? workloadOf(c)
      : unprivilegedWorkload(workloadOf(c), { view, client });
    describe(id);
    const call = { id, path, signal, by: client!.name };
    if (isPut) return await upload(files, { call, request: c.req.raw });
    return await download(files, { call, isHead: c.req.method === "HEAD", open: held.move(), log });
  } catch (error) {
    throw c.var.ended?.aborted ? new HttpError(401, ACCESS_LOST) : withStatus(error);
  }
}

/** Returns the id or name of the workload that a request names. Throws `not-found` if it is outside the client's scope. */
function workloadOf(c: AppContext): string {
  const given = c.req.query(ID.name) ?? "";
  return c.var.scope === undefined ? given : c.var.scope.workload(given);
}

function answer(c: AppContext, response: unknown): Response {
  return c.json({ response } as never);
}

/**
 * Converts a list of workloads to the JSON format of the upstream Go project: field names are as in the
 * .proto file, and the {@linkcode NUMBER_FIELDS} are numbers.
 */
function listJson(list: NodesStateResponse): unknown {
  const json = toJson(NodesStateResponseSchema, list, { useProtoFieldName: true });
  const { states = [] } = json as { states?: { workloads?: JsonObject[]; tombstones?: JsonObject[] }[] };
  for (const each of states.flatMap(({ workloads = [], tombstones = [] }) => [...workloads, ...tombstones])) {
    for (const name of NUMBER_FIELDS) if (name in each) each[name] = Number(each[name]);
  }
  return json;
}

function failure(error: unknown, c: AppContext, log: Log): Response {
  if (error instanceof HttpError) return c.json({ error: error.message }, error.status);
  if (error instanceof RuntimeError) return c.json({ error: error.message }, 400);
  log.error("a request failed unexpectedly", { error: error instanceof Error ? error.stack : String(error) });
  return c.json({ error: "Cannot handle the request: internal error, see the agent's log" }, 500);
}

async function readSpawn(c: AppContext): Promise<VmSpawnRequest> {
  if (!/^application\/json(;|$)/i.test(c.req.header("content-type") ?? "")) {
    throw new HttpError(415, "Cannot read the request body: send content-type application/json");
  }
  return fromUpstream(await readRequest(c, VmSpawnRequestSchema, { prepare: fromUpstreamJson }));
}

function readTail(text: string | undefined): number | undefined {
  if (text === undefined) return undefined;
  if (/^[0-9]{1,9}$/.test(text)) return Number(text) || undefined;
  throw new HttpError(400, `Cannot accept tail "${text.slice(0, 100)}": a whole number is needed`);
}
