import { TimeSlices } from "../../../runtime/deno/time_slices.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { Tally } from "../../../runtime/lib/tally.ts";
import type { WorkerContext } from "../context.ts";
import { HopDialer } from "../hop/dialer.ts";
import { HopListener } from "../hop/listener.ts";
import { HopMembers } from "../hop/members.ts";
import { WindowBudget } from "../hop/mux/windows.ts";
import { HopSessions } from "../hop/sessions.ts";
import type { HopRefusal } from "../http_error.ts";
import { BufferPool } from "../io/buffers.ts";
import { Closer } from "../io/closer.ts";
import { Deadlines } from "../io/deadlines.ts";
import type { ProxyLimits } from "../limits.ts";
import { Listeners } from "../listeners.ts";
import { RelayListeners } from "../relay/listeners.ts";
import { Relays } from "../relay/relays.ts";
import { Balancer } from "../routing/balancer.ts";
import { trustedProxies } from "../routing/forwarded.ts";
import { candidates, RouteTable } from "../routing/route_table.ts";
import { StaleRoutes } from "../routing/stale_routes.ts";
import { WaitingRequests } from "../routing/waiting.ts";
import type { Link } from "../rpc/link.ts";
import { Clients } from "../rules/clients.ts";
import { PasswordChecks, type Verify } from "../rules/password_checks.ts";
import { FairPool } from "../io/fair_pool.ts";
import { LocalWorkloads } from "../sleep/local_workloads.ts";
import { AccessLog, type AccessLogOptions } from "../telemetry/access_log.ts";
import { Counters } from "../telemetry/counters.ts";
import type { RequestEntry } from "../telemetry/request_log.ts";
import { type Notice, Notices } from "../telemetry/notices.ts";
import type { ServiceRequests } from "../telemetry/service_requests.ts";
import { type SiteOptions, Sites, type TlsCertificates } from "../tls/sites.ts";
import type {
  ClusterAddresses,
  HopSettings,
  PortFailure,
  ProxyStats,
  RelayTable,
  RouteChanges,
  SiteSettings,
  StaleRoute,
  Upstream,
  WorkloadActivity,
  WorkloadRequests,
} from "../types.ts";
import { UpstreamPool } from "../upstream/pool.ts";

/**
 * How many times a proxy worker checks for expired timeouts within the duration of its shortest timeout. The
 * resulting interval is clamped between `MIN_SWEEP_MS` and `MAX_SWEEP_MS`.
 */
const SWEEPS_PER_DEADLINE = 4;
const MAX_SWEEP_MS = 500;
const MIN_SWEEP_MS = 10;

/** The settings of a worker, which never change. */
export interface WorkerSettings {
  limits: ProxyLimits;
  sites: SiteOptions;
  bindHosts: readonly string[];
  /** Number of workers that share the ports. */
  workers: number;
  accessLog?: AccessLogOptions;
}

/** Changed routes for HTTP, and the host ports to listen on. */
export interface WorkerRoutes {
  changes: RouteChanges;
  ports: readonly number[];
}

/** The methods that a worker can call in the main thread. */
export interface SupervisorCalls {
  stale(route: StaleRoute): void;
  notice(notice: Notice): void;
  /** Delivers complete lines of the access log. */
  access(lines: string): void;
  /** A request has arrived for the sleeping workload with this address, so the agent must wake the workload. */
  wanted(address: string): void;
  verify: Verify;
}

/**
 * A proxy worker thread, which has a separate event loop, listeners, upstream connections and counters. The
 * main thread calls these methods through `WorkerHandle.remote`. `Proxy` and `SleepingWorkloads` document
 * what the methods do.
 */
export class ProxyWorker {
  readonly #context: WorkerContext;
  #trustedProxies: NonNullable<SiteSettings["trustedProxies"]> = [];
  #addresses?: ClusterAddresses;
  readonly #listeners: Listeners;
  readonly #hopListener: HopListener;
  readonly #members = new HopMembers();
  readonly #sessions: HopSessions;
  readonly #relays: Relays;
  readonly #relayListeners: RelayListeners;
  readonly #balancer = new Balancer({ now: () => performance.now(), random: Math.random });
  /** Ids of the workloads that have routes. */
  readonly #routed = new Tally<string>();
  /**
   * The upstreams in the route table, each serialized as JSON. Pooled connections are kept only for these
   * upstreams.
   */
  readonly #upstreams = new Tally<string>();
  /** Addresses of this node's workloads that accept relayed connections. */
  #relayedAddresses: string[] = [];

  constructor(settings: WorkerSettings, supervisor: Link<SupervisorCalls>) {
    const slices = new TimeSlices();
    slices.shorten();
    const { limits, bindHosts } = settings;
    const now = () => performance.now();
    const buffers = new BufferPool();
    const counters = new Counters();
    const notices = new Notices({ counters, now, post: (notice) => supervisor.notify("notice", notice) });
    const deadlines = new Deadlines({
      sweepMs: sweepMs(limits),
      now,
      onFault: (error) => notices.fault(error),
    });
    // By default, an unhandled rejection terminates the thread and all its connections. Since it concerns only one connection, it
    // is reported instead.
    addEventListener("unhandledrejection", (event) => {
      event.preventDefault();
      notices.fault(event.reason);
    });
    const closer = new Closer({ deadlines, limits, counters });
    const dialer = new HopDialer(this.#members, closer);
    const budget = new WindowBudget();
    const hops = this.#sessions = new HopSessions({
      members: this.#members,
      dialer,
      limits,
      buffers,
      deadlines,
      closer,
      budget,
      now,
    });
    const workloads = new LocalWorkloads({
      limits,
      now,
      onRequest: (address) => supervisor.notify("wanted", address),
    });
    const verify: Verify = (password, hash) =>
      supervisor.call("verify", password, hash) as ReturnType<Verify>;
    const total = new FairPool(limits.maxTotal);
    const context = this.#context = {
      limits,
      buffers,
      deadlines,
      closer,
      counters,
      accessLog: settings.accessLog &&
        new AccessLog(settings.accessLog, (lines) => supervisor.notify("access", lines)),
      notices,
      upstreams: new UpstreamPool({ limits, buffers, deadlines, hops, workloads }),
      workloads,
      stale: new StaleRoutes({ now, report: (route) => supervisor.notify("stale", route) }),
      waiting: new WaitingRequests(limits, counters),
      total,
      streams: new FairPool(limits.maxOpenStreams, total),
      routes: new RouteTable([], { balancer: this.#balancer }),
      sites: new Sites({ domains: [] }, settings.sites),
      now,
      isTrustedProxy: trustedProxies([]),
      clients: new Clients([]),
      passwords: new PasswordChecks(verify),
    };
    const relays = this.#relays = new Relays({
      context,
      balancer: new Balancer({ now, random: Math.random }),
    });
    this.#relayListeners = new RelayListeners({ relays, bindHosts, workers: settings.workers });
    this.#listeners = new Listeners({
      context,
      bindHosts,
      workers: settings.workers,
      maxConnections: limits.maxConnections,
    });
    this.#hopListener = new HopListener({
      context,
      members: this.#members,
      workers: settings.workers,
      maxConnections: limits.maxHopConnections,
      maxOpenings: limits.maxHopOpenings,
      budget,
    });
  }

  update({ changes, ports }: WorkerRoutes): Promise<PortFailure[]> {
    const context = this.#context;
    const removedIds: string[] = [];
    context.routes.update(changes);
    let hasOtherUpstreams = false;
    for (const [key, { routes }] of changes) {
      for (const id of this.#routed.set(key, routes.map(({ id }) => id)).removed) removedIds.push(id);
      const texts = routes.flatMap(candidates).map((upstream) => JSON.stringify(upstream));
      const { added, removed } = this.#upstreams.set(key, texts);
      hasOtherUpstreams ||= added.length + removed.length > 0;
    }
    // Discard a workload's load-balancing counters only if it has no route left. A route that was removed
    // from one group of routes may have been added to another.
    for (const id of removedIds.filter((id) => !this.#routed.has(id))) this.#balancer.forget(id);
    if (removedIds.length > 0) context.counters.workloads.retain(this.#routed);
    const local = [...changes.values()].flatMap(({ routes }) => routes).filter(({ upstream }) =>
      upstream.kind === "tcp"
    );
    if (hasOtherUpstreams || local.length > 0) this.#retainUpstreams();
    for (const { upstream, startedAtMs } of local) {
      if (startedAtMs !== undefined) {
        context.workloads.started(upstream.hostname, { startedAtMs, nowMs: Date.now() });
      }
    }
    context.stale.changed();
    context.waiting.routesChanged();
    return this.#listeners.apply(ports);
  }

  applyRelays(table: RelayTable): Promise<PortFailure[]> {
    this.#relayedAddresses = table.workloads.map(({ address }) => address);
    this.#retainUpstreams();
    const failures = this.#relayListeners.apply(table);
    this.#relays.apply(table); // this also wakes the relayed connections that are waiting for a new relay table
    return failures;
  }

  #retainUpstreams(): void {
    const { upstreams, workloads } = this.#context;
    const used = Array.from(this.#upstreams.keys(), (text): Upstream => JSON.parse(text));
    const addresses = used.flatMap((upstream) => upstream.kind === "tcp" ? [upstream.hostname] : []);
    // Drop the state of workloads and upstream connections that are no longer used. Do the workloads first,
    // because `upstreams.retain` reads their state to detect addresses that now belong to a different
    // workload.
    workloads.retain(new Set([...addresses, ...this.#relayedAddresses]));
    upstreams.retain(used);
  }

  /**
   * Sets this node's identity for connections to other nodes' proxies, and opens the port for connections
   * from them. If the port cannot be opened, the previous identity stays in use.
   */
  async setHop(identity: HopSettings): Promise<PortFailure[]> {
    try {
      await this.#hopListener.setIdentity(identity);
      this.#sessions.closeRevoked();
      if (identity.lostAddress !== undefined) this.#sessions.closeFrom(identity.lostAddress);
      return [];
    } catch (error) {
      return [{ hostPort: identity.port, reason: reasonOf(error) }];
    }
  }

  /** Replaces the TLS listeners. The old listeners stay open until {@linkcode closeReplaced}. */
  setCertificates(certificates: TlsCertificates): Promise<PortFailure[]> {
    this.#context.sites = this.#context.sites.with(certificates);
    return this.#listeners.renew(certificates.version);
  }

  closeReplaced(): Promise<void> {
    return this.#listeners.closeReplaced();
  }

  setChallenges(challenges: ReadonlyMap<string, string>): void {
    this.#context.sites.challenges = challenges;
  }

  setClusterAddresses(addresses: ClusterAddresses): void {
    this.#context.clients = new Clients(this.#trustedProxies, this.#addresses = addresses);
  }

  setSiteSettings(
    { baseDomain, suspendedBaseDomain, areUrlsPublic, e2bHosts, hstsSeconds, trustedProxies: trusted = [] }:
      SiteSettings,
  ): void {
    const context = this.#context;
    Object.assign(context.routes, { baseDomain, suspendedBaseDomain, areUrlsPublic, e2bHosts });
    context.sites.hstsSeconds = hstsSeconds;
    context.areProxiesUnknown = trusted === "unknown";
    context.isTrustedProxy = trustedProxies(trusted === "unknown" ? [] : trusted);
    context.clients = new Clients(this.#trustedProxies = trusted, this.#addresses);
  }

  use(address: string): WorkloadActivity {
    return this.#context.workloads.use(address);
  }

  hold(address: string): WorkloadActivity {
    const { workloads, upstreams } = this.#context;
    const activity = workloads.use(address);
    workloads.hold(address);
    upstreams.closeIdle(workloads.of(address));
    return activity;
  }

  release(address: string, to: string): void {
    this.#context.workloads.release(address, to);
  }

  refuse(address: string, reason?: string, hop?: HopRefusal): void {
    this.#context.workloads.refuse(address, reason, hop);
  }

  drain(address: string, timeoutMs: number): Promise<void> {
    return this.#context.workloads.drain(address, timeoutMs);
  }

  stats(): ProxyStats {
    return this.#context.counters.snapshot();
  }

  requests(): WorkloadRequests[] {
    return this.#context.counters.workloads.snapshot();
  }

  takeRequestLog(): RequestEntry[] {
    return this.#context.counters.requestLog.take();
  }

  takeServiceRequests(): ServiceRequests[] {
    return this.#context.counters.services.take();
  }

  /**
   * Closes this worker's listeners so that a new proxy process takes over. Active clients are first told to
   * reconnect, because closing an idle connection immediately could fail a request that is just being sent.
   */
  async retire(): Promise<void> {
    this.#context.isRetiring = true;
    await sleep(this.#context.limits.handOverMs);
    await Promise.all([
      this.#listeners.apply([]),
      this.#relayListeners.stop(),
      this.#hopListener.stopListening(),
    ]);
  }

  isBusy(): boolean {
    const { counters, closer } = this.#context;
    return counters.openConnections + counters.openRelays > 0 || this.#hopListener.hasConnections ||
      closer.isBusy;
  }

  /** Closes the listeners, waits up to the grace period for requests in flight, then closes all connections. */
  async stop(): Promise<void> {
    const { limits, accessLog, closer, deadlines } = this.#context;
    this.#relays.stop();
    await Promise.all([
      this.#relayListeners.stop(),
      this.#listeners.stop(limits.shutdownGraceMs),
      this.#hopListener.stop(limits.shutdownGraceMs),
    ]);
    accessLog?.flush();
    closer.stop();
    deadlines.stop();
  }
}

function sweepMs(limits: ProxyLimits): number {
  const shortest = Math.min(
    limits.handshakeTimeoutMs,
    limits.headTimeoutMs,
    limits.keepAliveTimeoutMs,
    limits.idleTimeoutMs,
    limits.responseTimeoutMs,
    limits.lingerTimeoutMs,
    limits.upstreamIdleTimeoutMs,
  );
  return Math.max(MIN_SWEEP_MS, Math.min(MAX_SWEEP_MS, shortest / SWEEPS_PER_DEADLINE));
}
