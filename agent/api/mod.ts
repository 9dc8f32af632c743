/**
 * The two ports of the API, and who may call what: TLS, tokens, roles, scopes, limits and the audit log. A
 * call passes through listener.ts, handler.ts (which asks guard.ts) and interceptors.ts, and then reaches the
 * service of a feature. Each feature declares its own services and access rules; see agent/rpc/access.ts.
 * http/ has the plain HTTP API, and e2b/ E2B's API for sandboxes. dashboard/ has the browser application, which uses the API like any other
 * client. docker_socket/ serves Docker's API to containers.
 */

import type { HandlerContext } from "@connectrpc/connect";
import { Mutex } from "async-mutex";
import type { Registry } from "prom-client";
import type { Changes } from "../../runtime/lib/changes.ts";
import type { Ballast } from "../../runtime/machine/ballast.ts";
import { cannot } from "../../runtime/lib/errors.ts";
import type { Log } from "../../runtime/lib/log.ts";
import type { DesiredState } from "../apps/desired_state.ts";
import type { Calls } from "../calls/mod.ts";
import type { ClusterSubsystem } from "../cluster/mod.ts";
import { eventMetrics, type MetricsPart } from "../rpc/metrics.ts";
import type { ClusterSandboxes, E2bEndpoint } from "../sandboxes/mod.ts";
import type { SchedulingSubsystem } from "../scheduling/mod.ts";
import type { NodeContext } from "../subsystem.ts";
import { AuditLog } from "./audit/audit_log.ts";
import { serveAudit } from "./audit/mod.ts";
import { recordPeerCalls } from "./audit/record_calls.ts";
import { AccessTokens, e2bApp, isE2bRequest } from "./e2b/mod.ts";
import { listenForE2b } from "./e2b/listener.ts";
import { CommandOutputs } from "./http/command_outputs.ts";
import { BrowserSessions, LoginCodes, SessionList } from "./http/logins.ts";
import { httpApp } from "./http/mod.ts";
import type { Cluster } from "../cluster/state/mod.ts";
import type { AgentConfig, HostPort } from "../config.ts";
import type { Audit } from "../rpc/audit_entry.ts";
import { clientName } from "../rpc/principal.ts";
import { CallLimits } from "./call_limits.ts";
import { bearerOf, type GuardPolicy, localToken } from "./guard.ts";
import { apiHandler } from "./handler.ts";
import { listenHttp } from "./http/server.ts";
import { listenApi } from "./listener.ts";
import { OpenCalls } from "./open_calls.ts";
import { AcceptedHosts } from "./tls/accepted_hosts.ts";
import { apiTags } from "./tls/api_nodes.ts";
import { type ApiCertificate, apiCertificate, ApiKey } from "./tls/own_certificate.ts";
import { lockToken } from "./token.ts";
import type { PolicyGate } from "../trust/policy/gate.ts";
import { ApiTokens, openTokens, type Tokens } from "./tokens/mod.ts";
import type { ScopeDisks } from "../storage/scope_disks/mod.ts";

/**
 * Opens the audit log. It is opened first and closed last, because the other subsystems write to it until
 * they close.
 */
export async function openAudit({ config, stack, log }: NodeContext): Promise<AuditLog> {
  return stack.use(await AuditLog.open(config.dataDir, { log }));
}

/** Opens the API tokens, and the service that reads the audit logs of all nodes. */
export function openAccess(
  { config: { nodeName }, stack, log }: NodeContext,
  { cluster, policies, scheduling, scopeDisks, audit }: {
    cluster: ClusterSubsystem;
    policies: PolicyGate;
    scheduling: SchedulingSubsystem;
    scopeDisks: ScopeDisks;
    audit: AuditLog;
  },
): Tokens {
  const { core, view, network } = cluster;
  stack.add(serveAudit({ nodeName, audit, core, view, network }));
  const apis = () => stack.features.flatMap(({ clientApis = [] }) => clientApis);
  const { limits } = scheduling.placement;
  return stack.add(openTokens({ cluster, limits, scopeDisks, policies, apis, log }));
}

/** Starts serving calls from other nodes. All features must have been opened before. */
export function servePeers(
  { stack: { features } }: NodeContext,
  { cluster: { network, members }, audit }: { cluster: ClusterSubsystem; audit: Audit },
): void {
  const peerApis = features.flatMap(({ peerApis = [] }) => peerApis);
  network.serve((router) => peerApis.forEach(({ service, methods }) => router.service(service, methods)), {
    interceptors: [recordPeerCalls(peerApis, audit)],
    enrolment: members.server,
  });
}

export interface ApiOptions {
  /**
   * The local API token, which is stored in the data directory. Undefined if the API requires no
   * authentication.
   */
  token: string | undefined;
  tokens: Tokens;
  cluster: Cluster;
  /** Handles the requests of the plain HTTP API. */
  calls: Calls;
  sandboxes: ClusterSandboxes;
  e2bEndpoint: E2bEndpoint;
  desired: DesiredState;
  audit: AuditLog;
  ballast: Pick<Ballast, "makeSpace" | "requireSpace">;
  /**
   * Notifies listeners whenever the machine's addresses may have changed. `listen` returns a function that
   * removes the listener.
   */
  addresses: { changes: Changes };
  /** Readiness check. Throws an Error with the reason if this node cannot accept workloads. */
  ready: () => Promise<void>;
  metrics: { text(part: MetricsPart): Promise<{ contentType: string; body: string }> };
}

/** The open ports of the API. Disposing of this object cancels all calls. */
export interface Api extends AsyncDisposable {
  apiAddress: HostPort;
  httpAddress: HostPort;
  /** The tags that the API adds to this node's published state. */
  tags: Record<string, string>;
  /** Returns the pin of the self-signed certificate; undefined if the operator provides the certificate or there is no TLS. */
  pin(): Promise<string> | undefined;
  /**
   * Returns a one-time code with which a browser can log in as the calling client, along with the dashboard's
   * port and whether that port uses TLS.
   */
  createLogin(context: HandlerContext): { code?: string; port: number; hasTls: boolean };
}

/** Opens the two ports of the API: one for gRPC and Connect, one for plain HTTP. Throws an Error if an address is in use. */
export async function openApi(node: NodeContext, options: ApiOptions): Promise<Api> {
  const { config, version, registry, log } = node;
  const { token, cluster, calls, desired, audit, ballast, addresses, ready, metrics } = options;
  const apis = node.stack.features.flatMap(({ clientApis = [] }) => clientApis);
  const { tokens, key } = options.tokens;
  const { core, membership } = cluster;
  const view = {
    find: cluster.view.find.bind(cluster.view),
    isSchedule: cluster.view.isSchedule.bind(cluster.view),
    isPool: cluster.view.isPool.bind(cluster.view),
    apps: desired.apps,
  };
  await using stack = new AsyncDisposableStack();
  const counters = apiCounters(registry);
  const logins = token === undefined ? undefined : {
    sessions: new BrowserSessions(token, await SessionList.open(config.dataDir, log)),
    codes: new LoginCodes(),
  };
  const openCalls = new OpenCalls();
  stack.defer(tokens.listen(() => openCalls.check()));
  const hosts = openHosts(node, { addresses, stack });
  const limits = new CallLimits(openCalls);
  audit.onEntry = (entry) => limits.countEntry(entry);
  const guard = guardPolicy(hosts, { tokens, token, sessions: logins?.sessions, openCalls, limits });
  const address = () => membership.self.address.host;
  const tls = await openCertificate(config, { key, address, addresses, stack, log });
  const shutdown = new AbortController();
  const handler = apiHandler({
    apis,
    guard,
    audit,
    view,
    core,
    ballast,
    log,
    count: (outcome) => counters.calls.inc({ ...outcome }),
    shutdown: shutdown.signal,
  });
  const onRefused = () => counters.refused.inc();
  const grpc = stack.use(
    await listenApi({
      address: config.grpcBindAddr,
      handler,
      tls,
      onCertificate: (chain) => hosts.setCertificate("grpc", chain),
      onRefused,
      log,
    }),
  );
  stack.use(await lockToken(config.dataDir));
  const app = httpApp({
    api: calls.workloads,
    files: calls.singleFiles,
    sandboxes: options.sandboxes,
    outputs: new CommandOutputs(),
    view,
    guard,
    logins,
    audit,
    log,
    version,
    services: apis.map(({ service }) => service),
    metrics: (part) => metrics.text(part),
    ready,
    count: (code) => counters.http.inc({ code }),
  });
  const e2b = {
    sandboxes: options.sandboxes,
    access: new AccessTokens({ tokens, localToken: token }),
    domain: () => node.settings.current.e2bHosts?.length ? node.settings.current.baseDomain : undefined,
    guard,
    audit,
    log,
    count: (code: number) => counters.http.inc({ code }),
  };
  const http = stack.use(
    await listenHttp(app, {
      address: config.httpBindAddr,
      calls: { handler, guard },
      guest: { app: e2bApp({ ...e2b, isPublic: false }), takes: isE2bRequest },
      tls,
      onCertificate: (chain) => hosts.setCertificate("http", chain),
      onRefused,
      log,
    }),
  );
  stack.use(
    await listenForE2b(node, { app: e2bApp({ ...e2b, isPublic: true }), endpoint: options.e2bEndpoint }),
  );
  // Cancel all calls at shutdown. This is registered last and therefore runs first, so that streams end
  // before the ports close.
  stack.defer(() => shutdown.abort(cannot("go on", "unavailable", "the agent is stopping")));
  const tags = await apiTags({ ...config.grpcBindAddr, port: grpc.address.port }, tls);
  const owned = stack.move();
  return {
    tags,
    apiAddress: grpc.address,
    httpAddress: http.address,
    pin: () => tls?.isOwn ? key.pin() : undefined,
    createLogin(context) {
      const given = bearerOf({ authorization: context.requestHeader.get("authorization") });
      const code = given && logins?.codes.create(given, clientName(context) ?? "");
      return { code, port: http.address.port, hasTls: tls !== undefined };
    },
    [Symbol.asyncDispose]: () => owned.disposeAsync(),
  };
}

/**
 * Returns the API's TLS certificate; undefined if the API does not use TLS. A self-signed certificate is replaced whenever `key`
 * or the node's address changes.
 */
async function openCertificate(
  config: AgentConfig,
  { key, address, addresses, stack, log }: Pick<ApiOptions, "addresses"> & {
    key: ApiKey;
    address: () => string;
    stack: AsyncDisposableStack;
    log: Log;
  },
): Promise<ApiCertificate | undefined> {
  let named = address();
  const prepare = () => apiCertificate(config, { address: named = address(), key, nowMs: Date.now() });
  const tls = await prepare();
  if (!tls?.isOwn) return tls;
  const replacing = new Mutex();
  const replace = () => {
    replacing.runExclusive(prepare).catch((error) =>
      log.error("cannot replace the API's certificate", { error: String(error) })
    );
  };
  stack.defer(key.listen(replace));
  stack.use(addresses.changes.listen(() => address() !== named && replace()));
  // Replace the certificate if the node's address has changed while the first one was being created.
  if (address() !== named) replace();
  return tls;
}

function guardPolicy(
  hosts: AcceptedHosts,
  { tokens, token, sessions, openCalls, limits }: {
    tokens: ApiTokens;
    token: string | undefined;
    sessions: BrowserSessions | undefined;
    openCalls: OpenCalls;
    limits: CallLimits;
  },
): GuardPolicy {
  const isLocal = token && localToken(token);
  return {
    ...(isLocal && {
      principalOf: (given: string) => isLocal(given) ?? tokens.principalOf(given),
      isQuarantined: tokens.isQuarantined,
      tokenOfSession: sessions?.tokenOf,
      limits,
      openCalls,
    }),
    hosts,
  };
}

/** Returns the hosts that the API accepts, which follow the base domain and the machine's addresses until `stack` is disposed. */
function openHosts(
  { config, settings }: NodeContext,
  { addresses, stack }: Pick<ApiOptions, "addresses"> & { stack: AsyncDisposableStack },
): AcceptedHosts {
  const hosts = new AcceptedHosts(config);
  const update = () =>
    hosts.update({
      baseDomain: settings.current.baseDomain,
      interfaceAddresses: Deno.networkInterfaces().map((each) => each.address),
    });
  update();
  stack.use(addresses.changes.listen(update));
  stack.defer(settings.listen(update));
  return hosts;
}

/** Registers the metrics of the API: gRPC, Connect and plain HTTP. */
function apiCounters(registry: Registry) {
  const { counter } = eventMetrics(registry);
  const calls = counter(
    "hypercore_api_calls_total",
    "API calls by method and outcome; calls beyond a limit end with resource_exhausted or invalid_argument",
    ["method", "code"],
  );
  const http = counter("hypercore_http_requests_total", "HTTP API requests by status", ["code"]);
  const refused = counter(
    "hypercore_api_refused_connections_total",
    "API connections, gRPC or HTTP, closed at the connection limit: evicted ones without an accepted call, and refused new ones",
  );
  return { calls, http, refused };
}
