import type { KeyPair } from "../../../runtime/deno/listeners.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import { PLAIN_HTTP_PORT } from "../limits.ts";
import { destinationsOf, storeGroups, UNGROUPED } from "../routing/route_groups.ts";
import { type ArgumentsOf, LinkClosed } from "../rpc/link.ts";
import { sumStats } from "../telemetry/counters.ts";
import { followCertificateFiles } from "../tls/certificate_files.ts";
import type { Proxy, ProxyOptions, SleepingWorkloads, WorkloadActivity } from "../types.ts";
import type { HostCalls } from "./host.ts";
import { type KeeperOptions, ProxyKeeper } from "./keeper.ts";
import type { CrossVersionCall } from "./predecessors.ts";
import { emptyState, MAX_UNATTENDED_MS, type Setter, type Settings } from "./protocol.ts";
import type { ProxyProcess } from "./proxy_process.ts";
import {
  parseActivity,
  parseFailures,
  parseRequestLog,
  parseRequests,
  parseServiceRequests,
  parseStats,
} from "./reports.ts";

/**
 * How often the agent pings the proxy process, which shows each side that the other is alive, in
 * milliseconds.
 */
const PING_MS = 2_000;
/**
 * The activity that is assumed for a workload while there is no proxy process. The idle time is zero, so the
 * workload is not put to sleep.
 */
const UNKNOWN_ACTIVITY = { inUse: 0, idleMs: 0 };

export interface ProxyClientOptions
  extends Omit<KeeperOptions, "agent" | "restore">, Pick<ProxyOptions, "tls" | "onStale" | "onPorts"> {
  /** Receives complete lines of the access log. */
  onAccess?(lines: string): void;
}

/**
 * The agent's client for the proxy, which runs in a separate process. The client keeps the desired state, and
 * sends it to each new process. On disposal the process keeps running, unless it reports that there is
 * nothing to serve.
 */
export class ProxyClient implements Proxy {
  lookUp: Proxy["lookUp"];
  readonly #keeper: ProxyKeeper;
  readonly #state = emptyState();
  /** Callbacks for requests to sleeping workloads, by address. */
  readonly #onRequest = new Map<string, () => void>();
  readonly #timers = new DisposableStack();
  #opening?: Promise<void>;
  /**
   * Whether the proxy process has received this agent's routes and settings. Until `commit` is called, a
   * proxy process that an earlier agent started keeps serving that agent's state.
   */
  #isRestored = false;
  #isFrozen = false;
  #isFinal = false;
  #isAlone?: boolean;
  /** The ports on which the proxy process claims to listen. The list is not trusted. */
  #ports: readonly number[] = [];
  #acceptedPorts?: string;
  #resync?: () => Promise<unknown>;

  constructor(private readonly options: ProxyClientOptions) {
    this.#keeper = new ProxyKeeper({
      ...options,
      restore: (process) => this.#prepare(process),
      agent: {
        log: (level, message, fields) => options.log[level](message, fields),
        access: (lines) => options.onAccess?.(lines),
        stale: (route) => options.onStale?.(route),
        wanted: (address) => this.#onRequest.get(address)?.(),
        lookUp: (client, name) =>
          this.lookUp?.(client, name) ?? Promise.reject(new Error("the agent is starting")),
        ports: (ports) => void (this.#ports = ports),
      },
    });
  }

  get wasAdopted(): boolean {
    return this.#keeper.hasFoundProcess;
  }

  get failure(): string | undefined {
    return this.#keeper.failure;
  }

  get unattendedMs(): number {
    if (this.#isFinal || this.failure !== undefined) return 0;
    return this.#isAlone ? Infinity : MAX_UNATTENDED_MS;
  }

  /**
   * Adopts the running proxy process, or begins to start a new process. Repeated calls share the first call's
   * result. Throws an Error if the certificate is not usable. If no process can be started, `commit` throws
   * at the latest.
   */
  open(): Promise<void> {
    return this.#opening ??= this.#open();
  }

  async commit(resync: () => Promise<unknown>): Promise<void> {
    const { predecessors } = this.#keeper;
    await this.#keeper.ready;
    await predecessors.call("closeUdpPorts");
    if (!this.#isRestored) {
      await this.#insist((process) => this.#restore(process));
      await resync();
    }
    this.#resync = resync;
    this.#reportPorts();
    if (predecessors.isEmpty && predecessors.ports.length === 0) return;
    await predecessors.call("holdOnly", this.#state.held);
    await predecessors.retire();
    predecessors.follow(this.#state.groups);
    await this.#ask("ownPorts");
  }

  /**
   * Tells the proxy whether this node is the only node in the cluster. Only then does the proxy keep serving
   * indefinitely without an agent.
   */
  setAlone(isAlone: boolean): void {
    if (isAlone === this.#isAlone) return;
    this.#isAlone = isAlone;
    this.#ping();
  }

  freeze(): void {
    this.#isFrozen = true;
  }

  /** Makes disposal stop the proxy process too, because no other agent will be started. */
  endWithAgent(): void {
    this.#isFinal = true;
  }

  /** Kills the proxy process. Used by an agent that is about to kill itself. */
  kill(): void {
    void this.#keeper.current?.child.stop(0);
    void this.#keeper.predecessors.close({ isFinal: true });
  }

  readonly sleeping: SleepingWorkloads = {
    use: (address) => this.#activity("use", address),
    hold: async (address, onRequest) => {
      this.#state.held.add(address);
      this.#onRequest.set(address, onRequest);
      return await this.#activity("hold", address);
    },
    release: async (address, to) => {
      this.#state.held.delete(address);
      this.#onRequest.delete(address);
      await this.#askAll("release", address, to);
    },
    refuse: async (address, reason, hop) => void await this.#askAll("refuse", address, reason, hop),
  };

  readonly update: Proxy["update"] = async (changes, options = {}) => {
    storeGroups(this.#state.groups, changes);
    this.#state.listening = options;
    if (!this.#isFrozen) this.#keeper.predecessors.follow(changes);
    return parseFailures(await this.#change((process) => process.call("update", changes, options)));
  };

  readonly apply: Proxy["apply"] = (routes, { outages, services, ...options } = {}) =>
    this.update(new Map([[UNGROUPED, { routes, outages, services }]]), options);

  readonly reserve: Proxy["reserve"] = async (hostPort) => {
    const id = crypto.randomUUID();
    if (!this.#isWithPredecessor(hostPort)) {
      await this.#insist((process) => process.call("reserve", id, hostPort));
    }
    return { release: async () => void await this.#ask("unreserve", id) };
  };

  readonly checkPort: Proxy["checkPort"] = (port) =>
    this.#insist((process) => process.call("checkPort", port)).then(parseFailures);

  readonly drain: Proxy["drain"] = async (address, timeoutMs) =>
    void await this.#askAll("drain", address, timeoutMs);

  readonly applyRelays: Proxy["applyRelays"] = (table) => this.#set("applyRelays", table).then(parseFailures);

  readonly setChallenges: Proxy["setChallenges"] = (all) =>
    this.#set("setChallenges", all).then(parseFailures);

  readonly setCertificates: Proxy["setCertificates"] = async (all) =>
    void await this.#set("setCertificates", all);

  readonly setClusterAddresses: Proxy["setClusterAddresses"] = async (addresses) =>
    void await this.#set("setClusterAddresses", addresses);

  readonly setSiteSettings: Proxy["setSiteSettings"] = async (settings) =>
    void await this.#set("setSiteSettings", settings);

  /**
   * Opens the port on which this proxy accepts requests from the proxies of other nodes. Unlike other
   * settings, this does not wait for `commit`, because the node announces the port as soon as it joins the
   * cluster.
   */
  readonly setHop: Proxy["setHop"] = async (hop) => {
    this.#state.settings.setHop = hop;
    if (this.#isWithPredecessor(hop.port)) return;
    await this.#insist((process) => process.call("set", "setHop", hop));
  };

  /**
   * Updates the proxy's DNS name table at once, whereas other settings are held back until `commit`.
   * Containers that start in the meantime need DNS, and each part of the table is usable without the others.
   */
  readonly setNames: Proxy["setNames"] = async (change) => {
    Object.assign(this.#state.names, change);
    if (!this.#isFrozen) await this.#ask("setNames", change);
    // A claim may restrict a client until the agent's last moment.
    else if (change.clients) await this.#ask("setNames", { clients: change.clients });
    if (change.clients?.length) await this.#keeper.ready;
  };

  async setDefaultCertificate(pair: KeyPair | undefined): Promise<void> {
    this.#state.defaultCertificate = pair;
    await this.#change((process) => process.call("setDefaultCertificate", this.#state.defaultCertificate));
  }

  readonly stats: Proxy["stats"] = async () => parseStats(await this.#ask("stats") ?? sumStats([]));

  readonly requests: Proxy["requests"] = async () => parseRequests(await this.#ask("requests") ?? []);
  readonly takeServiceRequests: Proxy["takeServiceRequests"] = async () =>
    parseServiceRequests(await this.#ask("takeServiceRequests") ?? []);
  readonly takeRequestLog: Proxy["takeRequestLog"] = async () =>
    parseRequestLog(await this.#ask("takeRequestLog") ?? []);

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#opening?.catch(() => {}); // Wait for a pending `open`. Its error is ignored here, because the caller of `open` receives it.
    const process = await this.#keeper.close();
    const isNeeded = !this.#isFinal && process !== undefined && await this.#mayHaveWork(process);
    this.#timers.dispose();
    await Promise.all([
      isNeeded || process?.child.stop(),
      this.#keeper.predecessors.close({ isFinal: this.#isFinal }),
    ]);
    process?.link.close("the agent has stopped");
  }

  async #open(): Promise<void> {
    this.#timers.use(await followCertificateFiles(this, this.options));
    await this.#keeper.open();
    this.#timers.use(repeat(() => this.#ping(), { everyMs: PING_MS }));
  }

  /**
   * Reports whether the proxy process may still have something to serve. An unresponsive process counts as
   * busy. That is safe, because the process exits by itself if it has no work, and the next agent replaces a
   * hung process.
   */
  async #mayHaveWork(process: ProxyProcess): Promise<boolean> {
    try {
      return await process.call("hasWork") !== false;
    } catch (error) {
      this.options.log.warn("the proxy does not respond; the agent will replace it at its next start", {
        reason: reasonOf(error),
      });
      return true;
    }
  }

  #ping(): void {
    const process = this.#keeper.current;
    process?.call("ping", this.#isAlone).catch((error) => process.link.close(reasonOf(error)));
    void this.#keeper.predecessors.call("ping", this.#isAlone);
  }

  /**
   * Sends the state to a new proxy process. While an older proxy process is still serving, only the DNS names
   * are sent, because the new process must not open any port before `commit`.
   */
  async #prepare(process: ProxyProcess): Promise<void> {
    const { ports } = this.#keeper.predecessors;
    if (this.#isRestored || ports.length === 0) return await this.#restore(process);
    await Promise.all([process.call("inheritPorts", ports), process.call("setNames", this.#state.names)]);
  }

  /**
   * Reports whether a port is still served by an older proxy process that is being replaced. The new process
   * must not open that port yet, because it would receive requests before it has its routes.
   */
  #isWithPredecessor(port: number): boolean {
    return !this.#isRestored && this.#keeper.predecessors.ports.includes(port);
  }

  async #restore(process: ProxyProcess): Promise<void> {
    this.#isRestored = true;
    this.#ping();
    const { ports } = this.#keeper.predecessors;
    await Promise.all([process.call("inheritPorts", ports), process.call("restore", this.#state)]);
    this.#resync?.().catch((error) =>
      this.options.log.error("cannot update the routes", { error: reasonOf(error) })
    );
  }

  #set<Name extends Setter>(name: Name, value: Settings[Name]): Promise<unknown> {
    const { settings } = this.#state;
    settings[name] = value;
    return this.#change((process) => process.call("set", name, settings[name]));
  }

  /**
   * Sends a state change to the proxy process, and returns the result. Sends nothing and returns an empty
   * list in two cases: the process has not received this agent's full state yet, or `freeze` was called.
   */
  async #change(send: (process: ProxyProcess) => Promise<unknown>): Promise<unknown> {
    if (!this.#isRestored || this.#isFrozen) return [];
    const result = await this.#insist(send);
    this.#reportPorts();
    return result;
  }

  /**
   * Calls the proxy process. If the process fails during the call, retries once with the replacement process,
   * and throws if that fails too.
   */
  async #insist(send: (process: ProxyProcess) => Promise<unknown>): Promise<unknown> {
    try {
      return await send(this.#keeper.current ?? await this.#keeper.ready);
    } catch (error) {
      if (!(error instanceof LinkClosed)) throw error;
      return await send(await this.#keeper.ready);
    }
  }

  /**
   * Calls the current proxy process without retrying. Returns undefined if there is no process, or if the
   * process fails during the call.
   */
  async #ask<Name extends keyof HostCalls>(
    name: Name,
    ...args: ArgumentsOf<HostCalls[Name]>
  ): Promise<unknown> {
    return await this.#keeper.current?.call(name, ...args).catch((error) => {
      if (!(error instanceof LinkClosed)) throw error;
    });
  }

  /**
   * Calls a method on the current proxy process, and on older proxy processes that are still finishing their
   * requests to the same workloads.
   */
  #askAll<Name extends CrossVersionCall>(name: Name, ...args: ArgumentsOf<HostCalls[Name]>) {
    return Promise.all([this.#ask(name, ...args), this.#keeper.predecessors.call(name, ...args)]);
  }

  async #activity(name: "use" | "hold", address: string): Promise<WorkloadActivity> {
    const [own, earlier] = await this.#askAll(name, address);
    const activity = parseActivity(own ?? UNKNOWN_ACTIVITY);
    for (const each of earlier) activity.inUse += parseActivity(each).inUse;
    return activity;
  }

  /**
   * Reports the ports on which the proxy process listens, if they have changed. The firewall opens these
   * ports to containers, so any port that the agent has not asked the proxy to open is left out.
   */
  #reportPorts(): void {
    if (this.#resync === undefined || this.#ports.join() === this.#acceptedPorts) return;
    const { groups, listening: { closedPorts }, settings } = this.#state;
    const asked = new Set(groups.values().flatMap(destinationsOf).map(({ hostPort }) => hostPort));
    if (settings.setChallenges?.size) asked.add(PLAIN_HTTP_PORT);
    const ports = [...new Set(this.#ports)].filter((port) => asked.has(port) && !closedPorts?.includes(port));
    if (ports.join() !== this.#acceptedPorts) this.options.onPorts?.(ports);
    this.#acceptedPorts = ports.join();
  }
}
