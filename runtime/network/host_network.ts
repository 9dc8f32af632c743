import { Mutex } from "async-mutex";
import type { RunCommand } from "../lib/command.ts";
import { reasonOf } from "../lib/errors.ts";
import type { Log } from "../lib/log.ts";
import { ConnectionGuard, type ConnectionGuardSettings } from "./connection_guard.ts";
import { setElements } from "./egress/cluster_networks.ts";
import { type Firewall, readFirewall } from "./foreign_firewalls/mod.ts";
import { conntrack, Forwarding } from "./forwarding.ts";
import { HostWatch } from "./host_watch.ts";
import { PORT_LOOP_PREFIX } from "./interface_names.ts";
import { guestListeners, type Listener, namespaceListeners, type Server } from "./ipv6/listeners.ts";
import { HostIpv6 } from "./ipv6/mod.ts";
import { SocketListing } from "./ipv6/socket_listing.ts";
import { PolicyRouting } from "./policy/mod.ts";
import { PortForwarding } from "./port_rules/published_ports.ts";
import { completeLink } from "./records.ts";
import { resetClients, resetConnections } from "./resets.ts";
import { Routing, type WriteSysctl } from "./routing.ts";
import { type HostAccess, tableName } from "./ruleset.ts";
import type { SharedState } from "./shared_state.ts";
import { SleepGates } from "./sleep/mod.ts";
import { cidrsOf } from "./subnet.ts";
import { ManagedTable, type Table } from "./tables.ts";
import {
  mayRedirect,
  misdirectedFlows,
  PrivateChains,
  type PrivateNetworkRules,
} from "./virtual_addresses.ts";

export interface HostNetworkOptions {
  dataDir: string;
  virtualNetwork: string;
  run: RunCommand;
  writeSysctl: WriteSysctl;
  log: Log;
}

/**
 * The host's side of the containers' network: its subnets, routing, published ports and firewall rules. iptables
 * rules permit the forwarding of packets, and an nft table isolates the containers.
 */
export class HostNetwork {
  /** Gateway address of all containers, at which they reach the host. */
  readonly gateway: string;
  /** Network of the virtual addresses at which workloads reach services, as an IPv4 CIDR. */
  readonly virtualNetwork: string;
  readonly sleepGates: SleepGates;
  readonly ports: Pick<PortForwarding, "set" | "foreignSockets" | "followListeners" | "ipv4OnlyPorts">;
  readonly #state: SharedState;
  readonly #ports: PortForwarding;
  #usable: readonly string[];
  readonly #adding = new Mutex();
  readonly #forwarding: Forwarding;
  readonly #tables = new Map<string, ManagedTable>();
  readonly #privateChains = new PrivateChains();
  #privateRules?: PrivateNetworkRules;
  /**
   * Reinstalls the latest nft rules of the applications' private networks, for the node's current subnets.
   * Called after a subnet was added.
   */
  #writePrivate?: () => Promise<void>;
  readonly #resets = new Mutex();
  readonly #sockets = new SocketListing();
  readonly #log: Log;
  readonly #run: RunCommand;
  readonly #routing: Routing;
  readonly #policyRouting: PolicyRouting;
  readonly #ipv6: HostIpv6;

  constructor(state: SharedState, { dataDir, virtualNetwork, run, writeSysctl, log }: HostNetworkOptions) {
    const { subnet, links, isolation } = this.#state = state;
    this.#run = run;
    this.#log = log;
    this.#usable = cidrsOf(subnet);
    this.gateway = subnet.gateway;
    this.virtualNetwork = virtualNetwork;
    this.#forwarding = new Forwarding({ subnet, run });
    const hasIpv6 = () => links.hasIpv6;
    this.sleepGates = new SleepGates({ subnet, run, hasIpv6, log });
    this.#routing = new Routing({ dataDir, run, writeSysctl, log });
    this.#ipv6 = new HostIpv6({
      dataDir,
      subnet,
      links,
      onEnabled: () => this.#restoreLinks(),
      run,
      writeSysctl,
      log,
    });
    // The nft table for published ports. It has the family `ip` because its rules use the nft statement
    // `dup`, which the family `inet` does not support.
    const table = new ManagedTable({ table: `${tableName(subnet)}_ports`, family: "ip", run });
    const uplinks = new ManagedTable({ table: `${tableName(subnet)}_uplinks`, family: "ip", run });
    this.#tables.set("ports", table).set("uplinks", uplinks);
    this.#policyRouting = new PolicyRouting({
      subnet,
      table: uplinks,
      run,
      writeSysctl,
    });
    const fragmenting = new ManagedTable({
      table: `${tableName(subnet)}_fragments`,
      family: "netdev",
      run,
    });
    const ipv6Table = new ManagedTable({ table: `${tableName(subnet)}_ports`, family: "ip6", run });
    this.#tables.set("ports6", ipv6Table);
    const findListeners = this.#findListeners.bind(this);
    const ipv6 = { table: ipv6Table, isOn: hasIpv6, findListeners };
    this.ports = this.#ports = new PortForwarding({
      subnet,
      table,
      closing: this.table("closed"),
      gates: this.sleepGates,
      fragmenting,
      interfaces: () => isolation.interfaces(),
      ipv6,
      run,
      writeSysctl,
      log,
    });
  }

  /**
   * The subnets for which all firewall rules are known to be installed. Containers get addresses only from
   * these subnets.
   */
  get usableSubnets(): readonly string[] {
    return this.#usable;
  }

  /** Whether containers currently have IPv6. */
  get hasIpv6(): boolean {
    return this.#state.links.hasIpv6;
  }

  /**
   * Enables IP forwarding and installs the firewall rules for the existing containers. Call it at start and periodically; it
   * changes only what is missing. Returns whether firewall rules were missing.
   */
  async ensureHost(signal?: AbortSignal): Promise<boolean> {
    const usable = this.#usable;
    await Deno.mkdir(this.#state.records.dir, { recursive: true, mode: 0o700 });
    await this.#state.netns.prepareDirectory();
    await this.#state.links.addGateway(signal);
    const restored = await this.#state.tableLock.run(async () => {
      const links = await this.#state.records.links();
      return await this.#routing.enable((routed) => this.#state.isolation.ensure(links, { routed, signal }));
    });
    if (restored) await this.#forwarding.forgetUnmasked();
    await this.#policyRouting.ensure().catch((error) => this.#warnOfRules(error));
    const wereMissing = await this.#restoreOtherRules(signal) || restored;
    // Return whether any firewall rules had to be restored. While a subnet is being added, return false,
    // because the new subnet's rules are expected to be missing.
    return wereMissing && usable.length === cidrsOf(this.#state.subnet).length;
  }

  /**
   * Restores all firewall rules except those in the nft table that isolates containers, and returns whether
   * any were missing. If some rules fail, for example those of one IP version, restores the others and then
   * throws the first error.
   */
  async #restoreOtherRules(signal?: AbortSignal): Promise<boolean> {
    const errors: unknown[] = [];
    const note = (error: unknown) => void errors.push(error);
    const results = [
      await this.#ipv6.ensure(signal).catch(note),
      await this.#forwarding.ensure(signal).catch(note),
      await this.sleepGates.restore().catch(note),
    ];
    for (const table of this.#tables.values()) results.push(await table.restore().catch(note));
    results.push(await this.#ports.restoreFragmenting());
    await this.#state.traffic.ensure().catch(note);
    if (errors.length > 0) throw errors[0];
    return results.includes(true);
  }

  /**
   * Watches the firewall rules, the links and IP forwarding in this process's network namespace until disposal. If another program
   * removes or changes them, restores them within seconds.
   */
  watch(): AsyncDisposable {
    const stack = new AsyncDisposableStack();
    stack.use(
      new HostWatch({
        table: tableName(this.#state.subnet),
        isUnused: (name) => this.#tables.values().some((table) => table.isUnused(name)),
        ensure: () => this.ensureHost(),
        restoreLinks: () => this.#restoreLinks(),
        hasIpv6: () => this.#state.links.hasIpv6,
        poll: () => this.#ports.followListeners(),
        harmsLinks: (event) =>
          this.#state.links.isHarmedBy(event) ||
          event.kind === "interface" && event.name.startsWith(PORT_LOOP_PREFIX) && this.#ports.needsLoop,
        log: this.#log,
      }),
    );
    return stack;
  }

  /**
   * Keeps containers from filling the kernel's connection table, and reports containers that reach a limit,
   * until disposal.
   */
  guardConnections(settings: ConnectionGuardSettings): AsyncDisposable {
    return new ConnectionGuard({
      ...settings,
      subnet: this.#state.subnet,
      isolation: this.#state.isolation,
      table: this.table("shares"),
      run: this.#run,
      log: this.#log,
    });
  }

  /**
   * Sets the host ports that are open to containers, and the ports that containers cannot reach on any
   * machine. Absent fields keep their values, which initially are the values of the previous agent. If the
   * nft table is missing, throws an error, and the next {@linkcode ensureHost} applies the ports.
   */
  async setHostAccess(access: Partial<HostAccess>): Promise<void> {
    await this.#state.tableLock.run(() => this.#state.isolation.setAccess(access));
  }

  /**
   * Blocks the given networks, in canonical form, for internet-only containers. Until the first call, the
   * previous agent's networks are blocked, or all networks if there was no previous agent. Throws `failed`,
   * and the next {@linkcode ensureHost} then retries. For `publicAddresses`, see {@linkcode HostAccess}.
   */
  setClusterNetworks(networks: readonly string[], publicAddresses: readonly string[] = []): Promise<void> {
    return this.setHostAccess({ clusterNetworks: setElements(networks), publicAddresses });
  }

  /** Returns the separate nft table for one purpose, such as "private". `name` is a word in lower case. */
  table(name: string): Table {
    const table = `${tableName(this.#state.subnet)}_${name}`;
    return this.#tables.getOrInsertComputed(name, () => new ManagedTable({ table, run: this.#run }));
  }

  /**
   * Replaces the rules of the private networks. Open TCP connections stay with their current workload, while
   * datagrams go to the new target of their virtual address. Until the first call, the previous agent's rules
   * apply. Throws `failed`, and the next {@linkcode ensureHost} then retries.
   */
  async setPrivateNetworks(rules: PrivateNetworkRules): Promise<void> {
    const interfaces = this.#state.isolation.interfaces();
    const { virtualNetwork } = this;
    this.#writePrivate = () => {
      return this.table("private").set(
        this.#privateChains.of(rules, { subnet: this.#state.subnet, virtualNetwork, interfaces }),
      );
    };
    await this.sleepGates.setWaits("names", rules.waits ?? [], this.#writePrivate);
    const before = this.#privateRules;
    this.#privateRules = rules;
    if (!mayRedirect(before, rules)) return;
    const listing = await conntrack(this.#run, ["-L", "--dst-nat", "--orig-dst", this.virtualNetwork]);
    for (const flows of misdirectedFlows(listing, rules)) await conntrack(this.#run, ["-D", ...flows]);
  }

  /**
   * Keeps the routing tables of other programs from capturing packets to the subnets of other nodes.
   * `subnets` are IPv4 CIDRs. After a failure, the next {@linkcode ensureHost} retries.
   */
  async setPeerSubnets(subnets: readonly string[]): Promise<void> {
    await this.#policyRouting.setPeers(subnets).catch((error) => this.#warnOfRules(error));
  }

  /**
   * Resets the local ends of all connections with addresses in `cidr`, the subnet of a machine that is gone.
   * Throws `failed`.
   */
  resetConnections(cidr: string): Promise<void> {
    return this.#resets.runExclusive(() =>
      resetConnections(cidr, { run: this.#run, table: this.table("resets") })
    );
  }

  /**
   * Resets both ends of the forwarded connections to an address that this machine no longer has. Throws
   * `failed`.
   */
  resetClients(address: string): Promise<void> {
    return this.#resets.runExclusive(() =>
      resetClients(address, { run: this.#run, table: this.table("resets") })
    );
  }

  /**
   * Claims an additional subnet, and adds it to all rules, unless {@linkcode usableSubnets} has grown since it
   * was `full`. If updating the rules fails, the next call retries with the same subnet.
   */
  addSubnet(full: readonly string[], claim: () => Promise<string>): Promise<void> {
    return this.#adding.runExclusive(async () => {
      if (full !== this.#usable) return;
      const subnet = this.#state.subnet;
      if (cidrsOf(subnet).length === this.#usable.length) {
        subnet.further = [...subnet.further ?? [], await claim()];
      }
      await this.#state.tableLock.run(async () =>
        this.#state.isolation.apply(await this.#state.records.links())
      );
      await this.ensureHost();
      await this.#ports.restore();
      await this.#writePrivate?.();
      this.#usable = cidrsOf(subnet);
    });
  }

  /** Reads the firewall rules of other programs; see {@linkcode readFirewall}. */
  readFirewall({ isQuick }: { isQuick: boolean }): Promise<Firewall> {
    return readFirewall({ isQuick, run: this.#run, log: this.#log });
  }

  async #findListeners(address: string, servers: readonly Server[]): Promise<Listener[]> {
    const record = await this.#state.records.withAddress(address);
    if (record === undefined) return [];
    if (record.tap) return await guestListeners(address, servers);
    return namespaceListeners(address, servers, {
      netnsPath: this.#state.netns.path(record.id),
      sockets: this.#sockets,
    });
  }

  /**
   * Repairs the host's ends of the containers' veth pairs, the gateway's address and the routing rules.
   * Returns the names of the objects that needed repair.
   */
  async #restoreLinks(): Promise<string[]> {
    await this.#ports.restore();
    const listing = await this.#state.links.list();
    const restored = await this.#state.links.restoreGateway(listing) ? [this.gateway] : [];
    if (await this.#policyRouting.ensure().catch((error) => this.#warnOfRules(error))) {
      restored.push("routing rules");
    }
    await this.#state.records.forEachId((id) =>
      this.#state.containerLocks.run(id, async () => {
        const record = await this.#state.records.read(id);
        const link = completeLink(record);
        if (link === undefined || !this.#state.netns.isUsable(id)) return;
        const place = { netnsPath: this.#state.netns.path(id), tap: record!.tap, listing };
        if (await this.#state.links.restore(link, place)) restored.push(id);
      })
    );
    return restored;
  }

  /**
   * Logs a failure to set the routing rules. This is only a warning, because most machines work without these
   * rules, and some kernels do not support them.
   */
  #warnOfRules(error: unknown): void {
    this.#log.warn("cannot set the routing rules of containers", { error: reasonOf(error) });
  }
}
