import { backoffMs } from "../../runtime/lib/backoff.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import type { Log } from "../../runtime/lib/log.ts";
import { SharedRuns } from "../../runtime/lib/shared_runs.ts";
import { Tally } from "../../runtime/lib/tally.ts";
import type { OwnRoute, PortTable, Publisher, RouteUpdate } from "../cluster/core/routing/route_set.ts";
import { HTTPS_PORT, PLAIN_HTTP_PORT, type PortFailure, type Proxy, type RelayTable } from "../proxy/mod.ts";
import { hostPortsOf } from "../proxy/routing/route_groups.ts";
import type { WorkloadSpec } from "../spec/mod.ts";
import type { PublishedMapping } from "../spec/ports.ts";
import { isPrivatePort } from "../spec/routing.ts";

/** Base delay of the exponential backoff after a host port could not be opened, in milliseconds. */
export const PORT_RETRY_FIRST_MS = 1_000;
/** Maximum delay of the exponential backoff after a host port could not be opened, in milliseconds. */
export const PORT_RETRY_MAX_MS = 60_000;

/**
 * The interface through which workloads use this node's published ports. Implemented by `PublishedPorts` in
 * agent/network/ports/mod.ts.
 */
export interface WorkloadPorts {
  /**
   * Opens and closes the node's published ports to match `table`. Calls must not overlap. Returns the ports
   * that could not be opened.
   */
  apply(table: PortTable): Promise<PortFailure[]>;
  /** Whether the next {@linkcode apply} closes a port of the HTTP proxy to public addresses. */
  readonly closesHttpPort: boolean;
  /** Throws if the agent or another program is using one of the ports. */
  check(ports: readonly PublishedMapping[]): Promise<void>;
  /** Reports whether the proxy listens on a port for a workload that publishes it. */
  isOpen(port: Pick<PublishedMapping, "hostPort" | "protocol">): boolean;
  /** Returns the TCP ports among `hostPorts` that belong to the agent. */
  reservedAmong(hostPorts: Iterable<number>): PortFailure[];
}

export interface RouteSyncOptions {
  proxy: Pick<Proxy, "update">;
  ports: Pick<WorkloadPorts, "apply" | "closesHttpPort" | "isOpen" | "reservedAmong">;
  /** Returns what has changed in the proxy's tables since the last call. */
  routes: () => RouteUpdate;
  /** Starts a timer. Returns a function that cancels it. */
  setTimer: (callback: () => void, delayMs: number) => () => void;
  log: Log;
}

/**
 * Updates the proxy's route tables, one update at a time; concurrent calls are coalesced. Failures are
 * retried with exponential backoff until disposal.
 */
export class RouteSync implements AsyncDisposable {
  /** Host ports that the latest update could not open. */
  failures: readonly PortFailure[] = [];
  readonly #options: RouteSyncOptions;
  readonly #updates = new SharedRuns(() => this.#apply());
  readonly #httpPorts = new Tally<number>();
  #retries = 0;
  #cancelRetry?: () => void;
  #isDisposed = false;

  constructor(options: RouteSyncOptions) {
    this.#options = options;
  }

  /**
   * Updates the proxy's tables. Resolves once the proxy has applied the state at the time of this call, or a newer one. Returns the
   * host ports that could not be opened.
   */
  sync(): Promise<PortFailure[]> {
    return this.#updates.run();
  }

  /** Cancels pending retries, and waits for any update of the proxy's routes that is in progress. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#isDisposed = true;
    this.#cancelRetry?.();
    await this.#updates.settled();
  }

  async #apply(): Promise<PortFailure[]> {
    this.#cancelRetry?.();
    this.#cancelRetry = undefined;
    let isWhole = false;
    try {
      const { proxy, ports } = this.#options;
      const { changes, served, publishers = [], workloads = [], isInternal } = this.#options.routes();
      for (const [key, group] of changes) this.#httpPorts.set(key, hostPortsOf(group));
      const httpPorts = new Set(this.#httpPorts.keys());
      // Find the ports that HTTP routes want, but that this node's agent already uses for itself. A
      // workload's ports were checked only against the agent on the workload's own node, which may use
      // different ports.
      const reserved = ports.reservedAmong(httpPorts);
      for (const { hostPort } of reserved) httpPorts.delete(hostPort);
      const options = { isInternal, closedPorts: reserved.map(({ hostPort }) => hostPort) };
      const table = { served: isInternal ? undefined : served, publishers, httpPorts, workloads };
      // Close the port before the proxy listens on it. A failure must not lose the incremental route changes,
      // and the second call reports it.
      if (ports.closesHttpPort) await Promise.allSettled([ports.apply(table)]);
      const closed = await proxy.update(changes, options);
      const wasPublished = closed.some(({ hostPort }) => ports.isOpen({ hostPort, protocol: "tcp" }));
      const failures = [
        ...reserved,
        ...await ports.apply(table),
        ...wasPublished ? await proxy.update(new Map(), options) : closed,
      ];
      for (const { hostPort, reason } of failures) {
        this.#options.log.warn("cannot open a host port", { hostPort, reason });
      }
      isWhole = failures.length === 0;
      return this.failures = failures;
    } finally {
      if (isWhole) this.#retries = 0;
      else if (!this.#isDisposed) this.#retryLater();
    }
  }

  #retryLater(): void {
    const { setTimer, log } = this.#options;
    const delayMs = backoffMs(this.#retries, { firstMs: PORT_RETRY_FIRST_MS, maxMs: PORT_RETRY_MAX_MS });
    this.#cancelRetry = setTimer(() => {
      this.#retries++;
      this.sync().catch((error) => {
        log.error("cannot update the routes", {
          error: reasonOf(error),
        });
      });
    }, delayMs);
  }
}

/** The properties of a workload that determine its routes. */
export interface Routable {
  id: string;
  /** When the workload was created, in milliseconds since the epoch. */
  createdAtMs: number;
  /** Time of the last start, in milliseconds since the epoch. */
  startedAtMs: number;
  spec: Pick<
    WorkloadSpec,
    | "name"
    | "domains"
    | "rules"
    | "networks"
    | "ports"
    | "ownPorts"
    | "published"
    | "replica"
    | "responseTimeoutMs"
    | "idleTimeoutMs"
  >;
  /**
   * IP address to which the proxy sends the workload's HTTP requests; absent while the workload must not receive any, for example
   * because its health check has no result yet.
   */
  address?: string;
  /** IP address for TCP and UDP relays to the container; set while the workload runs or sleeps, even if it is unhealthy. */
  containerAddress?: string;
  isUnhealthy?: boolean;
}

/**
 * Returns the proxy's routes to workloads, one per exposed port. Omits workloads without an `address`. The routes of a replica have
 * no domains, because the domains belong to its service.
 */
export function planRoutes(workloads: Iterable<Routable>): OwnRoute[] {
  const routes: OwnRoute[] = [];
  for (const { id, createdAtMs, startedAtMs, spec, address, isUnhealthy } of workloads) {
    if (address === undefined) continue;
    const { name, responseTimeoutMs, idleTimeoutMs } = spec;
    const domains = spec.replica === undefined ? spec.domains : [];
    for (const { hostPort, containerPort, isHttp2 } of spec.ports) {
      routes.push({
        id,
        aliases: name === undefined ? [] : [name],
        domains,
        createdAtMs,
        startedAtMs,
        hostPort,
        ownsPort: spec.replica === undefined && spec.ownPorts.includes(hostPort),
        ...(spec.rules && { isHidden: true }),
        ...(spec.replica !== undefined && isPrivatePort(hostPort, spec) && { isPrivate: true }),
        ...(isUnhealthy && { isUnhealthy }),
        upstream: { kind: "tcp", hostname: address, port: containerPort },
        isHttp2,
        responseTimeoutMs,
        idleTimeoutMs,
      });
    }
  }
  return routes;
}

/**
 * Returns the running and sleeping workloads with published ports or private networks, even if they are
 * unhealthy. The proxy tracks their activity although they may have no HTTP route.
 */
export function planRelayed(workloads: readonly Routable[]): RelayTable["workloads"] {
  return workloads.flatMap(({ id, spec, containerAddress: address }) => {
    return address !== undefined && isForwarded(spec) ? [{ id, address }] : [];
  });
}

/** Returns the running and sleeping workloads with published ports, even if they are unhealthy. */
export function planPublishers(workloads: readonly Routable[]): Publisher[] {
  return workloads.flatMap(({ id, spec: { published }, containerAddress: address }) =>
    address !== undefined && published.length > 0 ? [{ id, address, published }] : []
  );
}

/** Reports whether clients or other workloads can reach a workload. */
export function isExposed(
  { ports, published, networks }: Pick<WorkloadSpec, "ports" | "published" | "networks">,
): boolean {
  return ports.length + published.length + networks.length > 0;
}

/** Reports whether the kernel forwards connections to a workload, which the proxy therefore does not see. */
export function isForwarded({ published, networks }: Pick<WorkloadSpec, "published" | "networks">): boolean {
  return published.length + networks.length > 0;
}

/** Settings of the proxy that determine the URLs of workloads. */
export interface UrlOptions {
  baseUrl: string;
  /** Whether the proxy uses TLS on all ports except 80. */
  tls: boolean;
  /**
   * Which host names have automatic certificates on port 443: `domains` for only the workloads' custom domains, `all` for these and
   * the names below the base URL. Absent if the agents order no certificates.
   */
  secured?: "domains" | "all";
}

/**
 * Host ports of a workload. The ports in `ownPorts` are exclusive to the workload, and the proxy does not
 * terminate TLS on them.
 */
type ExposedPorts = Pick<WorkloadSpec, "ports" | "ownPorts">;

/**
 * Returns the URL of a workload, or an empty string if the workload exposes no ports.
 *
 * The host name is normally below the cluster's base URL. If only custom domains get certificates, it is the
 * workload's first custom domain without a wildcard, if there is one.
 *
 * The port is 443 if the workload has that port with TLS, otherwise 80, otherwise the lowest host port. If
 * the workload has only port 443 and TLS is off, the result is `HOST:443`, without a scheme.
 *
 * A replica with routing rules has no host name of its own, and thus no URL.
 */
export function workloadUrl(
  { id, domains = [], rules, ...ports }:
    & ExposedPorts
    & { id: string }
    & Partial<Pick<WorkloadSpec, "domains" | "rules">>,
  options: UrlOptions,
): string {
  if (rules !== undefined) return "";
  const domain = options.secured === "domains" ? domains.find((each) => !each.startsWith("*")) : undefined;
  const isSecured = domain !== undefined || options.secured === "all";
  return urlAt(domain ?? `${id}.${options.baseUrl}`, ports, { ...options, isSecured });
}

/** Returns the URL of a workload or service at one of its custom domains. Selects the port like {@linkcode workloadUrl}. */
export function domainUrl(domain: string, ports: ExposedPorts, options: UrlOptions): string {
  return urlAt(domain, ports, { ...options, isSecured: options.secured !== undefined });
}

function urlAt(
  host: string,
  { ports, ownPorts }: ExposedPorts,
  { tls, isSecured }: { tls: boolean; isSecured: boolean },
): string {
  const hostPorts = ports.map(({ hostPort }) => hostPort);
  if (hostPorts.length === 0) return "";
  const isTls = (port: number) =>
    ownPorts.includes(port) ? port === HTTPS_PORT : tls && port !== PLAIN_HTTP_PORT;
  const standard = [HTTPS_PORT, PLAIN_HTTP_PORT].filter((port) => hostPorts.includes(port));
  if (isSecured && standard.length > 0 && !ownPorts.includes(standard[0])) return `https://${host}`;
  const port = [...standard, ...hostPorts.sort((a, b) => a - b)].find((each) =>
    each !== HTTPS_PORT || isTls(each)
  );
  return port === undefined ? `${host}:${HTTPS_PORT}` : urlText(host, { port, isTls: isTls(port) });
}

/** Ports that by convention serve HTTP, and HTTP over TLS. */
const [HTTP_PORTS, HTTPS_PORTS] = [[PLAIN_HTTP_PORT, 3000, 8000, 8008, 8080], [HTTPS_PORT, 8443]];

/**
 * Returns a URL for one of these published TCP ports. The protocol is guessed from the port numbers. The
 * result is a plain `HOST:PORT` unless the host port is 80, or the container port is a conventional HTTP(S)
 * port.
 */
export function publishedUrl(host: string, ports: readonly PublishedMapping[]): string {
  const sorted = ports.toSorted((a, b) => a.hostPort - b.hostPort);
  const secure = sorted.find(({ containerPort }) => HTTPS_PORTS.includes(containerPort));
  const plain = sorted.find(({ hostPort, containerPort }) =>
    hostPort === PLAIN_HTTP_PORT || (hostPort !== HTTPS_PORT && HTTP_PORTS.includes(containerPort))
  );
  const web = secure?.hostPort === HTTPS_PORT ? secure : plain ?? secure;
  return web === undefined
    ? `${host}:${sorted[0].hostPort}`
    : urlText(host, { port: web.hostPort, isTls: web === secure });
}

function urlText(host: string, { port, isTls }: { port: number; isTls: boolean }): string {
  const isImplied = port === (isTls ? HTTPS_PORT : PLAIN_HTTP_PORT);
  return `${isTls ? "https" : "http"}://${host}${isImplied ? "" : `:${port}`}`;
}
