import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { BrowserSessions, LoginCodes, SessionList } from "../api/http/logins.ts";
import { httpApp } from "../api/http/mod.ts";
import type { Cluster } from "../cluster/mod.ts";
import type { AgentConfig, HostPort } from "../config.ts";
import { ImageRecords } from "../images/image_records.ts";
import { routes, type ServiceOptions } from "../images/image_service.ts";
import { SharedImages } from "../images/shared_images.ts";
import type { NodeAddresses } from "../node/addresses.ts";
import type { AgentMetrics } from "../node/metrics.ts";
import { ApiMetrics } from "../node/metrics/api_metrics.ts";
import type { NodeParts } from "../node/node_parts.ts";
import { clientName } from "../rpc/principal.ts";
import { parseSpawn } from "../spec/mod.ts";
import { type NodeWorkloads, parseContext } from "../workloads/mod.ts";
import type { Audit } from "./audit/audit_log.ts";
import { CallLimits } from "./call_limits.ts";
import { guardDisk } from "./full_disk.ts";
import { acceptedHosts, bearerOf, type GuardPolicy, localToken } from "./guard.ts";
import { apiHandler } from "./handler.ts";
import { listenHttp } from "./http/server.ts";
import { limitToScopes } from "./interceptors.ts";
import { type ApiListener, listenApi } from "./listener.ts";
import { warnOfMinority } from "./minority_warning.ts";
import { OpenCalls } from "./open_calls.ts";
import { ApiKey } from "./tls/api_key.ts";
import { type ApiCertificate, apiCertificate } from "./tls/own_certificate.ts";
import { lockToken } from "./token.ts";
import { ApiTokens } from "./tokens/mod.ts";
import { tokenService } from "./tokens/token_service.ts";

/** Options of {@linkcode openPorts}. */
export interface NodePortsOptions {
  parts: NodeParts;
  metrics: AgentMetrics;
  workloads: NodeWorkloads;
  cluster: Cluster;
  audit: Audit;
  addresses: Pick<NodeAddresses, "assertPresent" | "listen">;
  /** Signal that aborts at shutdown, to end open streams before the ports close. */
  shutdown: AbortSignal;
  /** Stack that disposes the listeners. */
  stack: AsyncDisposableStack;
}

/** Opens the two ports of the API: one for gRPC and Connect, one for plain HTTP. Throws an Error if an address is in use. */
export async function openPorts(
  config: AgentConfig,
  options: NodePortsOptions,
): Promise<{ apiAddress: HostPort; httpAddress: HostPort }> {
  const { parts: { log, version, ballast }, metrics, cluster, audit, stack } = options;
  const apiMetrics = new ApiMetrics(metrics.registry);
  const tokens = new ApiTokens(cluster.records);
  const { token } = options.parts;
  const logins = token === undefined ? undefined : {
    sessions: new BrowserSessions(token, await SessionList.open(config.dataDir, log)),
    codes: new LoginCodes(),
  };
  const openCalls = new OpenCalls();
  stack.defer(tokens.listen(() => openCalls.check()));
  const guard = guardPolicy(config, { tokens, token, sessions: logins?.sessions, openCalls });
  stack.defer(options.addresses.listen(() => guard.hosts = hostsOf(config)));
  const key = new ApiKey(cluster.records);
  const tls = await openCertificate(config, { key, options });
  const common = { tls, log, onRefused: apiMetrics.refusedConnection };
  const own: { http?: ApiListener } = {};
  const createLogin: NonNullable<ServiceOptions["createLogin"]> = (_request, context) => {
    const given = bearerOf({ authorization: context.requestHeader.get("authorization") });
    const code = given && logins?.codes.create(given, clientName(context) ?? "");
    return { code, port: own.http?.address.port, hasTls: tls !== undefined };
  };
  const hasOwnCertificate = tls?.isOwn === true;
  const handler = apiHandler({
    routes: apiRoutes(config, { ...options, tokens, key, hasOwnCertificate, createLogin }),
    guard,
    audit,
    interceptors: [
      limitToScopes(cluster.view),
      warnOfMinority(cluster.core),
      ...ballast === undefined ? [] : [guardDisk(ballast)],
    ],
    log,
    count: apiMetrics.call,
    shutdown: options.shutdown,
  });
  const api = stack.use(await listenApi({ ...common, address: config.grpcBindAddr, handler }));
  stack.use(await lockToken(config.dataDir));
  const app = httpApp({
    api: cluster.calls,
    view: cluster.view,
    guard,
    logins,
    audit,
    log,
    version,
    services: [ClusterService],
    metrics: () => metrics.text(),
    async ready() {
      options.addresses.assertPresent();
      await checkEngine(options.parts);
    },
    count: apiMetrics.httpRequest,
  });
  const http = own.http = stack.use(
    await listenHttp(app, { ...common, address: config.httpBindAddr, calls: handler }),
  );
  return { apiAddress: api.address, httpAddress: http.address };
}

/** Throws the reason if this node cannot start containers. */
async function checkEngine({ engine, runtimeCheck }: NodeParts): Promise<void> {
  if (runtimeCheck?.hasResult === false) throw new Error("the first container has not started yet");
  if (runtimeCheck?.failure !== undefined) throw new Error(runtimeCheck.failure);
  await engine.health();
}

/**
 * Returns the API's TLS certificate; undefined if the API does not use TLS. A self-signed certificate is replaced whenever `key`
 * or the node's address changes.
 */
async function openCertificate(
  config: AgentConfig,
  { key, options }: { key: ApiKey; options: NodePortsOptions },
): Promise<ApiCertificate | undefined> {
  const { parts: { log }, cluster, stack } = options;
  const address = () => cluster.membership.self.address.host;
  let named = address();
  const prepare = () => apiCertificate(config, { address: named = address(), key, nowMs: Date.now() });
  const tls = await prepare();
  if (!tls?.isOwn) return tls;
  let replacing: Promise<unknown> = Promise.resolve();
  const replace = () => {
    replacing = replacing.then(prepare).catch((error) =>
      log.error("cannot replace the API's certificate", { error: String(error) })
    );
  };
  stack.defer(key.listen(replace));
  stack.defer(options.addresses.listen(() => address() !== named && replace()));
  // The address may have changed while the first certificate was created.
  if (address() !== named) replace();
  return tls;
}

function guardPolicy(
  config: AgentConfig,
  { tokens, token, sessions, openCalls }: {
    tokens: ApiTokens;
    token: string | undefined;
    sessions: BrowserSessions | undefined;
    openCalls: OpenCalls;
  },
): GuardPolicy {
  const isLocal = token && localToken(token);
  return {
    ...(isLocal && {
      principalOf: (given: string) => isLocal(given) ?? tokens.principalOf(given),
      isSuspended: tokens.isSuspended,
      tokenOfSession: sessions?.tokenOf,
      limits: new CallLimits(openCalls),
      openCalls,
    }),
    hosts: hostsOf(config),
  };
}

/** Returns the names that the API accepts in the Host header, with the current addresses of this machine. */
function hostsOf(config: AgentConfig): Set<string> {
  return acceptedHosts({
    nodeName: config.nodeName,
    baseUrl: config.baseUrl,
    bindHosts: [config.grpcBindAddr.host, config.httpBindAddr.host],
    interfaceAddresses: Deno.networkInterfaces().map((each) => each.address),
  });
}

function apiRoutes(
  config: AgentConfig,
  options: NodePortsOptions & Pick<ServiceOptions, "createLogin"> & {
    tokens: ApiTokens;
    key: ApiKey;
    hasOwnCertificate: boolean;
  },
) {
  const { parts, workloads, cluster, tokens, key, hasOwnCertificate, createLogin } = options;
  const { nodeName, containerdNamespace, insecure, baseUrl } = config;
  const { engine, runtimeCheck, images, identity, version } = parts;
  const { manager, policies, candidates } = workloads;
  return routes({
    cluster,
    manager,
    engine,
    runtimeCheck,
    images: new SharedImages({
      images,
      imageRecords: new ImageRecords(cluster.records),
      node: { id: identity.nodeId, name: nodeName },
      usersOf: (digest) => cluster.view.usersOf(digest),
    }),
    identity,
    proofs: cluster.proofs,
    tokens: tokenService(tokens, key),
    apiKey: hasOwnCertificate ? key : undefined,
    createLogin,
    facts: { nodeName, nodeId: identity.nodeId, version, containerdNamespace, insecure, baseUrl },
    policy: {
      ...policies,
      candidates,
      // The policies determine the node, so the requested one is ignored.
      parse: (request) => parseSpawn({ ...request, node: "" }, parseContext(config)),
    },
  });
}
