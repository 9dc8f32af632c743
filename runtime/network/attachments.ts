import { isDeepStrictEqual } from "node:util";
import type { LinkTraffic } from "../contract/link_traffic.ts";
import type { NetworkRules } from "../contract/network_rules.ts";
import { allDone, untilAborted } from "../lib/async.ts";
import type { RunCommand } from "../lib/command.ts";
import { cannot, reasonOf, RuntimeError } from "../lib/errors.ts";
import { Semaphore } from "../lib/locks.ts";
import type { Log } from "../lib/log.ts";
import { isFilteredRange } from "../userns/id_ranges.ts";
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
  vethLink,
  withInterfaces,
} from "./cni.ts";
import {
  type ContainerNetwork,
  type Network,
  type NetworkAttachOptions,
  type NetworkGarbage,
  TRIAL_ID,
} from "./contract.ts";
import { type Answer, withAnswers } from "./egress/opened_addresses.ts";
import { addressRanges, RecentlyFreedAddresses } from "./freed_addresses.ts";
import type { HostNetwork } from "./host_network.ts";
import { CONTAINER_INTERFACE } from "./interface_names.ts";
import { ipv6Of } from "./ipv6/addresses.ts";
import { isPreparedId, PreparedNetworks } from "./prepared_networks.ts";
import { PROBE_ID_PREFIX, type ProbeNetwork, probeRules } from "./probe/probe_network.ts";
import {
  completeLink,
  isolatedContainer,
  type NetworkRecord,
  readLeases,
  removeEmptyLeases,
  removeLease,
} from "./records.ts";
import { containerChains } from "./ruleset.ts";
import type { SharedState } from "./shared_state.ts";
import { addressCount } from "./subnet.ts";

/**
 * Maximum number of containers that are being attached to or detached from the network at a time. Others are
 * queued.
 */
const MAX_CONCURRENT_CHANGES = 8;

/**
 * If fewer IP addresses than this are unused, the node keeps them for workloads, and assigns none to its own
 * test containers or connectivity probes.
 */
const SPARE_ADDRESSES = 9;
const NO_LINK = { address: "", gateway: "127.0.0.1" };

export interface AttachmentsOptions {
  host: Pick<HostNetwork, "addSubnet" | "ensureHost" | "table" | "usableSubnets" | "virtualNetwork">;
  dataDir: string;
  cniPath: readonly string[];
  run: RunCommand;
  log: Log;
}

type CniContext = { cniId: string; netnsPath: string; signal?: AbortSignal };

/**
 * Attaches containers to the host's network. Each container has a network namespace with the interface `lo` and
 * one end of a veth pair. All state is on disk and in the kernel, so the networks survive a restart of the agent.
 */
export class Attachments implements Network {
  /**
   * Called when all addresses are in use. Must return an additional subnet (IPv4 CIDR), after storing it for
   * a later agent's `furtherSubnets`, or throw `exhausted`. If absent, the node gets no additional subnets.
   */
  claimSubnet?: () => Promise<string>;
  readonly #state: SharedState;
  readonly #host: AttachmentsOptions["host"];
  readonly #ipamDir: string;
  readonly #leaseDir: string;
  readonly #cni: CniDriver;
  readonly #resting: RecentlyFreedAddresses;
  readonly #flows: FlowRemoval;
  readonly #changes = new Semaphore(MAX_CONCURRENT_CHANGES);
  #prepared: PreparedNetworks | undefined;
  /** Id of the temporary network from which connectivity probes are being sent, if one exists. */
  #probeId: string | undefined;
  readonly #log: Log;

  constructor(state: SharedState, { host, dataDir, cniPath, run, log }: AttachmentsOptions) {
    this.#state = state;
    this.#host = host;
    this.#ipamDir = `${dataDir}/network/ipam`;
    this.#leaseDir = `${this.#ipamDir}/${NETWORK_NAME}`;
    this.#cni = new CniDriver({ cniPath, run });
    this.#resting = new RecentlyFreedAddresses(() => host.usableSubnets);
    this.#flows = new FlowRemoval(run);
    this.#log = log;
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
      remove: (id) => this.#state.containerLocks.run(id, async () => void await this.#detach(id)),
      log: this.#log,
    });
  }

  attach(id: string, options: NetworkAttachOptions = {}): Promise<ContainerNetwork> {
    checkId(id);
    if (id === TRIAL_ID) {
      return this.#change(id, () => this.#create(id, { ...options, isLoopbackOnly: this.#isNearlyFull }));
    }
    const usable = this.#host.usableSubnets;
    return this.#attachInSubnets(id, options).catch(async (error) => {
      const { claimSubnet } = this;
      if (!(error instanceof NoAddressError) || claimSubnet === undefined) throw error;
      // Add another subnet to this node, because no address is free. Do so outside the container's lock,
      // because repairing the firewall rules may need that lock.
      await untilAborted(this.#host.addSubnet(usable, claimSubnet), options.signal);
      return await this.attach(id, options);
    });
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
      if (this.#state.netns.exists(id) || await this.#state.records.read(id)) await this.#detach(id);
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
    return addressCount(this.#host.usableSubnets) - this.#state.isolation.interfaces().size < SPARE_ADDRESSES;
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
      throw new RuntimeError("exhausted", `the subnet ${this.#host.usableSubnets.at(-1)} is nearly full`);
    }
    const id = this.#probeId = PROBE_ID_PREFIX + crypto.randomUUID().slice(0, 8);
    await using stack = new AsyncDisposableStack();
    stack.defer(() => this.detach(id).finally(() => this.#probeId = undefined));
    const network = await this.#change(id, () => this.#create(id, {}));
    const { chains, virtualAddress } = probeRules(
      { address: network.address, hostInterface: this.#state.isolation.interfaces().get(network.address)! },
      { subnet: this.#state.subnet, virtualNetwork: this.#host.virtualNetwork },
    );
    await this.#host.table("probe").set(chains);
    const owned = stack.move();
    return { ...network, virtualAddress, [Symbol.asyncDispose]: () => owned.disposeAsync() };
  }

  pause(): Disposable {
    return this.#prepared?.pause() ?? { [Symbol.dispose]() {} };
  }

  setRules(id: string, rules: NetworkRules | undefined): Promise<void> {
    checkId(id);
    return this.#change(id, () => this.#setRules(id, rules));
  }

  /**
   * Opens the addresses in the name server's answers to a container, as far as its domains allow, and closes those
   * that have expired. Does nothing if the container has no address.
   */
  openAddresses(id: string, answers: readonly Answer[]): Promise<void> {
    checkId(id);
    return this.#change(id, async () => {
      const before = await this.#state.records.read(id);
      const container = before && isolatedContainer(before);
      if (before === undefined || container === undefined) return;
      const opened = withAnswers(before.opened ?? [], { answers, nowMs: Date.now() });
      if (isDeepStrictEqual(opened, before.opened ?? [])) return;
      const isRenewal = isDeepStrictEqual(
        containerChains(container),
        containerChains({ ...container, opened }),
      );
      if (isRenewal) await this.#state.records.write({ ...before, opened });
      else await this.#addContainer({ ...before, opened });
    });
  }

  detach(id: string): Promise<void> {
    checkId(id);
    return this.#change(id, async () => void await this.#detach(id));
  }

  get(id: string): Promise<ContainerNetwork | undefined> {
    checkId(id);
    return this.#existing(id);
  }

  traffic(): Promise<LinkTraffic[]> {
    return this.#state.traffic.read(async () => (await this.#state.records.all()).flatMap(countedLink));
  }

  async check(id: string, signal?: AbortSignal): Promise<void> {
    checkId(id);
    await this.#change(id, async () => {
      const record = await this.#state.records.read(id);
      if (!record?.complete || !record.result || !this.#state.netns.isUsable(id)) {
        throw cannot(`check network of "${id}"`, "not-found", "it has none");
      }
      const netnsPath = this.#state.netns.path(id);
      const call = this.#caller({ cniId: record.cniId ?? id, netnsPath, signal });
      const prevResult = inNetns(record.result, netnsPath);
      await call({ verb: "CHECK", prevResult });
      const isIntact = await this.#state.tableLock.run(async () =>
        this.#state.isolation.isIntact(await this.#state.records.links(), signal)
      );
      if (!isIntact) {
        throw cannot(`check network of "${id}"`, "failed", "the isolation rules are not in place");
      }
    });
  }

  async collectGarbage(
    live: () => Promise<ReadonlySet<string>>,
    signal?: AbortSignal,
  ): Promise<NetworkGarbage> {
    const total: NetworkGarbage = { netns: 0, addresses: 0, veths: 0, rules: 0 };
    const leases = await this.#leases();
    const owners = await this.#state.records.owners();
    const candidates = new Set([
      ...await this.#state.records.ids(),
      ...leases.map(({ id }) => owners.get(id) ?? id),
    ]);
    const liveIds = await live();
    for (const id of candidates) {
      if (signal?.aborted) return total;
      const isOwn = id === this.#probeId || this.#prepared?.has(id);
      if (liveIds.has(id) || this.#state.containerLocks.isBusy(id) || isOwn || !isValidId(id)) continue;
      const removed = await this.#change(id, () => this.#detach(id));
      for (const key of Object.keys(total) as (keyof NetworkGarbage)[]) total[key] += removed[key];
    }
    await this.#removeEmptyLeases();
    if (await this.#host.ensureHost()) this.#log.warn("restored the firewall rules that isolate containers");
    return total;
  }

  /**
   * Runs an operation under the container's lock. At most {@linkcode MAX_CONCURRENT_CHANGES} operations run concurrently; others
   * are queued until `signal` aborts.
   */
  #change<T>(id: string, work: () => Promise<T>, signal?: AbortSignal): Promise<T> {
    return this.#state.containerLocks.run(id, () => this.#changes.run(work, signal));
  }

  async #existing(id: string): Promise<ContainerNetwork | undefined> {
    const record = await this.#state.records.read(id);
    const link = record?.isLoopbackOnly && record.complete ? NO_LINK : completeLink(record);
    if (link === undefined || !this.#state.netns.isUsable(id)) return undefined;
    return this.#container(record!, link);
  }

  #container(
    { id, firstHostId }: NetworkRecord,
    { address, gateway, hostInterface }: Pick<ContainerNetwork, "address" | "gateway" | "hostInterface">,
  ): ContainerNetwork {
    const netnsPath = this.#state.netns.path(id);
    const hasIpv6 = this.#state.links.hasIpv6 && address !== "";
    return {
      netnsPath,
      address,
      gateway,
      ...(hostInterface && { hostInterface }),
      ...(hasIpv6 && { hasIpv6 }),
      ...(firstHostId !== undefined && { firstHostId }),
    };
  }

  /** Creates a network. Rolls back if this fails. */
  async #create(id: string, options: NetworkAttachOptions): Promise<ContainerNetwork> {
    const { tap = false, rules, connectionsLimit, idGroup, hasUserNamespace = false } = options;
    try {
      const firstHostId = hasUserNamespace
        ? (await this.#state.records.idRanges()).take(id, idGroup, options)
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
    return await this.#state.containerLocks.run(preparedId, async () => {
      try {
        // Rename the network's record under the lock of the nft table. The periodic check of that table lists
        // the records and then reads them. If the rename happened in between, the check would miss this
        // container and remove its rules.
        await this.#state.tableLock.share(() => this.#state.records.rename(preparedId, id));
        (await this.#state.records.knownRanges)?.rename(preparedId, id);
        await this.#state.netns.rename(preparedId, id);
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
    await this.#state.records.write(record);
    const netnsPath = await this.#state.netns.create(id, { firstHostId: record.firstHostId });
    // A virtual machine needs its tap devices even if its network has only loopback. There is no veth pair
    // then, so the guest's packets lead nowhere.
    if (record.tap) await this.#state.links.addTaps(netnsPath, { firstHostId: record.firstHostId, signal });
    if (options.isLoopbackOnly) {
      await this.#state.records.write({ ...record, isLoopbackOnly: true, complete: true });
      return this.#container(record, NO_LINK);
    }
    const result = withInterfaces(await this.#lease({ cniId: id, netnsPath, signal }), netnsPath);
    const link = vethLink(result);
    if (link === undefined) {
      throw cannot(`attach network of "${id}"`, "failed", `CNI plugin ${this.#plugin.type} gave no address`);
    }
    const container = this.#container(record, link);
    try {
      await this.#state.links.create(link, { netnsPath, tap: record.tap, signal });
      options.onAddress?.(container);
      await this.#state.links.configure(link);
      await this.#addContainer({ ...record, result }, signal);
    } catch (error) {
      this.#state.links.forget(link);
      throw error;
    }
    await this.#state.records.write({ ...record, result, complete: true });
    return container;
  }

  /** Leases an IP address. Uses a recently released address only if no other is free. */
  async #lease(context: CniContext): Promise<CniResult> {
    const ranges = this.#resting.others(performance.now());
    const plugin = ranges && ipamPlugin({ subnet: this.#state.subnet, ipamDir: this.#ipamDir, ranges });
    try {
      return await this.#caller(context, plugin)({ verb: "ADD" }) as CniResult;
    } catch (error) {
      const isFull = error instanceof RuntimeError && error.code === "exhausted";
      if (!isFull || ranges === undefined) throw error;
      return await this.#caller(context)({ verb: "ADD" }) as CniResult;
    }
  }

  async #setRules(id: string, rules: NetworkRules | undefined): Promise<void> {
    const record = await this.#state.records.read(id);
    if (record?.isLoopbackOnly) return;
    const link = record && isolatedContainer(record);
    if (record === undefined || link === undefined) {
      throw cannot(`set network rules of "${id}"`, "not-found", "it has no network");
    }
    if (JSON.stringify(record.rules) === JSON.stringify(rules)) return;
    await this.#addContainer({ ...record, rules });
    // The next packet of a forgotten connection has to pass the new rules.
    if (rules?.claimed && !record.rules?.claimed) {
      await this.#removeFlows(link.address, { keepsInbound: true });
    }
  }

  async #removeFlows(address: string, options?: { keepsInbound: boolean }): Promise<void> {
    const addresses = [address, ...this.#state.links.hasIpv6 ? [ipv6Of(address)] : []];
    await allDone(addresses.map((each) => this.#flows.remove(each, options)));
  }

  /**
   * Adds a container that has an address to the nft table. Stores its record first, so that the next agent process can remove the
   * rules if this one is killed.
   */
  async #addContainer(record: NetworkRecord, signal?: AbortSignal): Promise<void> {
    const container = isolatedContainer(record)!;
    // Change the network's stored record and its nft rules under one lock, so that the periodic check of the
    // rules never sees them disagree.
    const failure = await this.#state.tableLock.share(async () => {
      await this.#state.records.write(record);
      return await this.#state.isolation.add(container, signal).then(() => undefined, (error) => ({ error }));
    });
    if (failure === undefined) return;
    if (signal?.aborted) throw failure.error;
    // Another program has removed the nft table. Recreate it from the stored records of the containers'
    // networks, which already include the new container.
    await this.#state.tableLock.run(async () =>
      this.#state.isolation.apply(await this.#state.records.links(), signal)
    );
  }

  /**
   * Removes a network completely. Calls the plugin while the namespace still exists. Removes the record last, so that garbage
   * collection can find and complete an interrupted removal.
   */
  async #detach(id: string): Promise<NetworkGarbage> {
    (await this.#state.records.knownRanges)?.free(id);
    const removed: NetworkGarbage = { netns: 0, addresses: 0, veths: 0, rules: 0 };
    const record = await this.#state.records.read(id);
    const isProbe = id.startsWith(PROBE_ID_PREFIX);
    if (isProbe && (this.#probeId ?? id) === id) await this.#host.table("probe").set([]);
    // Check whether this is a spare network, created in advance, that a container has started to use since
    // garbage collection listed it.
    const isTaken = !record && isPreparedId(id) && (await this.#state.records.owners()).has(id);
    const cniId = record?.cniId ?? id;
    const link = record && isolatedContainer(record);
    const leases = link || isTaken ? [] : (await this.#leases()).filter((lease) => lease.id === cniId);
    removed.addresses = link ? 1 : leases.length;
    const isUsable = this.#state.netns.isUsable(id);
    if (!record && removed.addresses === 0 && !this.#state.netns.exists(id)) {
      // Call `remove` even without a network record, to delete the temporary file that an agent leaves if it
      // is killed while first writing that record.
      await this.#state.records.remove(id);
      return removed;
    }
    const result = record?.result;
    const call = this.#caller({ cniId, netnsPath: isUsable ? this.#state.netns.path(id) : "" });
    if (link) this.#state.links.forget(link);
    if (link) this.#state.traffic.keepLast(countedLink(record));
    if (isUsable) await this.#state.links.remove(this.#state.netns.path(id));
    // Delete the conntrack entries before freeing the address. Otherwise, the next container with that
    // address would inherit connections that the firewall had allowed for this one.
    if (link && !isPreparedId(id)) {
      if (!isProbe) this.#resting.add(link.address, performance.now());
      await this.#removeFlows(link.address);
    }
    const isFreed = link && await removeLease(this.#leaseDir, { id: cniId, address: link.address });
    if (!isFreed) await call({ verb: "DEL", prevResult: result });
    for (const name of new Set([id, cniId])) if (await this.#state.netns.remove(name)) removed.netns = 1;
    // Change the network's stored record and its nft rules under one lock, so that the periodic check of the
    // rules never sees them disagree.
    await this.#state.tableLock.share(async () => {
      await (link && this.#state.isolation.remove(link))?.catch((error) =>
        // Only log the failure, because it is harmless. The container's remaining firewall rules refer to an
        // interface that no longer exists, and the next periodic check replaces the nft table.
        this.#log.warn("isolation rules of a removed container stay until the next check", {
          id,
          error: String(error),
        })
      );
      await this.#state.records.remove(id);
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
    const ranges = this.#host.usableSubnets.flatMap((cidr) => addressRanges(cidr));
    return ipamPlugin({ subnet: this.#state.subnet, ipamDir: this.#ipamDir, ranges });
  }

  #removeEmptyLeases(): Promise<void> {
    return removeEmptyLeases(this.#leaseDir, this.#state.records);
  }

  #leases(): ReturnType<typeof readLeases> {
    return readLeases(this.#leaseDir);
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

/** Returns the link whose traffic counts for a workload, if the network has one. */
function countedLink(record: NetworkRecord): { id: string; link: string }[] {
  const { id } = record;
  const link = completeLink(record)?.hostInterface;
  const isOwn = id === TRIAL_ID || isPreparedId(id) || id.startsWith(PROBE_ID_PREFIX);
  return link === undefined || isOwn ? [] : [{ id, link }];
}

/** Reports whether a container id can be a file name, a namespace name and a CNI container id (specification 1.0.0, section 2). */
function isValidId(id: string): boolean {
  return /^[A-Za-z0-9][A-Za-z0-9_.-]{0,127}$/.test(id);
}

/** Throws `invalid` unless {@linkcode isValidId} accepts the id. */
function checkId(id: string): void {
  if (isValidId(id)) return;
  throw cannot(`use network id "${id.slice(0, 64)}"`, "invalid", "it is not a plain name");
}
