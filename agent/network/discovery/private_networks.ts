import { isDeepStrictEqual } from "node:util";
import { resolvableDomains } from "../../../runtime/contract/network_rules.ts";
import type { Changes } from "../../../runtime/lib/changes.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { HostNetwork } from "../../../runtime/network/host_network.ts";
import { DEFAULT_VIRTUAL_NETWORK } from "../../../runtime/network/subnet.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { type Loop, repeat } from "../../../runtime/lib/repeat.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { MemberInstance, NetworkMember } from "../../cluster/core/routing/network_plan.ts";
import type { Subnets } from "../../cluster/subnets/mod.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { NameClient, NameTable, Proxy } from "../../proxy/mod.ts";
import type { AgentConfig } from "../../config.ts";
import { Directory } from "./directory.ts";
import { DirectoryFile } from "./directory_file.ts";
import { NameWaits } from "./name_waits.ts";
import { stillUnknown, withRemembered } from "./remembered_members.ts";

/**
 * How often the network members restored from the previous agent process are compared with the current
 * cluster state, in milliseconds.
 */
const REMEMBERED_POLL_MS = 500;

export interface PrivateNetworksOptions extends Pick<AgentConfig, "stateDir"> {
  networks: Pick<HostNetwork, "setPrivateNetworks" | "virtualNetwork">;
  manager: Pick<WorkloadManager, "list">;
  proxy: Pick<Proxy, "setNames">;
  log: Log;
}

/** Information about the cluster for {@linkcode PrivateNetworks}. */
export interface NetworkCluster {
  selfId: string;
  core: Pick<ClusterCore, "networkMembers" | "root" | "isStopped">;
  subnets: Pick<Subnets, "of" | "isAddressOf" | "claimed" | "listen">;
  /** Notified of each new {@linkcode PrivateNetworks.directory}. */
  changes: Pick<Changes, "notify">;
  /** Resolves once this node has had the time to receive the states of all live nodes. Rejects if `signal` aborts. */
  joined: (signal: AbortSignal) => Promise<void>;
}

/**
 * Manages the private networks of this node's workloads, and updates the kernel rules and DNS names when the
 * members change. The members restored from the previous agent process apply until {@linkcode follow} is
 * called. After that, they apply only for nodes whose state has not arrived yet.
 */
export class PrivateNetworks implements AsyncDisposable {
  readonly #options: PrivateNetworksOptions;
  readonly #file: DirectoryFile;
  readonly #closing = new AbortController();
  readonly #waits = new NameWaits();
  #deadNodes: ReadonlySet<string> = new Set();
  #cluster?: NetworkCluster;
  /** The state of the private networks that the firewall rules in the kernel currently implement. */
  #directory: Directory;
  /** The list of local containers that was last sent to the name server. */
  #clients?: readonly NameClient[];
  #areClientsStale = false;
  #remembered: readonly NetworkMember[];
  #rememberedPoll?: Loop;
  #hasJoined = false;
  #isReady = false;
  #isStale = false;
  #updating?: Promise<void>;

  private constructor(options: PrivateNetworksOptions, file: DirectoryFile, directory: Directory) {
    this.#options = options;
    this.#file = file;
    this.#directory = directory;
    this.#remembered = directory.state.members;
  }

  /** Restores the members and virtual addresses that an earlier run of the agent has stored. */
  static async open(options: PrivateNetworksOptions): Promise<PrivateNetworks> {
    const file = new DirectoryFile(options.stateDir);
    const networks = new PrivateNetworks(options, file, await file.read());
    await networks.#setNames({
      directory: networks.#directory.state,
      isUpdating: false,
      probes: [],
      ...networks.#changedClients(),
    });
    return networks;
  }

  /**
   * Starts tracking the cluster state, and applies the current members of the private networks. The cluster
   * must already know this node's workloads. Before this call, {@linkcode changed} has no effect.
   */
  follow(cluster: NetworkCluster): void {
    this.#cluster = cluster;
    this.#closing.signal.addEventListener("abort", cluster.subnets.listen(() => this.changed()));
    cluster.joined(this.#closing.signal).then(() => this.#hasJoined = true, () => {}); // Ignore a rejection, which happens only if this object is disposed.
    // The members of private networks that the previous agent knew are kept only until the current state of
    // each one's node has arrived. Poll for that, because no event fires if the state no longer contains the
    // member.
    this.#rememberedPoll = repeat(() => {
      if (this.#forgetKnown(cluster)) this.changed();
    }, { everyMs: REMEMBERED_POLL_MS, signal: this.#closing.signal });
    this.changed();
  }

  /**
   * Whether the first update after {@linkcode follow} has finished. Until then, a newly started container
   * gets neither DNS names nor kernel rules.
   */
  get isReady(): boolean {
    return this.#isReady;
  }

  /** The snapshot of the networks whose rules are currently in the kernel. */
  get directory(): Directory {
    return this.#directory;
  }

  /**
   * Updates the firewall rules and DNS names after the members of private networks have changed. Calls during
   * an update are coalesced.
   */
  changed(): void {
    if (this.#cluster === undefined || this.#isStale) return;
    this.#isStale = true;
    void this.#setNames({ isUpdating: true });
    this.#updating ??= this.#update();
  }

  /**
   * Sets the ids of the nodes whose machines do not respond. Connections to workloads on these nodes are held
   * back if the workloads will fail over.
   */
  setDeadNodes(ids: ReadonlySet<string>): void {
    this.#deadNodes = ids;
    this.changed();
  }

  /** Resolves once all changes to the private networks so far have been applied. */
  async settled(): Promise<void> {
    await this.#updating;
  }

  /**
   * Sends the list of this node's containers and their IP addresses to the name server. This does not wait
   * for the update of the kernel rules, because an address may already have been reused, and the name server
   * would attribute its queries to the wrong container.
   */
  workloadsChanged(): void {
    if (this.#areClientsStale) return;
    this.#areClientsStale = true;
    queueMicrotask(() => {
      this.#areClientsStale = false;
      const change = this.#changedClients();
      if (change && !this.#closing.signal.aborted) void this.#setNames(change);
    });
  }

  /** Like {@linkcode workloadsChanged}, but resolves only once the name server has the list. Throws if it has not. */
  sendClients(): Promise<void> {
    return this.#options.proxy.setNames(this.#changedClients() ?? { clients: this.#clients });
  }

  /**
   * Makes the name server answer every query from a connectivity probe with the probe's virtual address,
   * until the result is disposed.
   */
  answerProbe({ address, virtualAddress }: NameTable["probes"][number]): Disposable {
    void this.#setNames({ probes: [{ address, virtualAddress }] });
    return { [Symbol.dispose]: () => void this.#setNames({ probes: [] }) };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#cluster = undefined;
    this.#closing.abort();
    await this.#updating;
  }

  /** Returns this node's containers if they have changed since the last call. */
  #changedClients(): Pick<NameTable, "clients"> | undefined {
    const clients = this.#options.manager.list().flatMap(({ id, address, phase, spec, container }) => {
      const isRunning = phase === "running" || phase === "stopping";
      if (!address || !(isRunning || this.#directory.idAt(address) === id)) return [];
      const { isInternal } = spec;
      const containment = isInternal ? undefined : container?.networkRules?.containment;
      // The name server would query a contained workload's own servers as the node, which reaches more.
      const dns = containment === undefined ? spec.dns : [];
      const isInternetOnly = containment?.openRanges.length === 0 || spec.isInternetOnly;
      const client = { id, address, hasNetworks: spec.networks.length > 0, dns, isInternal, isInternetOnly };
      const domains = resolvableDomains(container?.networkRules);
      return domains === undefined ? client : { ...client, domains };
    });
    if (isDeepStrictEqual(clients, this.#clients)) return undefined;
    this.#clients = clients;
    return { clients };
  }

  #setNames(change: Partial<NameTable>): Promise<void> {
    const { proxy, log } = this.#options;
    return proxy.setNames(change).catch((error) =>
      log.error("cannot update the DNS names of workloads", { error: reasonOf(error) })
    );
  }

  async #update(): Promise<void> {
    while (this.#isStale && this.#cluster !== undefined) {
      this.#isStale = false;
      await this.#apply(this.#cluster);
    }
    this.#updating = undefined;
  }

  async #apply(cluster: NetworkCluster): Promise<void> {
    const { networks, log } = this.#options;
    const { selfId, core } = cluster;
    this.#forgetKnown(cluster);
    const members = withRemembered(core.networkMembers(), this.#remembered).map((member) =>
      withoutForeignAddresses(member, cluster)
    );
    const { virtualNetwork } = networks;
    const before = this.#directory.state;
    // If the network of the virtual addresses has changed, forget the old addresses. That is safe, because
    // the containers that knew them have been restarted.
    const isSame = (before.virtualNetwork ?? DEFAULT_VIRTUAL_NETWORK) === virtualNetwork;
    const directory = new Directory({
      selfId,
      members,
      virtualNetwork,
      addresses: isSame ? before.addresses : [],
    }, isSame ? this.#directory : undefined);
    const rules = directory.rules();
    const waits = this.#waits.next(directory.state, { deadNodes: this.#deadNodes, nowMs: performance.now() });
    await networks.setPrivateNetworks({ ...rules, waits }).catch((error) =>
      log.warn("cannot update the firewall rules of private networks, retrying at the next periodic check", {
        error: reasonOf(error),
      })
    );
    this.#directory = directory;
    this.#isReady = true;
    cluster.changes.notify();
    // Do not await this update of the name server, so that a hung proxy process cannot delay the update of
    // the kernel's rules. DNS queries wait until the name server has the new names.
    void this.#setNames({
      directory: directory.state,
      idle: rules.idle,
      isUpdating: this.#isStale,
      subnets: cluster.subnets.claimed,
      ...this.#changedClients(),
    });
    await this.#file.write(directory).catch((error) =>
      log.error("cannot store the addresses of private networks", { error: reasonOf(error) })
    );
  }

  /**
   * After a restart, the agent uses the members of private networks that it had stored on disk. This drops
   * each stored member as soon as the cluster has current information about it. Returns whether any was
   * dropped.
   */
  #forgetKnown({ core, subnets }: NetworkCluster): boolean {
    const before = this.#remembered;
    const { selfId } = this.#directory.state;
    this.#remembered = stillUnknown(before, {
      knows: (id, nodeId) =>
        nodeId === selfId || core.root(nodeId) !== undefined || core.isStopped(id) ||
        subnets.of(nodeId) === undefined,
      hasJoined: this.#hasJoined,
    });
    if (this.#remembered.length === 0) this.#rememberedPoll?.[Symbol.dispose]();
    return !isDeepStrictEqual(before, this.#remembered);
  }
}

/**
 * Clears the address of each instance of a workload if that address is outside the subnets of the instance's
 * node. Returns the same object if all addresses are valid, so that cached DNS zones stay valid.
 */
function withoutForeignAddresses(member: NetworkMember, { subnets }: NetworkCluster): NetworkMember {
  const isWrong = ({ nodeId, address }: MemberInstance) =>
    address !== "" && !subnets.isAddressOf(nodeId, address);
  if (!member.copies.some(isWrong)) return member;
  return { ...member, copies: member.copies.map((each) => isWrong(each) ? { ...each, address: "" } : each) };
}
