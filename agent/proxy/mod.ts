/**
 * The node's proxy. It forwards HTTP requests to workloads on this node or, in one hop, on another node, and
 * relays the traffic that the kernel cannot forward. It runs in a separate process (`process/`). This file is
 * the main thread, which supervises the workers (`workers/`) and sends them the routes. A request goes from
 * `listeners.ts` through `http1/connection.ts` or `http2/stream.ts` to `upstream/exchange.ts`. A request from
 * another node arrives in `hop/listener.ts`.
 */

import { isDeepStrictEqual } from "node:util";
import { Mutex } from "async-mutex";
import type { KeyPair } from "../../runtime/deno/listeners.ts";
import { moduleUrl } from "../../runtime/deno/modules.ts";
import { backoffMs } from "../../runtime/lib/backoff.ts";
import { Tally } from "../../runtime/lib/tally.ts";
import { NAME_SERVER_PORT } from "../../runtime/lib/hosts.ts";
import { DnsServer } from "./dns/dns_server.ts";
import { DEFAULT_LIMITS, HTTPS_PORT, PLAIN_HTTP_PORT, type ProxyLimits, workerLimits } from "./limits.ts";
import { NameResolver } from "./names/name_resolver.ts";
import type { LookUp, NameTable } from "./names/table.ts";
import { PortChecks, portKey, portsOf, without, withoutUdp } from "./ports.ts";
import { hostPortsOf, storeGroups, UNGROUPED } from "./routing/route_groups.ts";
import { PasswordThread } from "./rules/password_thread.ts";
import { SleepingInWorkers } from "./sleep/sleeping_workloads.ts";
import { sumStats } from "./telemetry/counters.ts";
import { type RequestEntry, RequestLog } from "./telemetry/request_log.ts";
import { ServiceCounters, type ServiceRequests } from "./telemetry/service_requests.ts";
import { followCertificateFiles } from "./tls/certificate_files.ts";
import { HandOvers } from "./tls/hand_overs.ts";
import type {
  ApplyOptions,
  ClusterAddresses,
  DomainCertificate,
  HopSettings,
  ListenOptions,
  PortFailure,
  ProxyOptions,
  ProxyStats,
  RelayPort,
  RelayTable,
  ReplaceableProxy,
  Route,
  RouteChanges,
  RouteGroup,
  SiteSettings,
  WorkloadRequests,
} from "./types.ts";
import { WorkerHandle } from "./workers/handle.ts";

export {
  addCounts,
  MAX_SERVICES,
  noRequests,
  OTHER_SERVICES,
  type RequestCounts,
  SERVICE_BOUNDS_SECONDS,
} from "./telemetry/service_requests.ts";
export { portKey } from "./ports.ts";
export { DEFAULT_LIMITS, HTTPS_PORT, PLAIN_HTTP_PORT, type ProxyLimits } from "./limits.ts";
export type { NameClient, NameTable } from "./names/table.ts";
export { AccessLogFile } from "./telemetry/access_log_file.ts";
export { ownerOf, type RequestEntry, RequestLog } from "./telemetry/request_log.ts";
export { percentileMs, sumByWorkload } from "./telemetry/counters.ts";
export type * from "./types.ts";

const MAX_WORKERS = 64;
/**
 * Base delay of the exponential backoff before a crashed worker is restarted, milliseconds. The backoff is reset once a worker has
 * run for `STABLE_AFTER_MS`.
 */
const FIRST_BACKOFF_MS = 100;
const MAX_BACKOFF_MS = 10_000;
const STABLE_AFTER_MS = 60_000;

/**
 * Starts the proxy and the worker threads. No port is open yet. Throws an Error if the certificate is not
 * usable.
 */
export async function openProxy(options: ProxyOptions): Promise<ReplaceableProxy> {
  const supervisor = new Supervisor(options);
  try {
    await supervisor.start();
  } catch (error) {
    await supervisor[Symbol.asyncDispose]();
    throw error;
  }
  return supervisor;
}

/**
 * Result of sending settings to a worker: the ports that the worker could not open, or undefined if the
 * worker has crashed.
 */
type Sent = Promise<PortFailure[] | undefined>;

interface Slot {
  handle?: WorkerHandle;
  startedMs: number;
  /** Number of restarts since the worker last ran for `STABLE_AFTER_MS`. */
  restarts: number;
  timer?: ReturnType<typeof setTimeout>;
}

/**
 * The main thread's part of the proxy: distributes the route table, sums counters and restarts crashed
 * workers. It also runs the name server, but forwards no other traffic.
 */
class Supervisor implements ReplaceableProxy {
  readonly #slots: Slot[];
  readonly #limits: ProxyLimits;
  readonly sleeping = new SleepingInWorkers(() => this.#running());
  readonly #reserved = new Map<number, number>();
  readonly #checks = new PortChecks();
  readonly #groups = new Map<string, RouteGroup>();
  /**
   * The host ports that currently have a route to a workload. In contrast, `#usedPorts` also counts the ports
   * of unavailable workloads.
   */
  readonly #routedPorts = new Tally<number>();
  readonly #usedPorts = new Tally<number>();
  #listening: ListenOptions = {};
  #ports = new Set<number>();
  #relays: RelayTable = { published: [], workloads: [] };
  /**
   * The last applied relay table as JSON, to skip unchanged tables. Undefined if a port could not be opened, so that the next call
   * retries it.
   */
  #appliedRelays?: string;
  #certificateFiles?: Disposable;
  #defaultCertificate?: KeyPair;
  #domains: readonly DomainCertificate[] = [];
  #challenges: ReadonlyMap<string, string> = new Map();
  #addresses?: ClusterAddresses;
  #siteSettings?: SiteSettings;
  /**
   * Number that identifies the current set of TLS certificates, so that workers can tell when it has changed.
   * See `TlsCertificates` in `agent/proxy/tls/sites.ts`.
   */
  #version = 1;
  readonly #handOvers: HandOvers;
  readonly #names = new NameResolver((client, name) => this.lookUp?.(client, name));
  lookUp?: LookUp;
  #dns?: DnsServer;
  readonly #passwords: PasswordThread;
  /** Summed counters of workers that have crashed. */
  #past: ProxyStats[] = [];
  #hop?: HopSettings;
  /** Applies changes to the proxy one at a time. */
  readonly #queue = new Mutex();
  #isRetired = false;
  #closed = false;

  constructor(private readonly options: ProxyOptions) {
    const count = Math.min(MAX_WORKERS, options.workers);
    this.#slots = Array.from({ length: count }, () => ({ startedMs: 0, restarts: 0 }));
    const limits = { ...DEFAULT_LIMITS, ...options.limits };
    this.#limits = workerLimits(limits, { workers: count, openFiles: options.openFiles ?? Infinity });
    this.#passwords = new PasswordThread({ createWorker: newWorker, log: options.log });
    this.#handOvers = new HandOvers({
      openMs: limits.replacedListenerMs,
      serially: (action) => this.#queue.runExclusive(action),
      open: () => this.#replaceListeners(),
      close: () => Promise.all(this.#running().map(({ remote }) => remote.closeReplaced())),
      log: options.log,
    });
  }

  async start(): Promise<void> {
    this.#certificateFiles = await followCertificateFiles(this, this.options);
    await Promise.all(this.#slots.map((slot) => this.#startWorker(slot)));
  }

  update(changes: RouteChanges, options: ListenOptions = {}): Promise<PortFailure[]> {
    return this.#queue.runExclusive(async () => {
      const changed = structuredClone(
        new Map(changes.entries().filter(([key, group]) => !isDeepStrictEqual(group, this.#groups.get(key)))),
      );
      storeGroups(this.#groups, changed);
      for (const [key, group] of changed) {
        this.#routedPorts.set(key, hostPortsOf({ routes: group.routes }));
        this.#usedPorts.set(key, hostPortsOf(group));
      }
      this.#listening = options;
      for (const hostPort of this.#reserved.keys()) {
        if (this.#routedPorts.has(hostPort)) this.#reserved.delete(hostPort);
      }
      return await this.#distribute(changed);
    });
  }

  apply(
    routes: readonly Route[],
    { outages, services, ...options }: ApplyOptions = {},
  ): Promise<PortFailure[]> {
    return this.update(new Map([[UNGROUPED, { routes, outages, services }]]), options);
  }

  async reserve(hostPort: number): Promise<{ release(): Promise<void> }> {
    await this.#queue.runExclusive(async () => {
      this.#reserved.set(hostPort, (this.#reserved.get(hostPort) ?? 0) + 1);
      const failure = (await this.#updatePorts()).find((one) => one.hostPort === hostPort);
      if (!failure) return;
      this.#unreserve(hostPort);
      throw new Error(`Cannot open host port "${hostPort}": ${failure.reason}`);
    });
    let released = false;
    return {
      release: async () => {
        if (released) return;
        released = true;
        await this.#queue.runExclusive(async () => {
          this.#unreserve(hostPort);
          await this.#updatePorts();
        });
      },
    };
  }

  async setHop(identity: HopSettings): Promise<void> {
    await this.#queue.runExclusive(async () => {
      const before = this.#hop;
      const { bindHosts, port } = identity;
      const isOpen = before?.port === port && before.bindHosts.join() === bindHosts.join();
      const taken = isOpen
        ? undefined
        : await this.#checks.problem({ hostPort: port, protocol: "tcp" }, bindHosts);
      const [failure] = taken ? [{ reason: taken }] : await this.#sendHop(identity);
      if (!failure) {
        this.#hop = identity;
        return;
      }
      if (!taken && before) await this.#sendHop(before);
      throw new Error(`Cannot open proxy port "${port}" for other nodes: ${failure.reason}`);
    });
  }

  checkPort(port: RelayPort): Promise<PortFailure[]> {
    return this.#queue.runExclusive(() => {
      const { bindHosts } = this.options;
      const open = this.#relays.published.find((each) => portKey(each) === portKey(port))?.hosts;
      const hosts = open && port.hosts?.filter((host) => !open.includes(host));
      return hosts
        ? this.#checks.failures([{ ...port, hosts }], bindHosts, () => undefined)
        : this.#relayFailures([port]);
    });
  }

  applyRelays(table: RelayTable): Promise<PortFailure[]> {
    return this.#queue.runExclusive(async () => {
      // Do nothing if the table of relayed ports is unchanged. The agent sends this table together with the
      // HTTP routes after each change, but usually only the routes have changed.
      const text = JSON.stringify(table);
      if (text === this.#appliedRelays) return [];
      this.#appliedRelays = undefined;
      const failures = await this.#relayFailures(table.published);
      this.#relays = without(structuredClone(table), failures);
      const failed = await this.#toAll((handle) => this.#sendRelays(handle));
      if (failed.length === 0) {
        if (failures.length === 0) this.#appliedRelays = text;
        return failures;
      }
      this.#relays = without(this.#relays, failed);
      await this.#toAll((handle) => this.#sendRelays(handle));
      return [...failures, ...failed];
    });
  }

  /**
   * Returns the published ports on which the proxy cannot listen to relay connections to workloads, each with
   * the reason. Ports that are already open are skipped.
   */
  async #relayFailures(ports: readonly RelayPort[]): Promise<PortFailure[]> {
    const open = portsOf(this.#relays);
    const added = ports.filter((port) => !open.has(portKey(port)));
    return await this.#checks.failures(added, this.options.bindHosts, ({ hostPort, protocol }) => {
      return protocol === "tcp" && this.#ports.has(hostPort) ? "the port serves HTTP" : undefined;
    });
  }

  /** Sends the relay table to a worker. Only the first worker receives the UDP ports, because workers cannot share them. */
  #sendRelays(handle: WorkerHandle): Sent {
    const isFirst = handle === this.#slots[0].handle;
    return handle.remote.applyRelays(isFirst ? this.#relays : withoutUdp(this.#relays));
  }

  async drain(address: string, timeoutMs: number): Promise<void> {
    await Promise.all(this.#running().map((handle) => handle.drain(address, timeoutMs)));
  }

  async setDefaultCertificate(pair: KeyPair | undefined): Promise<void> {
    if (isDeepStrictEqual(pair, this.#defaultCertificate)) return;
    this.#defaultCertificate = pair;
    if (this.#ports.size > 0) await this.#handOvers.request();
    else await this.#queue.runExclusive(() => this.#replaceListeners());
  }

  setCertificates(certificates: readonly DomainCertificate[]): Promise<void> {
    this.#domains = certificates;
    return this.#handOvers.request();
  }

  setChallenges(challenges: ReadonlyMap<string, string>): Promise<PortFailure[]> {
    this.#challenges = challenges;
    return this.#queue.runExclusive(async () => {
      await Promise.all(this.#slots.map(({ handle }) => handle?.remote.setChallenges(challenges)));
      return this.#challengePorts().every((port) => this.#ports.has(port)) ? [] : await this.#distribute();
    });
  }

  setClusterAddresses(addresses: ClusterAddresses): Promise<void> {
    return this.#queue.runExclusive(async () => {
      if (isDeepStrictEqual(addresses, this.#addresses)) return;
      this.#addresses = addresses;
      await Promise.all(this.#running().map(({ remote }) => remote.setClusterAddresses(addresses)));
    });
  }

  setSiteSettings(settings: SiteSettings): Promise<void> {
    return this.#queue.runExclusive(async () => {
      this.#siteSettings = settings;
      await Promise.all(this.#running().map(({ remote }) => remote.setSiteSettings(settings)));
    });
  }

  setNames(change: Partial<NameTable>): Promise<void> {
    const { nameServer: hostname, log } = this.options;
    this.#names.set(change);
    if (hostname !== undefined && change.clients && !this.#dns && !this.#closed) {
      const resolve = (container: string, name: string) => this.#names.resolve(container, name);
      this.#dns = new DnsServer({ hostname, port: NAME_SERVER_PORT, resolve, log });
      this.#dns.start();
    }
    return Promise.resolve();
  }

  offerPorts(): number[] {
    if (this.#isRetired) return [];
    this.#dns?.share(true);
    const relayed = withoutUdp(this.#relays).published.map(({ hostPort }) => hostPort);
    return [...this.#ports, ...relayed, ...this.#hop ? [this.#hop.port] : []];
  }

  inheritPorts(ports: readonly number[]): void {
    this.#checks.inherited = new Set(ports.map((hostPort) => portKey({ hostPort, protocol: "tcp" })));
  }

  async closeUdpPorts(): Promise<void> {
    if (!this.#isRetired) await this.applyRelays(withoutUdp(this.#relays));
  }

  retire(): Promise<void> {
    return this.#queue.runExclusive(async () => {
      if (this.#isRetired) return;
      await Promise.all(this.#running().map(({ remote }) => remote.retire()));
      this.#isRetired = true;
      void this.#dns?.retire();
    });
  }

  ownPorts(): void {
    this.inheritPorts([]);
    this.#dns?.share(false);
  }

  async isBusy(): Promise<boolean> {
    const workers = await Promise.all(this.#running().map(({ remote }) => remote.isBusy()));
    return workers.includes(true) || this.#dns?.isBusy === true;
  }

  async stats(): Promise<ProxyStats> {
    const live = await Promise.all(this.#running().map((handle) => handle.stats()));
    return sumStats([...this.#past, ...live.filter((one) => one !== undefined)]);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    if (this.#closed) return;
    this.#closed = true;
    this.#certificateFiles?.[Symbol.dispose]();
    await this.#handOvers[Symbol.asyncDispose]();
    await this.#queue.runExclusive(() => {}); // Wait for queued changes to the proxy's workers before stopping them.
    await Promise.all(this.#slots.map(async (slot) => {
      clearTimeout(slot.timer);
      await slot.handle?.stop(this.#limits.shutdownGraceMs);
    }));
    this.#passwords[Symbol.dispose]();
    await this.#dns?.[Symbol.asyncDispose]();
  }

  async requests(): Promise<WorkloadRequests[]> {
    const counters = await Promise.all(this.#running().map(({ remote }) => remote.requests()));
    return counters.flatMap((workloads) => workloads ?? []);
  }

  async takeRequestLog(): Promise<RequestEntry[]> {
    const taken = await Promise.all(this.#running().map(({ remote }) => remote.takeRequestLog()));
    const log = new RequestLog();
    for (const entry of taken.flatMap((entries) => entries ?? []).sort((a, b) => a.atMs - b.atMs)) {
      log.add(entry);
    }
    return log.take();
  }

  async takeServiceRequests(): Promise<ServiceRequests[]> {
    const taken = await Promise.all(this.#running().map(({ remote }) => remote.takeServiceRequests()));
    const sums = new ServiceCounters();
    for (const requests of taken.flatMap((services) => services ?? [])) sums.add(requests);
    return sums.take();
  }

  /**
   * Returns the workers that have started. A call to a worker that is still loading modules would time out,
   * and the worker would be terminated.
   */
  #running(): WorkerHandle[] {
    return this.#slots.flatMap(({ handle }) => handle?.isStarted ? [handle] : []);
  }

  #wantedPorts(): Set<number> {
    if (this.#isRetired) return new Set();
    const { isInternal, closedPorts = [] } = this.#listening;
    return new Set([
      ...isInternal ? [] : this.#usedPorts.keys().filter((hostPort) => !closedPorts.includes(hostPort)),
      ...this.#reserved.keys(),
      ...this.#challengePorts(),
    ]);
  }

  /**
   * Opens and closes host ports as needed. Does not contact the worker threads if exactly the wanted ports
   * are open already.
   */
  async #updatePorts(): Promise<PortFailure[]> {
    return this.#wantedPorts().symmetricDifference(this.#ports).size === 0 ? [] : await this.#distribute();
  }

  /**
   * Sends changed routes to all workers, and opens and closes ports. Each port ends up open on all workers
   * or, after a failure, on none.
   */
  async #distribute(changes: RouteChanges = new Map()): Promise<PortFailure[]> {
    const wanted = this.#wantedPorts();
    const before = this.#ports;
    const added = [...wanted.difference(before)].map((hostPort) => ({ hostPort, protocol: "tcp" as const }));
    const published = portsOf(this.#relays);
    const taken = await this.#checks.failures(added, this.options.bindHosts, (port) => {
      return published.has(portKey(port)) ? "the port is published for another protocol" : undefined;
    });
    const failures = new Map(taken.map(({ hostPort, reason }) => [hostPort, reason]));
    this.#ports = new Set([...wanted].filter((port) => !failures.has(port)));
    const failed = await this.#send(changes);
    for (const { hostPort, reason } of failed) failures.set(hostPort, reason);
    // If a port that was already open has failed, keep its old listeners. Close any other failed port on all
    // workers, so that it is not open on only some.
    const closed = failed.filter(({ hostPort }) => !before.has(hostPort));
    for (const { hostPort } of closed) this.#ports.delete(hostPort);
    if (closed.length > 0) await this.#send(new Map());
    if (this.#ports.symmetricDifference(before).size > 0) this.options.onPorts?.([...this.#ports]);
    return [...failures].map(([hostPort, reason]) => ({ hostPort, reason }));
  }

  #challengePorts(): readonly number[] {
    return this.#challenges.size > 0 ? this.options.plainPorts ?? [PLAIN_HTTP_PORT] : [];
  }

  #sendHop(identity: HopSettings): Promise<PortFailure[]> {
    return this.#toAll((handle) => handle.remote.setHop(identity));
  }

  #send(changes: RouteChanges): Promise<PortFailure[]> {
    return this.#toAll((handle) => this.#sendRoutes(handle, changes));
  }

  #sendRoutes({ remote }: WorkerHandle, changes: RouteChanges): Sent {
    return remote.update({ changes, ports: [...this.#ports] });
  }

  #sendCertificates({ remote }: WorkerHandle): Sent {
    return remote.setCertificates({
      version: this.#version,
      files: this.#defaultCertificate,
      domains: this.#domains,
    });
  }

  /** Sends settings to all workers, and returns the ports that they could not open. */
  async #toAll(send: (handle: WorkerHandle) => Sent): Promise<PortFailure[]> {
    const results = await Promise.all(this.#slots.map(({ handle }) => handle && send(handle)));
    return results.flatMap((failures) => failures ?? []);
  }

  /** Opens new TLS listeners with the current certificates. */
  async #replaceListeners(): Promise<void> {
    this.#version++;
    for (const { hostPort, reason } of await this.#toAll((handle) => this.#sendCertificates(handle))) {
      this.options.log.error("proxy worker cannot open a port again", { hostPort, reason });
    }
  }

  async #startWorker(slot: Slot): Promise<void> {
    const { bindHosts, createWorker, plainPorts = [PLAIN_HTTP_PORT] } = this.options;
    const { httpsPort = HTTPS_PORT, accessLog } = this.options;
    slot.startedMs = performance.now();
    const handle = new WorkerHandle({
      createWorker: createWorker ?? newWorker,
      onDeath: (reason, last) => this.#onDeath(slot, handle, { reason, last }),
      supervisor: {
        stale: (route) => this.options.onStale?.(route),
        notice: ({ level, message, fields }) => this.options.log[level](message, fields),
        access: (lines) => accessLog?.write(lines),
        wanted: (address) => this.sleeping.requested(address),
        verify: this.#passwords.verify,
      },
    });
    slot.handle = handle;
    await handle.start({
      limits: this.#limits,
      sites: { plainPorts, httpsPort },
      bindHosts,
      accessLog: accessLog && { hasQueries: accessLog.hasQueries },
      workers: this.#slots.length,
    });
    await this.sleeping.restore(handle);
    await this.#sendCertificates(handle);
    await handle.remote.setChallenges(this.#challenges);
    if (this.#siteSettings) await handle.remote.setSiteSettings(this.#siteSettings);
    if (this.#addresses) await handle.remote.setClusterAddresses(this.#addresses);
    for (const failure of (this.#hop && await handle.remote.setHop(this.#hop)) ?? []) {
      this.options.log.error("proxy worker cannot open the port for other nodes", { ...failure });
    }
  }

  #onDeath(slot: Slot, handle: WorkerHandle, { reason, last }: { reason: string; last?: ProxyStats }): void {
    if (slot.handle !== handle) return;
    slot.handle = undefined;
    if (last) this.#past = [sumStats([...this.#past, { ...last, openConnections: 0, waitingRequests: 0 }])];
    if (this.#closed) return;
    if (performance.now() - slot.startedMs > STABLE_AFTER_MS) slot.restarts = 0;
    const afterMs = backoffMs(slot.restarts++, { firstMs: FIRST_BACKOFF_MS, maxMs: MAX_BACKOFF_MS });
    this.options.log.error("proxy worker died, starting another", { reason, afterMs });
    slot.timer = setTimeout(() => this.#replace(slot), afterMs);
  }

  #replace(slot: Slot): void {
    this.#queue.runExclusive(async () => {
      if (this.#closed || this.#isRetired) return;
      await this.#startWorker(slot);
      const { handle } = slot;
      if (!handle) return;
      const failures = [
        ...await this.#sendRoutes(handle, this.#groups) ?? [],
        ...await this.#sendRelays(handle) ?? [],
      ];
      for (const failure of failures) {
        this.options.log.error("proxy worker cannot open a port", { ...failure });
      }
    }).catch((error) => this.options.log.error("cannot start a proxy worker", { error: String(error) }));
  }

  #unreserve(hostPort: number): void {
    const count = (this.#reserved.get(hostPort) ?? 0) - 1;
    if (count > 0) this.#reserved.set(hostPort, count);
    else this.#reserved.delete(hostPort);
  }
}

/** Starts a worker thread. In the bundled build, the worker's module is a file next to the main module. */
function newWorker(): Worker {
  const url = moduleUrl(import.meta);
  const file = url.endsWith(".ts") ? "./workers/worker.ts" : "./proxy_worker.js";
  return new Worker(new URL(file, url), { type: "module", name: "hypercore proxy" });
}
