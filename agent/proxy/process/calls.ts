import { isDeepStrictEqual } from "node:util";
import type { KeyPair } from "../../../runtime/deno/listeners.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import type { HopRefusal } from "../http_error.ts";
import { storeGroups } from "../routing/route_groups.ts";
import { sumByWorkload } from "../telemetry/counters.ts";
import type { ListenOptions, RelayPort, ReplaceableProxy, RouteChanges } from "../types.ts";
import {
  EARLY_SETTERS,
  emptyState,
  LATE_SETTERS,
  MAX_RETIRED_MS,
  type ProxyState,
  type Setter,
  type Settings,
} from "./protocol.ts";

/**
 * Maximum number of workloads whose request counters are reported, so that the counters fit into one message.
 * The busiest workloads take precedence.
 */
const MAX_REPORTED_WORKLOADS = 10_000;

/**
 * The methods that an agent can call in the proxy process: the methods of {@linkcode ReplaceableProxy} with
 * plain data as arguments, and methods for adopting a running process.
 */
export class ProxyCalls {
  readonly #state = emptyState();
  /** Addresses of the sleeping workloads that requests are waiting for. */
  readonly #wanted = new Set<string>();
  readonly #reservations = new Map<string, { release(): Promise<void> }>();
  #retiredMs?: number;

  constructor(
    private readonly proxy: ReplaceableProxy,
    private readonly options: { onWanted(address: string): void; log: Log },
  ) {}

  /** Reports whether the proxy has anything to serve while no agent is running. */
  hasWork(): boolean {
    const { groups, settings, names } = this.#state;
    return groups.size > 0 || Boolean(settings.applyRelays?.published.length || names.clients?.length);
  }

  /**
   * Reports whether this proxy process can exit. That is the case once a new process has replaced it, and
   * either all connections have closed or the time to drain them has passed.
   */
  async isDone(): Promise<boolean> {
    if (this.#retiredMs === undefined) return false;
    return performance.now() - this.#retiredMs >= MAX_RETIRED_MS || !await this.proxy.isBusy();
  }

  /**
   * Replaces the whole state of the proxy. Everything that is in both the old and the new state is served
   * without interruption.
   */
  async restore({ groups, listening, settings, names, defaultCertificate, held }: ProxyState): Promise<void> {
    const restore = async (name: Setter) => {
      if (!(name in settings) || isDeepStrictEqual(settings[name], this.#state.settings[name])) return;
      await this.set(name, settings[name]).catch(
        onFailure(this.options.log).error("cannot restore a setting of the proxy", { name }),
      );
    };
    await this.setNames(names);
    await Promise.all([...held].map((address) => this.hold(address)));
    await Promise.all([this.setDefaultCertificate(defaultCertificate), ...EARLY_SETTERS.map(restore)]);
    if (this.#state.groups.size === 0) {
      // Install the routes and the credentials for other nodes' proxies before opening any port. Requests
      // arrive as soon as a port is open, and forwarding them to other nodes needs the credentials.
      await this.update(groups, { isInternal: true });
      await restore("setHop");
    }
    const removals = this.#state.groups.keys().map((key) => [key, { routes: [] }] as const);
    await this.update(new Map([...removals, ...groups]), listening);
    for (const name of LATE_SETTERS) await restore(name);
    await this.holdOnly(held);
    for (const id of this.#reservations.keys()) await this.unreserve(id);
  }

  update(changes: RouteChanges, options: ListenOptions) {
    storeGroups(this.#state.groups, changes);
    return this.proxy.update(changes, options);
  }

  async set(name: Setter, value: Settings[Setter]): Promise<unknown> {
    Object.assign(this.#state.settings, { [name]: value });
    return await this.proxy[name](value as never);
  }

  setNames(change: ProxyState["names"]) {
    Object.assign(this.#state.names, change);
    return this.proxy.setNames(change);
  }

  setDefaultCertificate(pair: KeyPair | undefined) {
    return this.proxy.setDefaultCertificate(pair);
  }

  async reserve(id: string, hostPort: number): Promise<void> {
    this.#reservations.set(id, await this.proxy.reserve(hostPort));
  }

  async unreserve(id: string): Promise<void> {
    await this.#reservations.get(id)?.release();
    this.#reservations.delete(id);
  }

  checkPort(port: RelayPort) {
    return this.proxy.checkPort(port);
  }

  drain(address: string, timeoutMs: number) {
    return this.proxy.drain(address, timeoutMs);
  }

  use(address: string) {
    return this.proxy.sleeping.use(address);
  }

  hold(address: string) {
    const { onWanted } = this.options;
    this.#state.held.add(address);
    // If a request is already waiting for this workload, report that again. The workers report only the first
    // such request, and that report may have gone to an earlier agent.
    if (this.#wanted.has(address)) onWanted(address);
    return this.proxy.sleeping.hold(address, () => {
      this.#wanted.add(address);
      onWanted(address);
    });
  }

  /**
   * Releases the held requests of all workloads except those in `addresses`. This is needed if the previous
   * agent exited while it was waking a workload.
   */
  async holdOnly(addresses: ReadonlySet<string>): Promise<void> {
    await Promise.all(Array.from(this.#state.held.difference(addresses), (address) => this.release(address)));
  }

  release(address: string, to?: string) {
    this.#state.held.delete(address);
    this.#wanted.delete(address);
    return this.proxy.sleeping.release(address, to);
  }

  refuse(address: string, reason?: string, hop?: HopRefusal) {
    this.#wanted.delete(address);
    return this.proxy.sleeping.refuse(address, reason, hop);
  }

  offerPorts() {
    return this.proxy.offerPorts();
  }

  inheritPorts(ports: readonly number[]) {
    this.proxy.inheritPorts(ports);
  }

  closeUdpPorts() {
    return this.proxy.closeUdpPorts();
  }

  async retire(): Promise<void> {
    await this.proxy.retire();
    this.#retiredMs ??= performance.now();
  }

  ownPorts() {
    this.proxy.ownPorts();
  }

  stats() {
    return this.proxy.stats();
  }

  takeRequestLog() {
    return this.proxy.takeRequestLog();
  }

  takeServiceRequests() {
    return this.proxy.takeServiceRequests();
  }

  async requests() {
    return [...sumByWorkload(await this.proxy.requests())]
      .map(([id, sum]) => ({ ...sum, id, durations: [...sum.durations] }))
      .sort((a, b) => b.count - a.count).slice(0, MAX_REPORTED_WORKLOADS);
  }
}
