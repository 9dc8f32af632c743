import { randomBytes } from "node:crypto";
import { once } from "node:events";
import type { IncomingMessage, ServerResponse } from "node:http";
import { pipeline } from "node:stream/promises";
import { Hono } from "hono";
import { authHeaders, authorize, type GuardPolicy, holdCall, localToken } from "../../../agent/api/guard.ts";
import type { ApiHandler } from "../../../agent/api/handler.ts";
import {
  DASHBOARD_ACCESS,
  dashboardHeaders,
  dashboardRoutes,
  loginToken,
} from "../../../agent/api/http/dashboard.ts";
import { BrowserSessions, LoginCodes, SessionList } from "../../../agent/api/http/logins.ts";
import type { Bindings } from "../../../agent/api/http/route.ts";
import { listenHttp } from "../../../agent/api/http/server.ts";
import { OpenCalls } from "../../../agent/api/open_calls.ts";
import { LOCAL, type Principal } from "../../../agent/rpc/principal.ts";
import { DashboardService } from "../../../proto/gen/hypercore/v1/dashboard_pb.ts";
import { isLoopback } from "../../../runtime/lib/hosts.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { type Api, apiUrl, connectApi, sshDestination } from "../../client/mod.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";

/**
 * Runs `hypercore dashboard`. Prints a login link for a browser. If the agent is on another machine or uses TLS, this process acts
 * as a local proxy to the dashboard until it is interrupted.
 */
export async function dashboard(options: ClientOptions, io: Io): Promise<void> {
  const api = connectApi(options, io);
  const login = await api.client(DashboardService).createLogin({})
    .catch(api.failure("Cannot open the dashboard"));
  if (sshDestination(options) === undefined && isLoopback(apiUrl(options).hostname) && !login.hasTls) {
    const code = login.code === "" ? "" : `#login=${login.code}`;
    await io.out(`http://127.0.0.1:${login.port}/${code}\n`);
    return;
  }
  using interrupt = untilInterrupted(io);
  await using tunnel = await openTunnel(api);
  await io.out(`${tunnel.link}\n`);
  await io.err(`This is the dashboard of ${api.address}, until you press Ctrl-C.\n`);
  await new Promise((resolve) => interrupt.signal.addEventListener("abort", resolve, { once: true }));
}

/**
 * Matches the names of the HTTP headers that the local dashboard server forwards between the browser and the
 * remote agent.
 */
const PASSED = /^(connect-|grpc-|x-grpc-|content-(type|encoding)$|accept$)/;
/**
 * Path of the RPC that the local dashboard server refuses to forward. With it, a browser could log in
 * directly at the remote agent, and stay logged in after the local server has stopped.
 */
const CREATE_LOGIN = "/hypercore.v1.DashboardService/CreateLogin";

/** Local server that shows the dashboard of a remote agent. */
export interface Tunnel extends AsyncDisposable {
  /** One-time login link for a browser. */
  link: string;
}

/**
 * Serves the dashboard on loopback, and forwards its API calls over this process's connection to the agent. The API token never
 * leaves this process. Browsers log in with a one-time code instead, so that other users of this machine cannot use the tunnel.
 */
export async function openTunnel(api: Pick<Api, "forward">): Promise<Tunnel> {
  const secret = randomBytes(32).toString("base64url");
  const logins = { sessions: new BrowserSessions(secret, new SessionList()), codes: new LoginCodes() };
  const guard: GuardPolicy = {
    principalOf: localToken(secret),
    tokenOfSession: logins.sessions.tokenOf,
    openCalls: new OpenCalls(),
    hosts: new Set(),
  };
  const app = new Hono<{ Bindings: Bindings; Variables: { client?: Principal; token?: string } }>();
  app.use(async (c, next) => {
    const auth = dashboardHeaders(c, logins);
    const { principal, refusal } = authorize(
      auth,
      guard,
      DASHBOARD_ACCESS[c.req.path] ?? { role: "read", scope: "any" },
    );
    if (refusal !== undefined) {
      return c.json({ error: refusal.reason }, refusal.kind === "foreign" ? 403 : 401);
    }
    c.set("client", principal);
    if (c.req.path === "/login") c.set("token", loginToken(auth, guard));
    await next();
  });
  app.route("/", dashboardRoutes(logins));
  const listener = await listenHttp(app, {
    address: { host: "127.0.0.1", port: 0 },
    log: silentLog,
    calls: { handler: forwardTo(api, guard), guard },
  });
  return {
    link: `http://127.0.0.1:${listener.address.port}/#login=${logins.codes.create(secret, LOCAL.name)}`,
    [Symbol.asyncDispose]: () => listener[Symbol.asyncDispose](),
  };
}

/** Returns a handler that forwards the calls of logged-in browsers. */
function forwardTo(api: Pick<Api, "forward">, guard: GuardPolicy): ApiHandler {
  return (request, response, accepted, options) => {
    const { headers } = request;
    const auth = authHeaders(headers.host, (name) => headers[name]);
    const { principal, refusal } = authorize(auth, guard, { role: "read", scope: "any" });
    if (refusal !== undefined || request.url === CREATE_LOGIN) {
      response.statusCode = refusal === undefined || refusal.kind === "foreign" ? 403 : 401;
      return void (response as ServerResponse).end();
    }
    accepted?.();
    const call = options?.outlivesLogin ? undefined : holdCall(auth, guard, principal);
    call?.ended.addEventListener("abort", () => response.destroy());
    response.once("close", () => call?.[Symbol.dispose]());
    forward(api, request as IncomingMessage, response as ServerResponse).catch(() => response.destroy());
  };
}

async function forward(
  api: Pick<Api, "forward">,
  request: IncomingMessage,
  response: ServerResponse,
): Promise<void> {
  const stream = await api.forward(request.url!, passedHeaders(request.headers));
  response.once("close", () => stream.close());
  const answered = once(stream, "response");
  const sent = pipeline(request, stream);
  const [headers] = await Promise.race([answered, sent.then(() => answered)]);
  response.writeHead(Number(headers[":status"]), passedHeaders(headers));
  response.flushHeaders();
  await Promise.all([sent, pipeline(stream, response)]);
}

function passedHeaders(headers: Record<string, unknown>): Record<string, string> {
  return Object.fromEntries(
    Object.entries(headers).filter(([name]) => PASSED.test(name)).map((
      [name, value],
    ) => [name, String(value)]),
  );
}
