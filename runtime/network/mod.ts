/**
 * Container networking: a namespace, a veth pair and an address for each container (`netns.ts`, `links.ts`,
 * `cni.ts`). One nft table isolates containers from the host and from each other (`ruleset.ts`), and further
 * tables admit specific connections (`tables.ts`). `host_watch.ts` restores anything that other programs
 * remove.
 */

import { Mutex } from "async-mutex";
import { allDone, untilAborted } from "../lib/async.ts";
import { type RunCommand, runCommand } from "../lib/command.ts";
import { reasonOf, RuntimeError } from "../lib/errors.ts";
import { KeyedLock, Semaphore, SharedLock } from "../lib/locks.ts";
import type { Log } from "../lib/log.ts";
import { FlowRemoval } from "./changes/flow_removal.ts";
import {
  type CniCall,
  CniDriver,
  type CniPlugin,
  type CniResult,
  inNetns,
  ipamPlugin,
  NETWORK_NAME,
  NoAddressError,
  type VethLink,
  vethLink,
  withInterfaces,
} from "./cni.ts";
import { ConnectionGuard, type ConnectionGuardSettings } from "./connection_guard.ts";
import { conntrack, Forwarding } from "./forwarding.ts";
import {
  type ContainerNetwork,
  type Network,
  type NetworkAttachOptions,
  type NetworkGarbage,
  TRIAL_ID,
} from "./contract.ts";
import { setElements } from "./egress/cluster_networks.ts";
import { type Firewall, readFirewall } from "./firewall/mod.ts";
import { HostWatch } from "./host_watch.ts";
import { CONTAINER_INTERFACE, PORT_LOOP_PREFIX } from "./interface_names.ts";
import { ipv6Of } from "./ipv6/addresses.ts";
import { guestListeners, type Listener, namespaceListeners, type Server } from "./ipv6/listeners.ts";
import { SocketListing } from "./ipv6/socket_listing.ts";
import { HostIpv6 } from "./ipv6/mod.ts";
import { Isolation } from "./isolation.ts";
import {
  completeLink,
  isolatedContainer,
  type NetworkRecord,
  NetworkRecords,
  readLeases,
  removeEmptyLeases,
} from "./records.ts";
import { VethLinks } from "./links.ts";
import { NetnsDriver } from "./netns.ts";
import { PolicyRouting } from "./policy/mod.ts";
import { isPreparedId, PreparedNetworks } from "./prepared_networks.ts";
import { PROBE_ID_PREFIX, type ProbeNetwork, probeRules } from "./probe/probe_network.ts";
import { PortForwarding } from "./published_ports.ts";
import { resetClients, resetConnections } from "./resets.ts";
import { addressRanges, RecentlyFreedAddresses } from "./freed_addresses.ts";
import { Routing, type WriteSysctl, writeSysctl } from "./routing.ts";
import type { NetworkRules } from "../contract/network_rules.ts";
import { type HostAccess, tableName } from "./ruleset.ts";
import { SleepGates } from "./sleep/mod.ts";
import { addressCount, cidrsOf, DEFAULT_VIRTUAL_NETWORK, parseSubnet, type Subnet } from "./subnet.ts";
import { ManagedTable, type Table } from "./tables.ts";
import {
  mayRedirect,
  misdirectedFlows,
  PrivateChains,
  type PrivateNetworkRules,
} from "./virtual_addresses.ts";
import { isFilteredRange } from "../userns/id_ranges.ts";

export type { ContainerNetwork, Network, NetworkAttachOptions, NetworkGarbage } from "./contract.ts";
export type { EgressRule, NetworkRules, PortRange } from "../contract/network_rules.ts";
export { parseSubnet, type Subnet } from "./subnet.ts";
export type { DnatTarget, PrivateNetworkRules } from "./virtual_addresses.ts";

/**
 * Maximum number of containers that are being attached to or detached from the network at a time. Others are
 * queued.
 */
export const MAX_CONCURRENT_CHANGES = 8;

/**
 * If fewer IP addresses than this are unused, the node keeps them for workloads, and assigns none to its own
 * test containers or connectivity probes.
 */
const SPARE_ADDRESSES = 9;
const NO_LINK = { address: "", gateway: "127.0.0.1" };

export interface ContainerNetworksOptions {
  /** Directory for the containers' IP address leases, and for the results of the CNI plugins. */
  dataDir: string;
  /** Subnet of the containers, IPv4 CIDR. */
  subnet: string;
  /**
   * The additional container subnets that this node had claimed before the agent's start, as IPv4 CIDRs; see
   * {@linkcode ContainerNetworks.claimSubnet}.
   */
  furtherSubnets?: readonly string[];
  /**
   * Network of the virtual addresses at which workloads reach services, as an IPv4 CIDR; {@linkcode
   * DEFAULT_VIRTUAL_NETWORK} if absent.
   */
  virtualNetwork?: string;
  /** Directories with CNI plugins. */
  cniPath: readonly string[];
  /** Host addresses at which containers can reach the proxy. All addresses if absent, or if one is `::` or `0.0.0.0`. */
  proxyHosts?: readonly string[];
  mounts: NetnsDriver["options"]["mounts"];
  log: Log;
  run?: RunCommand;
  writeSysctl?: WriteSysctl;
}

type CniContext = { cniId: string; netnsPath: string; signal?: AbortSignal };

/**
 * Networks of containers. Each container has a network namespace with the interface `lo` and one end of a
 * veth pair. iptables rules permit the forwarding of packets, and an nft table isolates the containers. All state is on disk and in
 * the kernel, so the networks survive a restart of the agent.
 */
export class ContainerNetworks implements Network {
  /** Gateway address of all containers, at which they reach the host. */
  readonly gateway: string;
  /** Network of the virtual addresses at which workloads reach services, as an IPv4 CIDR. */
  readonly virtualNetwork: string;
  readonly sleepGates: SleepGates;
  readonly ports: Pick<PortForwarding, "set" | "foreignSockets" | "followListeners" | "ipv4OnlyPorts">;
  /**
   * Called when all addresses are in use. Must return an additional subnet (IPv4 CIDR), after storing it for
   * a later agent's `furtherSubnets`, or throw `exhausted`. If absent, the node gets no additional subnets.
   */
  claimSubnet?: () => Promise<string>;
  readonly #ports: PortForwarding;
  /**
   * The containers' subnet. This object is shared with all components that write rules, so that they see
   * added subnets.
   */
  readonly #subnet: Subnet;
  /**
   * The subnets for which all firewall rules are known to be installed. Containers get addresses only from
   * these subnets.
   */
  #usable: readonly string[];
  readonly #adding = new Mutex();
  readonly #ipamDir: string;
  readonly #records: NetworkRecords;
  readonly #netns: NetnsDriver;
  readonly #cni: CniDriver;
  readonly #resting: RecentlyFreedAddresses;
  readonly #links: VethLinks;
  readonly #isolation: Isolation;
  readonly #forwarding: Forwarding;
  readonly #flows: FlowRemoval;
  readonly #tables = new Map<string, ManagedTable>();
  readonly #privateChains = new PrivateChains();
  #privateRules?: PrivateNetworkRules;
  /**
   * Reinstalls the latest nft rules of the applications' private networks, for the node's current subnets.
   * Called after a subnet was added.
   */
  #writePrivate?: () => Promise<void>;
  readonly #containers = new KeyedLock();
  readonly #resets = new Mutex();
  readonly #sockets = new SocketListing();
  readonly #changes = new Semaphore(MAX_CONCURRENT_CHANGES);
  /**
   * Lock of the nft table that isolates the containers. Changes for individual containers take it in shared
   * mode.
   */
  readonly #tableLock = new SharedLock();
  #prepared: PreparedNetworks | undefined;
  /** Id of the temporary network from which connectivity probes are being sent, if one exists. */
  #probeId: string | undefined;
  readonly #log: Log;
  readonly #run: RunCommand;
  readonly #routing: Routing;
  readonly #policyRouting: PolicyRouting;
  readonly #ipv6: HostIpv6;

  /** Throws `invalid` for an invalid subnet. */
  constructor(options: ContainerNetworksOptions) {
    const run = this.#run = options.run ?? runCommand;
    this.#subnet = { ...parseSubnet(options.subnet), further: options.furtherSubnets };
    this.#usable = cidrsOf(this.#subnet);
    this.gateway = this.#subnet.gateway;
    const virtualNetwork = this.virtualNetwork = options.virtualNetwork ?? DEFAULT_VIRTUAL_NETWORK;
    this.#ipamDir = `${options.dataDir}/network/ipam`;
    this.#records = new NetworkRecords(`${options.dataDir}/network/records`);
    this.#netns = new NetnsDriver({ mounts: options.mounts });
    this.#cni = new CniDriver({ cniPath: options.cniPath, run });
    this.#resting = new RecentlyFreedAddresses(() => this.#usable);
    this.#isolation = new Isolation({
      subnet: this.#subnet,
      virtualNetwork,
      proxyHosts: options.proxyHosts,
      run,
    });
    this.#forwarding = new Forwarding({ subnet: this.#subnet, run });
    this.#flows = new FlowRemoval(run);
    this.#log = options.log;
    const hasIpv6 = () => this.#links.hasIpv6;
    this.sleepGates = new SleepGates({ subnet: this.#subnet, run, hasIpv6, log: options.log });
    const write = options.writeSysctl ?? writeSysctl;
    this.#routing = new Routing({ dataDir: options.dataDir, run, writeSysctl: write, log: options.log });
    this.#links = new VethLinks({ subnet: this.#subnet, run, writeSysctl: write });
    this.#ipv6 = new HostIpv6({
      dataDir: options.dataDir,
      subnet: this.#subnet,
      links: this.#links,
      onEnabled: () => this.#restoreLinks(),
      run,
      writeSysctl: write,
      log: options.log,
    });
    // The nft table for published ports. It has the family `ip` because its rules use the nft statement
    // `dup`, which the family `inet` does not support.
    const table = new ManagedTable({ table: `${tableName(this.#subnet)}_ports`, family: "ip", run });
    const uplinks = new ManagedTable({ table: `${tableName(this.#subnet)}_uplinks`, family: "ip", run });
    this.#tables.set("ports", table).set("uplinks", uplinks);
    this.#policyRouting = new PolicyRouting({
      subnet: this.#subnet,
      table: uplinks,
      run,
      writeSysctl: write,
    });
    const fragmenting = new ManagedTable({
      table: `${tableName(this.#subnet)}_fragments`,
      family: "netdev",
      run,
    });
    const ipv6Table = new ManagedTable({ table: `${tableName(this.#subnet)}_ports`, family: "ip6", run });
    this.#tables.set("ports6", ipv6Table);
    const findListeners = this.#findListeners.bind(this);
    const ipv6 = { table: ipv6Table, isOn: hasIpv6, findListeners };
    this.ports = this.#ports = new PortForwarding({
      subnet: this.#subnet,
      table,
      closing: this.table("closed"),
      gates: this.sleepGates,
      fragmenting,
      interfaces: () => this.#isolation.interfaces(),
      ipv6,
      run,
      writeSysctl: write,
      log: options.log,
    });
  }

  /** Whether containers currently have IPv6. */
  get hasIpv6(): boolean {
    return this.#links.hasIpv6;
  }

  async ensureHost(signal?: AbortSignal): Promise<boolean> {
    const usable = this.#usable;
    await Deno.mkdir(this.#records.dir, { recursive: true, mode: 0o700 });
    await this.#netns.prepareDirectory();
    await this.#links.addGateway(signal);
    const restored = await this.#tableLock.run(async () => {
      const links = await this.#records.links();
      return await this.#routing.enable((routed) => this.#isolation.ensure(links, { routed, signal }));
    });
    if (restored) await this.#forwarding.forgetUnmasked();
    await this.#policyRouting.ensure().catch((error) => this.#warnOfRules(error));
    const wereMissing = await this.#restoreOtherRules(signal) || restored;
    // Return whether any firewall rules had to be restored. While a subnet is being added, return false,
    // because the new subnet's rules are expected to be missing.
    return wereMissing && usable.length === cidrsOf(this.#subnet).length;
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
        table: tableName(this.#subnet),
        isUnused: (name) => this.#tables.values().some((table) => table.isUnused(name)),
        ensure: () => this.ensureHost(),
        restoreLinks: () => this.#restoreLinks(),
        hasIpv6: () => this.#links.hasIpv6,
        poll: () => this.#ports.followListeners(),
        harmsLinks: (event) =>
          this.#links.isHarmedBy(event) ||
          event.kind === "interface" && event.name.startsWith(PORT_LOOP_PREFIX) && this.#ports.needsLoop,
        log: this.#log,
      }),
    );
    return stack;
  }

  /**
   * Maintains a pool of networks that are created in advance for future containers, until disposal. If
   * `hasUserNamespace` is true, the pool is for containers with user namespaces; otherwise, for those
   * without. Containers with a tap device or their own connection limit cannot use the pool.
   */
  prepare({ hasUserNamespace }: { hasUserNamespace: boolean }): AsyncDisposable {
    return this.#prepared = new PreparedNetworks({
      hasUserNamespace,
      create: (id, signal) =>
        this.#change(id, async () => {
          this.#cni.find(this.#plugin.type);
          await this.#create(id, { hasUserNamespace, signal });
        }, signal),
      remove: (id) => this.#containers.run(id, async () => void await this.#detach(id)),
      log: this.#log,
    });
  }

  /**
   * Keeps containers from filling the kernel's connection table, and reports containers that reach a limit,
   * until disposal.
   */
  guardConnections(settings: ConnectionGuardSettings): AsyncDisposable {
    return new ConnectionGuard({
      ...settings,
      subnet: this.#subnet,
      isolation: this.#isolation,
      table: this.table("shares"),
      run: this.#run,
      log: this.#log,
    });
  }

  async setHostAccess(access: Partial<HostAccess>): Promise<void> {
    await this.#tableLock.run(() => this.#isolation.setAccess(access));
  }

  /**
   * Blocks the given networks, in canonical form, for internet-only containers. Until the first call, the
   * previous agent's networks are blocked, or all networks if there was no previous agent. Throws `failed`,
   * and the next {@linkcode ensureHost} then retries.
   */
  setClusterNetworks(networks: readonly string[]): Promise<void> {
    return this.setHostAccess({ clusterNetworks: setElements(networks) });
  }

  /** Returns the separate nft table for one purpose, such as "private". `name` is a word in lower case. */
  table(name: string): Table {
    if (!this.#tables.has(name)) {
      this.#tables.set(
        name,
        new ManagedTable({ table: `${tableName(this.#subnet)}_${name}`, run: this.#run }),
      );
    }
    return this.#tables.get(name)!;
  }

  /**
   * Replaces the rules of the private networks. Open TCP connections stay with their current workload, while
   * datagrams go to the new target of their virtual address. Until the first call, the previous agent's rules
   * apply. Throws `failed`, and the next {@linkcode ensureHost} then retries.
   */
  async setPrivateNetworks(rules: PrivateNetworkRules): Promise<void> {
    const interfaces = this.#isolation.interfaces();
    const { virtualNetwork } = this;
    this.#writePrivate = () => {
      return this.table("private").set(
        this.#privateChains.of(rules, { subnet: this.#subnet, virtualNetwork, interfaces }),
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

  attach(id: string, options: NetworkAttachOptions = {}): Promise<ContainerNetwork> {
    checkId(id);
    if (id === TRIAL_ID) {
      return this.#change(id, () => this.#create(id, { ...options, isLoopbackOnly: this.#isNearlyFull }));
    }
    const usable = this.#usable;
    return this.#attachInSubnets(id, options).catch(async (error) => {
      const { claimSubnet } = this;
      if (!(error instanceof NoAddressError) || claimSubnet === undefined) throw error;
      // Add another subnet to this node, because no address is free. Do so outside the container's lock,
      // because repairing the firewall rules may need that lock.
      const adding = this.#adding.runExclusive(() =>
        usable === this.#usable ? this.#addSubnet(claimSubnet) : undefined
      );
      await untilAborted(adding, options.signal);
      return await this.attach(id, options);
    });
  }

  /**
   * Claims an additional subnet, and adds it to all rules. If updating the rules fails, the next call retries
   * with the same subnet.
   */
  async #addSubnet(claim: () => Promise<string>): Promise<void> {
    const subnet = this.#subnet;
    if (cidrsOf(subnet).length === this.#usable.length) {
      subnet.further = [...subnet.further ?? [], await claim()];
    }
    await this.#tableLock.run(async () => this.#isolation.apply(await this.#records.links()));
    await this.ensureHost();
    await this.#ports.restore();
    await this.#writePrivate?.();
    this.#usable = cidrsOf(subnet);
  }

  /**
   * Creates a container's network with an address from the node's current subnets. Throws `NoAddressError` if
   * they are full, which {@linkcode attach} then handles.
   */
  #attachInSubnets(id: string, options: NetworkAttachOptions): Promise<ContainerNetwork> {
    return this.#change(id, async () => {
      using _pause = this.pause();
      const existing = await this.#existing(id);
      const { rules, hasUserNamespace = false, isFiltered = false } = options;
      const hasRightIds = isFilteredRange(existing?.firstHostId) === (hasUserNamespace && isFiltered);
      if (existing && (existing.firstHostId !== undefined) === hasUserNamespace && hasRightIds) {
        await this.#setRules(id, rules);
        return existing;
      }
      this.#cni.find(this.#plugin.type);
      // Remove the leftovers of an earlier network of this container. Skip this if there is neither a stored
      // record nor a namespace. At most an IP address lease can then be left, which garbage collection
      // removes.
      if (this.#netns.exists(id) || await this.#records.read(id)) await this.#detach(id);
      const prepared = options.isLoopbackOnly ? undefined : await this.#takePrepared(id, options);
      if (prepared !== undefined) return prepared;
      try {
        return await this.#create(id, options);
      } catch (error) {
        const isFull = error instanceof RuntimeError && error.code === "exhausted";
        if (!isFull || this.#prepared === undefined) throw error;
        await this.#prepared.clear();
        return await this.#create(id, options);
      }
    });
  }

  get #isNearlyFull(): boolean {
    return addressCount(this.#usable) - this.#isolation.interfaces().size < SPARE_ADDRESSES;
  }

  /** Throws `precondition` with the remedy if the CNI plugin is missing or too old. */
  checkPlugin(signal: AbortSignal): Promise<void> {
    return this.#cni.checkVersion(this.#plugin.type, signal);
  }

  /**
   * Creates the network for connectivity probes. Only one such network can exist at a time. Throws
   * `exhausted` if the subnet is nearly full, and `failed`.
   */
  async attachProbe(): Promise<ProbeNetwork> {
    if (this.#isNearlyFull) {
      throw new RuntimeError("exhausted", `the subnet ${this.#usable.at(-1)} is nearly full`);
    }
    const id = this.#probeId = PROBE_ID_PREFIX + crypto.randomUUID().slice(0, 8);
    await using stack = new AsyncDisposableStack();
    stack.defer(() => this.detach(id).finally(() => this.#probeId = undefined));
    const network = await this.#change(id, () => this.#create(id, {}));
    const { chains, virtualAddress } = probeRules(
      { address: network.address, hostInterface: this.#isolation.interfaces().get(network.address)! },
      { subnet: this.#subnet, virtualNetwork: this.virtualNetwork },
    );
    await this.table("probe").set(chains);
    const owned = stack.move();
    return { ...network, virtualAddress, [Symbol.asyncDispose]: () => owned.disposeAsync() };
  }

  /** Reads the firewall rules of other programs; see {@linkcode readFirewall}. */
  readFirewall({ isQuick }: { isQuick: boolean }): Promise<Firewall> {
    return readFirewall({ isQuick, run: this.#run, log: this.#log });
  }

  pause(): Disposable {
    return this.#prepared?.pause() ?? { [Symbol.dispose]() {} };
  }

  setRules(id: string, rules: NetworkRules | undefined): Promise<void> {
    checkId(id);
    return this.#change(id, () => this.#setRules(id, rules));
  }

  detach(id: string): Promise<void> {
    checkId(id);
    return this.#change(id, async () => void await this.#detach(id));
  }

  get(id: string): Promise<ContainerNetwork | undefined> {
    checkId(id);
    return this.#existing(id);
  }

  async check(id: string, signal?: AbortSignal): Promise<void> {
    checkId(id);
    await this.#change(id, async () => {
      const record = await this.#records.read(id);
      if (!record?.complete || !record.result || !this.#netns.isUsable(id)) {
        throw new RuntimeError("not-found", `Cannot check network of "${id}": it has none`);
      }
      const netnsPath = this.#netns.path(id);
      const call = this.#caller({ cniId: record.cniId ?? id, netnsPath, signal });
      const prevResult = inNetns(record.result, netnsPath);
      await call({ verb: "CHECK", prevResult });
      const isIntact = await this.#tableLock.run(async () =>
        this.#isolation.isIntact(await this.#records.links(), signal)
      );
      if (!isIntact) {
        throw new RuntimeError(
          "failed",
          `Cannot check network of "${id}": the isolation rules are not in place`,
        );
      }
    });
  }

  async collectGarbage(
    live: () => Promise<ReadonlySet<string>>,
    signal?: AbortSignal,
  ): Promise<NetworkGarbage> {
    const total: NetworkGarbage = { netns: 0, addresses: 0, veths: 0, rules: 0 };
    const leases = await this.#leases();
    const owners = await this.#records.owners();
    const candidates = new Set([
      ...await this.#records.ids(),
      ...leases.map(({ id }) => owners.get(id) ?? id),
    ]);
    const liveIds = await live();
    for (const id of candidates) {
      if (signal?.aborted) return total;
      const isOwn = id === this.#probeId || this.#prepared?.has(id);
      if (liveIds.has(id) || this.#containers.isBusy(id) || isOwn || !isValidId(id)) continue;
      const removed = await this.#change(id, () => this.#detach(id));
      for (const key of Object.keys(total) as (keyof NetworkGarbage)[]) total[key] += removed[key];
    }
    await this.#removeEmptyLeases();
    if (await this.ensureHost()) this.#log.warn("restored the firewall rules that isolate containers");
    return total;
  }

  async #findListeners(address: string, servers: readonly Server[]): Promise<Listener[]> {
    const record = await this.#records.withAddress(address);
    if (record === undefined) return [];
    if (record.tap) return await guestListeners(address, servers);
    return namespaceListeners(address, servers, {
      netnsPath: this.#netns.path(record.id),
      sockets: this.#sockets,
    });
  }

  /**
   * Repairs the host's ends of the containers' veth pairs, the gateway's address and the routing rules.
   * Returns the names of the objects that needed repair.
   */
  async #restoreLinks(): Promise<string[]> {
    await this.#ports.restore();
    const listing = await this.#links.list();
    const restored = await this.#links.restoreGateway(listing) ? [this.gateway] : [];
    if (await this.#policyRouting.ensure().catch((error) => this.#warnOfRules(error))) {
      restored.push("routing rules");
    }
    await this.#records.forEachId((id) =>
      this.#containers.run(id, async () => {
        const record = await this.#records.read(id);
        const link = completeLink(record);
        if (link === undefined || !this.#netns.isUsable(id)) return;
        const place = { netnsPath: this.#netns.path(id), tap: record!.tap, listing };
        if (await this.#links.restore(link, place)) restored.push(id);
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

  /**
   * Runs an operation under the container's lock. At most {@linkcode MAX_CONCURRENT_CHANGES} operations run concurrently; others
   * are queued until `signal` aborts.
   */
  #change<T>(id: string, work: () => Promise<T>, signal?: AbortSignal): Promise<T> {
    return this.#containers.run(id, () => this.#changes.run(work, signal));
  }

  async #existing(id: string): Promise<ContainerNetwork | undefined> {
    const record = await this.#records.read(id);
    const link = record?.isLoopbackOnly && record.complete ? NO_LINK : completeLink(record);
    if (link === undefined || !this.#netns.isUsable(id)) return undefined;
    return this.#container(record!, link);
  }

  #container(
    { id, firstHostId }: NetworkRecord,
    { address, gateway }: Pick<VethLink, "address" | "gateway">,
  ): ContainerNetwork {
    const netnsPath = this.#netns.path(id);
    const hasIpv6 = this.#links.hasIpv6 && address !== "";
    return {
      netnsPath,
      address,
      gateway,
      ...(hasIpv6 && { hasIpv6 }),
      ...(firstHostId !== undefined && { firstHostId }),
    };
  }

  /** Creates a network. Rolls back if this fails. */
  async #create(id: string, options: NetworkAttachOptions): Promise<ContainerNetwork> {
    const { tap = false, rules, connectionsLimit, idGroup, hasUserNamespace = false } = options;
    try {
      const firstHostId = hasUserNamespace
        ? (await this.#records.idRanges()).take(id, idGroup, options)
        : undefined;
      const cniId = isPreparedId(id) ? id : undefined;
      const record = { id, cniId, tap, complete: false, rules, connectionsLimit, firstHostId, idGroup };
      return await this.#attach(record, options);
    } catch (error) {
      await this.#detach(id).catch((cause) =>
        this.#log.warn("a partly created network stays until the next garbage collection", {
          id,
          error: String(cause),
        })
      );
      throw error;
    }
  }

  /**
   * Gives a container a suitable network from the pool of networks that were created in advance. Returns
   * undefined if there is none.
   */
  async #takePrepared(id: string, options: NetworkAttachOptions): Promise<ContainerNetwork | undefined> {
    const preparedId = this.#prepared?.take(options);
    if (preparedId === undefined) return undefined;
    // Lock the pooled network while it is handed to the container. Otherwise, a concurrent garbage collection
    // that has already listed it as unused could remove it.
    return await this.#containers.run(preparedId, async () => {
      try {
        // Rename the network's record under the lock of the nft table. The periodic check of that table lists
        // the records and then reads them. If the rename happened in between, the check would miss this
        // container and remove its rules.
        await this.#tableLock.share(() => this.#records.rename(preparedId, id));
        (await this.#records.knownRanges)?.rename(preparedId, id);
        await this.#netns.rename(preparedId, id);
        await this.#setRules(id, options.rules);
        return await this.#existing(id);
      } catch (error) {
        this.#log.warn("cannot use a prepared network, creating another one", { id, error: reasonOf(error) });
        for (const each of [preparedId, id]) await this.#detach(each);
        return undefined;
      }
    });
  }

  async #attach(record: NetworkRecord, options: NetworkAttachOptions): Promise<ContainerNetwork> {
    const { id } = record;
    const { signal } = options;
    await this.#records.write(record);
    const netnsPath = await this.#netns.create(id, { firstHostId: record.firstHostId });
    // A virtual machine needs its tap devices even if its network has only loopback. There is no veth pair
    // then, so the guest's packets lead nowhere.
    if (record.tap) await this.#links.addTaps(netnsPath, { firstHostId: record.firstHostId, signal });
    if (options.isLoopbackOnly) {
      await this.#records.write({ ...record, isLoopbackOnly: true, complete: true });
      return this.#container(record, NO_LINK);
    }
    const result = withInterfaces(await this.#lease({ cniId: id, netnsPath, signal }), netnsPath);
    const link = vethLink(result);
    if (link === undefined) {
      throw new RuntimeError(
        "failed",
        `Cannot attach network of "${id}": CNI plugin ${this.#plugin.type} gave no address`,
      );
    }
    const container = this.#container(record, link);
    try {
      await this.#links.create(link, { netnsPath, tap: record.tap, signal });
      options.onAddress?.(container);
      await this.#links.configure(link);
      await this.#addContainer({ ...record, result }, signal);
    } catch (error) {
      this.#links.forget(link);
      throw error;
    }
    await this.#records.write({ ...record, result, complete: true });
    return container;
  }

  /** Leases an IP address. Uses a recently released address only if no other is free. */
  async #lease(context: CniContext): Promise<CniResult> {
    const ranges = this.#resting.others(performance.now());
    const plugin = ranges && ipamPlugin({ subnet: this.#subnet, ipamDir: this.#ipamDir, ranges });
    try {
      return await this.#caller(context, plugin)({ verb: "ADD" }) as CniResult;
    } catch (error) {
      const isFull = error instanceof RuntimeError && error.code === "exhausted";
      if (!isFull || ranges === undefined) throw error;
      return await this.#caller(context)({ verb: "ADD" }) as CniResult;
    }
  }

  async #setRules(id: string, rules: NetworkRules | undefined): Promise<void> {
    const record = await this.#records.read(id);
    if (record?.isLoopbackOnly) return;
    if (record === undefined || isolatedContainer(record) === undefined) {
      throw new RuntimeError("not-found", `Cannot set network rules of "${id}": it has no network`);
    }
    if (JSON.stringify(record.rules) === JSON.stringify(rules)) return;
    await this.#addContainer({ ...record, rules });
  }

  /**
   * Adds a container that has an address to the nft table. Stores its record first, so that the next agent process can remove the
   * rules if this one is killed.
   */
  async #addContainer(record: NetworkRecord, signal?: AbortSignal): Promise<void> {
    const container = isolatedContainer(record)!;
    // Change the network's stored record and its nft rules under one lock, so that the periodic check of the
    // rules never sees them disagree.
    const failure = await this.#tableLock.share(async () => {
      await this.#records.write(record);
      return await this.#isolation.add(container, signal).then(() => undefined, (error) => ({ error }));
    });
    if (failure === undefined) return;
    if (signal?.aborted) throw failure.error;
    // Another program has removed the nft table. Recreate it from the stored records of the containers'
    // networks, which already include the new container.
    await this.#tableLock.run(async () => this.#isolation.apply(await this.#records.links(), signal));
  }

  /**
   * Removes a network completely. Calls the plugin while the namespace still exists. Removes the record last, so that garbage
   * collection can find and complete an interrupted removal.
   */
  async #detach(id: string): Promise<NetworkGarbage> {
    (await this.#records.knownRanges)?.free(id);
    const removed: NetworkGarbage = { netns: 0, addresses: 0, veths: 0, rules: 0 };
    const record = await this.#records.read(id);
    const isProbe = id.startsWith(PROBE_ID_PREFIX);
    if (isProbe && (this.#probeId ?? id) === id) await this.table("probe").set([]);
    // Check whether this is a spare network, created in advance, that a container has started to use since
    // garbage collection listed it.
    const isTaken = !record && isPreparedId(id) && (await this.#records.owners()).has(id);
    const cniId = record?.cniId ?? id;
    const link = record && isolatedContainer(record);
    const leases = link || isTaken ? [] : (await this.#leases()).filter((lease) => lease.id === cniId);
    removed.addresses = link ? 1 : leases.length;
    const isUsable = this.#netns.isUsable(id);
    if (!record && removed.addresses === 0 && !this.#netns.exists(id)) {
      // Call `remove` even without a network record, to delete the temporary file that an agent leaves if it
      // is killed while first writing that record.
      await this.#records.remove(id);
      return removed;
    }
    const result = record?.result;
    const call = this.#caller({ cniId, netnsPath: isUsable ? this.#netns.path(id) : "" });
    if (link) this.#links.forget(link);
    if (isUsable) await this.#links.remove(this.#netns.path(id));
    // Delete the conntrack entries before freeing the address. Otherwise, the next container with that
    // address would inherit connections that the firewall had allowed for this one.
    if (link && !isPreparedId(id)) {
      if (!isProbe) this.#resting.add(link.address, performance.now());
      const addresses = [link.address, ...this.#links.hasIpv6 ? [ipv6Of(link.address)] : []];
      await allDone(addresses.map((address) => this.#flows.remove(address)));
    }
    await call({ verb: "DEL", prevResult: result });
    for (const name of new Set([id, cniId])) if (await this.#netns.remove(name)) removed.netns = 1;
    // Change the network's stored record and its nft rules under one lock, so that the periodic check of the
    // rules never sees them disagree.
    await this.#tableLock.share(async () => {
      await (link && this.#isolation.remove(link))?.catch((error) =>
        // Only log the failure, because it is harmless. The container's remaining firewall rules refer to an
        // interface that no longer exists, and the next periodic check replaces the nft table.
        this.#log.warn("isolation rules of a removed container stay until the next check", {
          id,
          error: String(error),
        })
      );
      await this.#records.remove(id);
    });
    // If the network namespace is missing, the machine may have lost power, which can leave the IPAM plugin's
    // lease files empty. The plugin finds a lease only by the container id in the file, so it cannot free
    // these. Remove them here.
    if (link && !isUsable) await this.#removeEmptyLeases();
    if (link) removed.veths = 1;
    if (result) removed.rules = 1;
    return removed;
  }

  /**
   * Configuration of the CNI plugin that assigns IP addresses to containers. It lists all address ranges that
   * the plugin may use.
   */
  get #plugin(): CniPlugin {
    const ranges = this.#usable.flatMap((cidr) => addressRanges(cidr));
    return ipamPlugin({ subnet: this.#subnet, ipamDir: this.#ipamDir, ranges });
  }

  #removeEmptyLeases(): Promise<void> {
    return removeEmptyLeases(`${this.#ipamDir}/${NETWORK_NAME}`, this.#records);
  }

  #leases() {
    return readLeases(`${this.#ipamDir}/${NETWORK_NAME}`);
  }

  #caller(context: CniContext, plugin = this.#plugin) {
    return (call: Pick<CniCall, "verb" | "prevResult">) =>
      this.#cni.call({
        ...call,
        plugin,
        ifName: CONTAINER_INTERFACE,
        network: NETWORK_NAME,
        containerId: context.cniId,
        netnsPath: context.netnsPath,
        signal: context.signal,
      });
  }
}

/** Reports whether a container id can be a file name, a namespace name and a CNI container id (specification 1.0.0, section 2). */
function isValidId(id: string): boolean {
  return /^[A-Za-z0-9][A-Za-z0-9_.-]{0,127}$/.test(id);
}

/** Throws `invalid` unless {@linkcode isValidId} accepts the id. */
export function checkId(id: string): void {
  if (isValidId(id)) return;
  throw new RuntimeError("invalid", `Cannot use network id "${id.slice(0, 64)}": it is not a plain name`);
}
