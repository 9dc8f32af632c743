import { isIPv4 } from "node:net";
import { isDeepStrictEqual } from "node:util";
import { sleep } from "../../../runtime/lib/async.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { ContainerNetworks } from "../../../runtime/network/mod.ts";
import { DEFAULT_VIRTUAL_NETWORK } from "../../../runtime/network/subnet.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { ClusterCore } from "../../cluster/state/core/cluster_core.ts";
import type { MemberInstance, NetworkMember } from "../../cluster/state/core/network_plan.ts";
import type { Subnets } from "../../cluster/subnets/mod.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Workload } from "../../workloads/workload.ts";
import type { AgentConfig } from "../../config.ts";
import { Directory } from "./directory.ts";
import { DirectoryFile } from "./directory_file.ts";
import type { Resolution } from "./dns/dns_server.ts";
import { reversedAddress } from "./dns/message.ts";
import { NodeResolvers } from "./dns/node_resolvers.ts";
import { isLocalName } from "./dns/public_names.ts";
import { stillUnknown, withRemembered } from "./remembered_members.ts";

/**
 * Timeout for DNS queries that wait until a newly started container is registered with the workload manager and the firewall, in
 * milliseconds.
 */
const START_MS = 2_000;
/** Poll interval while waiting for a newly started container (see {@linkcode START_MS}), milliseconds. */
const START_POLL_MS = 10;
/** Interval at which the previous agent's members are compared with what this one has learned, milliseconds. */
const REMEMBERED_POLL_MS = 500;

export interface PrivateNetworksOptions extends Pick<AgentConfig, "stateDir"> {
  networks: Pick<ContainerNetworks, "setPrivateNetworks" | "virtualNetwork">;
  manager: Pick<WorkloadManager, "find" | "at">;
  /** DNS servers for workloads that specify none. If absent or empty, these workloads use the DNS servers of the node. */
  dns?: readonly string[];
  log: Log;
}

/** Information about the cluster for {@linkcode PrivateNetworks}. */
export interface NetworkCluster {
  selfId: string;
  core: Pick<ClusterCore, "networkMembers" | "root" | "isStopped">;
  subnets: Pick<Subnets, "of" | "isAddressOf" | "covers" | "listen">;
  /** Resolves once this node has had the time to receive the states of all live nodes. Rejects if `signal` aborts. */
  joined: (signal: AbortSignal) => Promise<void>;
}

/**
 * Private networks of this node's workloads: updates the kernel's rules and the names when members change. What the previous agent process
 * knew applies until {@linkcode follow} is called, and after that for each node whose state is still unknown.
 */
export class PrivateNetworks implements AsyncDisposable {
  readonly #options: PrivateNetworksOptions;
  readonly #file: DirectoryFile;
  readonly #resolvers = new NodeResolvers();
  readonly #closing = new AbortController();
  #cluster?: NetworkCluster;
  /** The networks whose rules are in the kernel. */
  #directory: Directory;
  /** Its virtual addresses that lead nowhere. */
  #idle: ReadonlySet<string> = new Set();
  #remembered: readonly NetworkMember[];
  #rememberedPoll?: ReturnType<typeof setInterval>;
  #hasJoined = false;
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
    return new PrivateNetworks(options, file, await file.read());
  }

  /**
   * Connects the private networks to the cluster, which must know this node's workloads, and applies their current members. Before this
   * call, {@linkcode changed} has no effect.
   */
  follow(cluster: NetworkCluster): void {
    this.#cluster = cluster;
    this.#closing.signal.addEventListener("abort", cluster.subnets.listen(() => this.changed()));
    cluster.joined(this.#closing.signal).then(() => this.#hasJoined = true, () => {}); // closed
    // Nothing announces a state that lacks a remembered member.
    this.#rememberedPoll = setInterval(() => {
      if (this.#forgetKnown(cluster)) this.changed();
    }, REMEMBERED_POLL_MS);
    this.changed();
  }

  /** Updates rules and names after a change of the members. Calls during an update are coalesced. */
  changed(): void {
    this.#isStale = this.#cluster !== undefined;
    if (this.#isStale) this.#updating ??= this.#update();
  }

  /** Resolves once all changes so far are applied. */
  async settled(): Promise<void> {
    await this.#updating;
  }

  /**
   * Resolves a name for the container with the IP address `container`. Returns the records if a member of the container's networks has the
   * name, as a rule synchronously; otherwise the name servers to query. Returns undefined if there is no such container.
   */
  resolve(container: string, name: string): Resolution | Promise<Resolution> {
    return this.#findUsable(container, name) ?? this.#resolveLater(container, name);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#cluster = undefined;
    this.#closing.abort();
    clearInterval(this.#rememberedPoll);
    await this.#updating;
  }

  async #resolveLater(container: string, name: string): Promise<Resolution> {
    const workload = await this.#known(container);
    if (workload === undefined) return undefined;
    if (workload.spec.isInternetOnly) return await this.#resolvePublic(name);
    const records = this.#findUsable(container, name) ?? (await this.#updating, this.#find(container, name));
    if (records !== undefined) return records;
    const { dns: own, isInternal } = workload.spec, { dns = [] } = this.#options;
    const reversed = reversedAddress(name);
    if (isInternal || (reversed !== undefined && this.#isInside(reversed))) return { type: "unknown" };
    // The agent reaches every container, and must not do so for a workload.
    if (own.length > 0) return { type: "forward", servers: own.filter((server) => !this.#isInside(server)) };
    return dns.length > 0 ? { type: "forward", servers: dns } : await this.#resolvers.resolve(name);
  }

  /** Resolves a name by the node's name servers, without the node's `hosts` and the names of its local networks. */
  async #resolvePublic(name: string): Promise<Resolution> {
    if (isLocalName(name)) return { type: "unknown" };
    const { dns = [] } = this.#options;
    return {
      type: "forward",
      servers: dns.length > 0 ? dns : await this.#resolvers.servers(),
      isPublicOnly: true,
    };
  }

  /** Reports whether an IP address may be that of a workload, real or virtual. */
  #isInside(address: string): boolean {
    if (!isIPv4(address)) return URL.parse(`http://[${address}]`)?.hostname.startsWith("[::ffff:") ?? false;
    return this.#directory.isVirtual(address) ||
      this.#options.manager.at(address) !== undefined ||
      this.#cluster?.subnets.covers(address) === true;
  }

  #find(container: string, name: string): Resolution {
    return this.#memberAt(container) && this.#directory.resolve(container, name);
  }

  /** Like `#find`, but without a name that leads nowhere during an update: its workload may already be reported as running. */
  #findUsable(container: string, name: string): Resolution {
    const found = this.#find(container, name);
    const mayBeLate = this.#updating !== undefined && found?.type === "A" &&
      found.data.every((address) => this.#idle.has(address));
    return mayBeLate ? undefined : found;
  }

  /** Returns the workload with an address if the kernel has the rules of its networks. */
  #memberAt(container: string): Workload | undefined {
    const workload = this.#options.manager.find(this.#directory.idAt(container) ?? "");
    return workload?.address === container ? workload : undefined;
  }

  /**
   * Returns the workload whose container has the IP address `container`. If the container has just started, first waits until its
   * firewall rules are installed, at most {@linkcode START_MS}.
   */
  async #known(container: string): Promise<Workload | undefined> {
    const endMs = performance.now() + START_MS;
    for (;;) {
      const member = this.#memberAt(container), workload = member ?? this.#options.manager.at(container);
      const isReady = member !== undefined || workload?.spec.networks.length === 0;
      if (isReady || performance.now() > endMs) return workload;
      await sleep(START_POLL_MS);
    }
  }

  async #update(): Promise<void> {
    while (this.#isStale && this.#cluster !== undefined) {
      this.#isStale = false;
      await this.#apply(this.#cluster);
    }
    this.#updating = undefined;
  }

  async #apply(cluster: NetworkCluster): Promise<void> {
    const { networks, log } = this.#options, { selfId, core } = cluster;
    this.#forgetKnown(cluster);
    const members = withRemembered(core.networkMembers(), this.#remembered).map((member) =>
      withRightfulAddresses(member, cluster)
    );
    const { virtualNetwork } = networks, before = this.#directory.state;
    // The containers that knew the addresses of another network have been restarted.
    const isSame = (before.virtualNetwork ?? DEFAULT_VIRTUAL_NETWORK) === virtualNetwork;
    const directory = new Directory({
      selfId,
      members,
      virtualNetwork,
      addresses: isSame ? before.addresses : [],
    }, isSame ? this.#directory : undefined);
    const rules = directory.rules();
    await networks.setPrivateNetworks(rules).catch((error) =>
      log.warn("private networks are updated with the next check of the firewall", { error: reasonOf(error) })
    );
    this.#directory = directory;
    this.#idle = new Set(rules.idle);
    await this.#file.write(directory).catch((error) =>
      log.error("cannot store the addresses of private networks", { error: reasonOf(error) })
    );
  }

  /** Drops the remembered members about which the cluster has informed this agent. Returns whether anything has changed. */
  #forgetKnown({ core, subnets }: NetworkCluster): boolean {
    const before = this.#remembered, { selfId } = this.#directory.state;
    this.#remembered = stillUnknown(before, {
      knows: (id, nodeId) =>
        nodeId === selfId || core.root(nodeId) !== undefined || core.isStopped(id) ||
        subnets.of(nodeId) === undefined,
      hasJoined: this.#hasJoined,
    });
    if (this.#remembered.length === 0) clearInterval(this.#rememberedPoll);
    return !isDeepStrictEqual(before, this.#remembered);
  }
}

/** Returns a member without the addresses that its nodes do not hold; the same object if it has none, so that its zones are kept. */
function withRightfulAddresses(member: NetworkMember, { subnets }: NetworkCluster): NetworkMember {
  const isWrong = ({ nodeId, address }: MemberInstance) =>
    address !== "" && !subnets.isAddressOf(nodeId, address);
  if (!member.copies.some(isWrong)) return member;
  return { ...member, copies: member.copies.map((each) => isWrong(each) ? { ...each, address: "" } : each) };
}
