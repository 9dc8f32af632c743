/// <reference lib="deno.worker" />
import { TimeSlices } from "../../../runtime/deno/time_slices.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { WorkerContext } from "../context.ts";
import { HopDialer } from "../hop/dialer.ts";
import { type HandshakeAnswer, WorkerHandshakes } from "../hop/handshake.ts";
import { HopListener } from "../hop/listener.ts";
import { WindowBudget } from "../hop/mux/windows.ts";
import { HopSessions } from "../hop/sessions.ts";
import { BufferPool } from "../io/buffers.ts";
import { Closer } from "../io/closer.ts";
import { Deadlines } from "../io/deadlines.ts";
import type { ProxyLimits } from "../limits.ts";
import { Listeners } from "../listeners.ts";
import { RelayDialer } from "../relay/dialer.ts";
import { RelayListeners } from "../relay/listeners.ts";
import { Relays } from "../relay/relays.ts";
import { Balancer } from "../routing/balancer.ts";
import { trustedProxies } from "../routing/forwarded.ts";
import { candidates, RouteTable } from "../routing/route_table.ts";
import { StaleRoutes } from "../routing/stale_routes.ts";
import { Shares } from "../shares.ts";
import { LocalWorkloads } from "../sleep/local_workloads.ts";
import { AccessLog } from "../telemetry/access_log.ts";
import { Counters } from "../telemetry/counters.ts";
import { Notices } from "../telemetry/notices.ts";
import { Sites } from "../tls/sites.ts";
import type { PortFailure, Upstream, WorkloadActivity } from "../types.ts";
import { UpstreamPool } from "../upstream/pool.ts";
import type { WorkerNews, WorkerReply, WorkerRequest } from "./messages.ts";

/**
 * Number of checks for expired timeouts during the shortest timeout. The resulting interval between checks is clamped to the limits
 * below.
 */
const SWEEPS_PER_DEADLINE = 4;
const MAX_SWEEP_MS = 500;
const MIN_SWEEP_MS = 10;

/** A proxy thread with its own event loop, listeners, upstream connections and counters. */
class ProxyWorker {
  readonly handshakes = new WorkerHandshakes((question) => self.postMessage(question));
  #context?: WorkerContext;
  #listeners?: Listeners;
  #hops?: HopListener;
  #dialer?: HopDialer;
  #sessions?: HopSessions;
  #relays?: { open: Relays; listeners: RelayListeners };
  #baseDomain?: string;
  readonly #balancer = new Balancer({ now: () => performance.now(), random: Math.random });
  /**
   * Upstreams whose pooled connections are kept: `routes` are all upstreams in the route table, `relays` are the other nodes in the
   * relay table.
   */
  #upstreams: { routes: Upstream[]; relays: Upstream[] } = { routes: [], relays: [] };
  /** Addresses of this node's workloads that accept relayed connections. */
  #relayedAddresses: string[] = [];

  async handle(request: WorkerRequest): Promise<WorkerReply> {
    switch (request.type) {
      case "start":
        this.#start(request);
        return { type: "done", id: request.id, failures: [] };
      case "apply":
        return { type: "done", id: request.id, failures: await this.#apply(request) };
      case "certificates":
        return { type: "done", id: request.id, failures: await this.#setCertificates(request) };
      case "closeReplaced":
        await this.#started().listeners.closeReplaced();
        return { type: "done", id: request.id, failures: [] };
      case "challenges":
        this.#started().context.sites.challenges = request.challenges;
        return { type: "done", id: request.id, failures: [] };
      case "relay":
        return { type: "done", id: request.id, failures: await this.#relay(request) };
      case "hop":
        return { type: "done", id: request.id, failures: await this.#setHop(request) };
      case "sleep":
        return { type: "use", id: request.id, use: this.#changeSleep(request) };
      case "drain":
        await this.#started().context.workloads.drain(request.address, request.timeoutMs);
        return { type: "done", id: request.id, failures: [] };
      case "stats":
        return { type: "stats", id: request.id, stats: this.#started().context.counters.snapshot() };
      case "requests": {
        const { workloads } = this.#started().context.counters;
        return { type: "requests", id: request.id, workloads: workloads.snapshot() };
      }
      case "stop": {
        const { context, listeners, hops, relays } = this.#started();
        relays.open.stop();
        await Promise.all([
          relays.listeners.stop(),
          listeners.stop(context.limits.shutdownGraceMs),
          hops.stop(context.limits.shutdownGraceMs),
        ]);
        context.accessLog?.flush();
        context.closer.stop();
        context.deadlines.stop();
        return { type: "done", id: request.id, failures: [] };
      }
    }
  }

  #start(request: Extract<WorkerRequest, { type: "start" }>): void {
    using slices = new TimeSlices();
    slices.shorten();
    const { limits, http2, bindHosts, baseDomain } = request;
    const now = () => performance.now();
    const buffers = new BufferPool();
    const counters = new Counters();
    const notices = new Notices({
      counters,
      now,
      post: (notice) => self.postMessage({ type: "notice", notice } satisfies WorkerNews),
    });
    const deadlines = new Deadlines({
      sweepMs: sweepMs(limits),
      now,
      onFault: (error) => notices.fault(error),
    });
    // By default, an unhandled rejection terminates the thread and all its connections. Since it concerns only one connection, it
    // is reported instead.
    self.addEventListener("unhandledrejection", (event) => {
      event.preventDefault();
      notices.fault(event.reason);
    });
    const closer = new Closer({ deadlines, limits, counters });
    const dialer = this.#dialer = new HopDialer(closer);
    const windows = new WindowBudget();
    const hops = new HopSessions({ dialer, limits, buffers, deadlines, closer, budget: windows, now });
    this.#sessions = hops;
    const workloads = new LocalWorkloads({
      limits,
      now,
      onRequest: (address) => self.postMessage({ type: "wanted", address } satisfies WorkerNews),
    });
    this.#baseDomain = baseDomain;
    const total = new Shares(limits.maxTotal);
    this.#context = {
      limits,
      buffers,
      deadlines,
      closer,
      counters,
      accessLog: request.accessLog && new AccessLog(request.accessLog, (lines) => {
        self.postMessage({ type: "access", lines } satisfies WorkerNews);
      }),
      notices,
      upstreams: new UpstreamPool({ limits, buffers, deadlines, hops, workloads }),
      workloads,
      stale: new StaleRoutes({
        waitMs: limits.staleRouteWaitMs,
        maxWaits: limits.maxStaleWaits,
        now,
        report: (route) => self.postMessage({ type: "stale", route } satisfies WorkerNews),
      }),
      total,
      streams: new Shares(limits.maxOpenStreams, total),
      routes: new RouteTable([], { baseDomain }),
      sites: new Sites({ domains: [] }, request.sites),
      now,
      isTrustedProxy: trustedProxies(request.trustedProxies),
    };
    const relays = new Relays({
      context: this.#context,
      dialer: new RelayDialer({ limits, hops, workloads }),
      balancer: new Balancer({ now, random: Math.random }),
    });
    const relayListeners = new RelayListeners({ relays, bindHosts });
    this.#relays = { open: relays, listeners: relayListeners };
    this.#listeners = new Listeners({
      context: this.#context,
      http2,
      onCrowded: () => self.postMessage({ type: "crowded" } satisfies WorkerNews),
      bindHosts,
      workers: request.workers,
      maxConnections: limits.maxConnections,
      relays,
      relayed: (hostPort) => relayListeners.destination(hostPort),
    });
    this.#hops = new HopListener({
      context: this.#context,
      relays,
      beginHandshake: this.handshakes.begin,
      maxConnections: limits.maxHopConnections,
      maxOpenings: limits.maxHopOpenings,
      budget: windows,
    });
  }

  #apply(
    { routes, outages, services, ports }: Extract<WorkerRequest, { type: "apply" }>,
  ): Promise<PortFailure[]> {
    const { context, listeners } = this.#started();
    const balancer = this.#balancer;
    context.routes = new RouteTable(routes, {
      baseDomain: this.#baseDomain,
      outages,
      services: { list: services, balancer },
    });
    const ids = new Set(routes.map(({ id }) => id));
    balancer.retain(ids);
    context.counters.workloads.retain(ids);
    this.#upstreams.routes = routes.flatMap(candidates);
    this.#retainUpstreams();
    for (const { upstream, startedAtMs } of routes) {
      if (upstream.kind !== "tcp" || startedAtMs === undefined) continue;
      context.workloads.started(upstream.hostname, { startedAtMs, nowMs: Date.now() });
    }
    context.stale.changed();
    return listeners.apply(ports);
  }

  #changeSleep({ address, change }: Extract<WorkerRequest, { type: "sleep" }>): WorkloadActivity {
    const { workloads, upstreams } = this.#started().context;
    const use = workloads.use(address);
    if (change?.kind === "hold") {
      workloads.hold(address);
      upstreams.closeIdle(workloads.of(address));
    }
    if (change?.kind === "release") workloads.release(address, change.to);
    if (change?.kind === "refuse") workloads.refuse(address, change.reason);
    return use;
  }

  #setCertificates(
    { certificates }: Extract<WorkerRequest, { type: "certificates" }>,
  ): Promise<PortFailure[]> {
    const { context, listeners } = this.#started();
    context.sites = context.sites.with(certificates);
    return listeners.renew(certificates.version);
  }

  #relay({ table }: Extract<WorkerRequest, { type: "relay" }>): Promise<PortFailure[]> {
    const { relays } = this.#started();
    const targets = [...table.services, ...table.published].flatMap(({ targets }) => targets);
    this.#relayedAddresses = table.workloads.map(({ address }) => address);
    this.#upstreams.relays = targets.map(({ upstream }) => upstream).filter((one) => one.kind === "peer");
    this.#retainUpstreams();
    const failures = relays.listeners.apply(table);
    relays.open.apply(table); // notifies connections that wait for a new table
    return failures;
  }

  #retainUpstreams(): void {
    const { routes, relays } = this.#upstreams;
    const { context: { upstreams, workloads }, dialer } = this.#started();
    const used = [...routes, ...relays];
    const addresses = routes.flatMap((upstream) => upstream.kind === "tcp" ? [upstream.hostname] : []);
    workloads.retain(new Set([...addresses, ...this.#relayedAddresses])); // first, because it detects addresses that have a new workload
    upstreams.retain(used);
    if (used.some(({ kind }) => kind === "peer")) dialer.prepare();
  }

  async #setHop({ identity, fingerprint }: Extract<WorkerRequest, { type: "hop" }>): Promise<PortFailure[]> {
    const { hops, dialer } = this.#started();
    try {
      await hops.setIdentity(identity, fingerprint);
      dialer.beginHandshake = this.handshakes.begin;
      this.#sessions!.setRevoked(identity.revoked ?? []);
      if (identity.lostAddress !== undefined) this.#sessions!.closeFrom(identity.lostAddress);
      return [];
    } catch (error) {
      return [{ hostPort: identity.port, reason: reasonOf(error) }];
    }
  }

  #started() {
    const context = this.#context, listeners = this.#listeners, relays = this.#relays;
    const hops = this.#hops, dialer = this.#dialer;
    if (!context || !listeners || !relays || !hops || !dialer) {
      throw new Error("the worker has not been started");
    }
    return { context, listeners, relays, hops, dialer };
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

const worker = new ProxyWorker();
self.addEventListener("message", ({ data }: MessageEvent<WorkerRequest | HandshakeAnswer>) => {
  if (data.type === "handshakeStep") return worker.handshakes.receive(data);
  worker.handle(data).then((reply) => self.postMessage(reply), (error) => reportError(error));
});
