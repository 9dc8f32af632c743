import type { BufferPool } from "./io/buffers.ts";
import type { Closer } from "./io/closer.ts";
import type { Deadlines } from "./io/deadlines.ts";
import type { ProxyLimits } from "./limits.ts";
import type { TrustedProxies } from "./routing/forwarded.ts";
import type { RouteTable } from "./routing/route_table.ts";
import type { StaleRoutes } from "./routing/stale_routes.ts";
import type { WaitingRequests } from "./routing/waiting.ts";
import type { Clients } from "./rules/clients.ts";
import type { PasswordChecks } from "./rules/password_checks.ts";
import type { FairPool, PoolSlot } from "./io/fair_pool.ts";
import type { LocalWorkloads } from "./sleep/local_workloads.ts";
import type { AccessLog } from "./telemetry/access_log.ts";
import type { Counters } from "./telemetry/counters.ts";
import type { Notices } from "./telemetry/notices.ts";
import type { Sites } from "./tls/sites.ts";
import type { UpstreamPool } from "./upstream/pool.ts";

/** State that all connections of one worker share. */
export interface WorkerContext {
  readonly limits: ProxyLimits;
  readonly buffers: BufferPool;
  readonly deadlines: Deadlines;
  readonly closer: Closer;
  readonly counters: Counters;
  /** Access log of the worker; absent if requests are not logged. */
  readonly accessLog?: AccessLog;
  readonly notices: Notices;
  readonly upstreams: UpstreamPool;
  readonly workloads: LocalWorkloads;
  readonly stale: StaleRoutes;
  readonly waiting: WaitingRequests;
  /**
   * The worker's overall limit on open connections and streams. Each of the more specific connection pools
   * also takes a slot from this pool; see {@linkcode ProxyLimits.maxTotal}.
   */
  readonly total: FairPool;
  /** Pool that limits the total number of streams across all HTTP/2 connections. */
  readonly streams: FairPool;
  readonly routes: RouteTable;
  /** Domains with certificates; replaced after each change of the certificates. */
  sites: Sites;
  readonly now: () => number;
  /** Tests whether a client address is a trusted proxy. Replaced after each change of the settings. */
  isTrustedProxy: TrustedProxies;
  /** Whether the list of trusted proxies is currently unknown; see `SiteSettings.trustedProxies`. */
  areProxiesUnknown?: boolean;
  /**
   * Classifies client addresses for allow lists. Replaced after each change of the settings or of the
   * cluster's addresses.
   */
  clients: Clients;
  readonly passwords: PasswordChecks;
  /**
   * Whether a new proxy process is taking over. Each HTTP/1.1 response then tells the client to open a new
   * connection.
   */
  isRetiring?: boolean;
}

/** Properties of an accepted client connection. */
export interface ClientInfo {
  readonly address: string;
  readonly hostPort: number;
  /** Address and port that the client is connected to, as in a Host field; absent if the peer is another node. */
  readonly host?: string;
  readonly secure: boolean;
  /**
   * Whether the peer is or may be a trusted proxy, so that `X-Forwarded-*` and `Forwarded` headers are read.
   * The value can change while the connection is open.
   */
  readonly mayBeProxy?: boolean;
  /**
   * Set if the peer is the authenticated proxy of another node. The `Hypercore-Hop` header of each request
   * then identifies the real client.
   */
  readonly hop?: { node: string };
  /**
   * The connection's slot in the pool that limits the number of connections. For fair sharing, the slot
   * counts against the client and the workload of the latest request.
   */
  readonly slot?: PoolSlot;
}

/**
 * A client connection to a host port. Load balancers keep connections open for a long time, so {@linkcode
 * mayBeProxy} is reevaluated when the settings change.
 */
export class AcceptedClient implements ClientInfo {
  readonly address: string;
  readonly hostPort: number;
  readonly host: string;
  readonly secure: boolean;
  readonly slot: PoolSlot;
  readonly #context: Pick<WorkerContext, "isTrustedProxy" | "areProxiesUnknown">;
  #askedOf?: TrustedProxies;
  #isTrusted = false;

  constructor(
    { hostPort, host, secure, slot }: Pick<AcceptedClient, "hostPort" | "host" | "secure" | "slot">,
    context: Pick<WorkerContext, "isTrustedProxy" | "areProxiesUnknown">,
  ) {
    this.address = slot.client;
    this.hostPort = hostPort;
    this.host = host;
    this.secure = secure;
    this.slot = slot;
    this.#context = context;
  }

  get mayBeProxy(): boolean {
    const { isTrustedProxy, areProxiesUnknown = false } = this.#context;
    if (this.#askedOf !== isTrustedProxy) this.#isTrusted = isTrustedProxy(this.address);
    this.#askedOf = isTrustedProxy;
    return this.#isTrusted || areProxiesUnknown;
  }
}
