import { isDeepStrictEqual } from "node:util";
import type { Log } from "../../runtime/lib/log.ts";
import type { ContainerNetworks } from "../../runtime/network/mod.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import type { NetworkMember } from "../cluster/core/network_plan.ts";
import type { PeerUpstream } from "../proxy/mod.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import type { Workload } from "../workloads/workload.ts";
import type { AddressBook } from "./address_book.ts";
import type { AgentConfig } from "../config.ts";
import type { Resolution } from "./dns/dns_server.ts";
import { NodeResolvers } from "./dns/node_resolvers.ts";
import { NetworkFiles } from "./network_files.ts";
import { type LocalNetwork, localNetworks, networkRules } from "./network_rules.ts";

/**
 * Timeout for DNS queries that wait until a newly started container is registered with the workload manager and the firewall, in
 * milliseconds.
 */
const START_MS = 2_000;
/** Poll interval while waiting for a newly started container (see {@linkcode START_MS}), milliseconds. */
const START_POLL_MS = 10;

/** Options of {@linkcode PrivateNetworks}. */
export interface PrivateNetworksOptions extends Pick<AgentConfig, "dataDir" | "stateDir"> {
  networks: Pick<ContainerNetworks, "gateway" | "setVirtualAddresses">;
  manager: Pick<WorkloadManager, "find" | "at" | "syncRoutes">;
  /** DNS servers for workloads that specify none. If absent or empty, these workloads use the DNS servers of the node. */
  dns?: readonly string[];
  resolvers?: Pick<NodeResolvers, "list">;
  log: Log;
}

/** Information about the cluster for {@linkcode PrivateNetworks}. */
export interface NetworkCluster {
  selfId: string;
  members: () => readonly NetworkMember[];
  /** Returns the proxy of another node as an upstream; undefined if that proxy accepts no forwarded connections. */
  peer: (nodeId: string) => PeerUpstream | undefined;
}

/**
 * Private networks of this node's workloads: assigns virtual addresses to their members, and updates the firewall and DNS when
 * members change. Until {@linkcode follow} is called, the addresses and rules of the previous agent process apply.
 */
export class PrivateNetworks implements AsyncDisposable {
  readonly #options: PrivateNetworksOptions;
  readonly #files: NetworkFiles;
  readonly #book: AddressBook;
  readonly #resolvers: Pick<NodeResolvers, "list">;
  #cluster?: NetworkCluster;
  /** Search domains of each container for which the firewall has rules, by the container's IP address. */
  #containers: ReadonlyMap<string, readonly string[]> = new Map();
  /** Whether this process has written {@linkcode PrivateNetworks.#containers} to the state directory. */
  #hasStoredDomains = false;
  /** Members to which this node's proxy relays connections, by virtual address. */
  #relayed: ReadonlyMap<string, readonly NetworkMember[]> = new Map();
  /** Port of the proxy's relay; 0 until the first update of the networks. */
  #relayPort = 0;
  #isStale = false;
  #updating?: Promise<void>;

  private constructor(options: PrivateNetworksOptions, files: NetworkFiles, book: AddressBook) {
    this.#options = options;
    this.#files = files;
    this.#book = book;
    this.#resolvers = options.resolvers ?? new NodeResolvers();
  }

  /** Restores the virtual addresses that an earlier run of the agent has stored. */
  static async open(options: PrivateNetworksOptions): Promise<PrivateNetworks> {
    const files = new NetworkFiles(options);
    return new PrivateNetworks(options, files, await files.readAddresses());
  }

  /**
   * Connects the private networks to the cluster, and applies their current members. Before this call, {@linkcode changed} has no
   * effect.
   */
  follow(cluster: NetworkCluster): void {
    this.#cluster = cluster;
    this.changed();
  }

  /** Updates addresses, firewall and relays after a change of the members. Calls during an update are coalesced. */
  changed(): void {
    this.#isStale = this.#cluster !== undefined;
    if (this.#isStale) this.#updating ??= this.#update();
  }

  /**
   * Resolves a name for the container with the IP address `container`, synchronously if the virtual address is known. Returns the
   * virtual address if a member of the container's networks has the name; otherwise the name servers to query. Returns undefined if
   * there is no such container.
   */
  resolve(container: string, name: string): Resolution | Promise<Resolution> {
    const workload = this.#options.manager.at(container);
    const address = workload && this.#isReady(workload, container) ? this.#find(workload, name) : undefined;
    return address === undefined ? this.#resolveLater(container, name) : { address, servers: [] };
  }

  async #resolveLater(container: string, name: string): Promise<Resolution> {
    const workload = await this.#known(container);
    if (workload === undefined) return undefined;
    const find = () => this.#find(workload, name);
    const address = find() ?? (await this.#updating, find());
    if (address !== undefined) return { address, servers: [] };
    const own = workload.spec.dns;
    const { dns = [], manager } = this.#options;
    // The agent reaches every container, and must not do so for a workload.
    if (own.length > 0) return { servers: own.filter((server) => manager.at(server) === undefined) };
    return { servers: dns.length > 0 ? dns : await this.#resolvers.list() };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#cluster = undefined;
    await this.#updating;
  }

  /** Returns the IP address of a workload's container on this node. */
  readonly #containerOf = (id: string): string | undefined =>
    this.#options.manager.find(id)?.container?.address;

  /**
   * Returns the workload whose container has the IP address `container`. If the container has just started, first waits until its
   * firewall rules are installed, at most {@linkcode START_MS}.
   */
  async #known(container: string): Promise<Workload | undefined> {
    const endMs = performance.now() + START_MS;
    for (;;) {
      const workload = this.#options.manager.at(container);
      const isReady = workload !== undefined && this.#isReady(workload, container);
      if (isReady || performance.now() > endMs) return workload;
      await new Promise((resolve) => setTimeout(resolve, START_POLL_MS));
    }
  }

  /** Whether the firewall lets a container connect to the members of its networks. */
  #isReady({ spec }: Workload, container: string): boolean {
    return spec.networks.length === 0 || this.#cluster === undefined || this.#containers.has(container);
  }

  #find(workload: Workload, name: string): string | undefined {
    return this.#book.resolve(searchDomains(workload), name);
  }

  async #update(): Promise<void> {
    while (this.#isStale && this.#cluster !== undefined) {
      this.#isStale = false;
      try {
        await this.#apply(this.#cluster);
      } catch (error) {
        this.#options.log.warn("private networks are updated with the next check of the firewall", {
          error: reasonOf(error),
        });
      }
    }
    this.#updating = undefined;
  }

  /**
   * Waits for a write of {@linkcode NetworkFiles}, and logs a failure. After a failed write, the next restart of the agent can
   * change virtual addresses and delay the resolution of names.
   */
  async #save(write: Promise<void>): Promise<void> {
    try {
      await write;
    } catch (error) {
      this.#options.log.error("cannot store the addresses of private networks", { error: reasonOf(error) });
    }
  }

  async #setSearchDomains(containers: ReadonlyMap<string, readonly string[]>): Promise<void> {
    const isStored = this.#hasStoredDomains && isDeepStrictEqual(containers, this.#containers);
    this.#containers = containers;
    this.#hasStoredDomains = isStored;
    if (isStored) return;
    await this.#save(
      this.#files.writeSearchDomains(containers).then(() => {
        this.#hasStoredDomains = true;
      }),
    );
  }

  /** Returns the search domains of each container in a private network, by its IP address. */
  #domainsOf(local: readonly LocalNetwork[]): Map<string, string[]> {
    const containers = new Set(local.flatMap(({ containers }) => containers));
    return new Map(Array.from(containers, (container) => {
      const workload = this.#options.manager.at(container);
      return [container, workload === undefined ? [] : searchDomains(workload)];
    }));
  }

  async #apply({ selfId, members }: NetworkCluster): Promise<void> {
    const { manager, networks } = this.#options;
    const containerOf = this.#containerOf;
    const local = localNetworks(members(), { selfId, containerOf });
    const names = local.flatMap(({ name: network, members }) =>
      Array.from(members.keys(), (name) => ({ network, name }))
    );
    if (this.#book.use(names)) await this.#save(this.#files.writeAddresses(this.#book));
    // While the proxy relays nothing, its relay port is closed, and another process may have taken it. A new port is therefore
    // chosen.
    if (this.#relayed.size === 0) this.#relayPort = freePort(networks.gateway);
    const { firewall, relayed } = networkRules(local, {
      book: this.#book,
      relayPort: this.#relayPort,
      selfId,
      containerOf,
    });
    const hadRelays = this.#relayed.size > 0;
    this.#relayed = relayed;
    if (hadRelays || relayed.size > 0) await manager.syncRoutes();
    try {
      await networks.setVirtualAddresses(firewall);
    } finally {
      await this.#setSearchDomains(this.#domainsOf(local));
    }
  }
}

/**
 * Returns the domains in which names are looked up for a workload: its private networks and, before them, its application in each of
 * them. Without the latter, the name of a service could lead to another application that has a service with the same name in the same
 * network.
 */
export function searchDomains(
  { spec: { networks }, record: { request: { replica } } }: {
    spec: Pick<Workload["spec"], "networks">;
    record: { request: Pick<Workload["record"]["request"], "replica"> };
  },
): string[] {
  // Services have the names `SERVICE` and `SERVICE.APPLICATION` in their networks.
  const own = replica === undefined ? [] : networks.map((network) => `${replica.application}.${network}`);
  return [...own, ...networks];
}

/** Returns a port that is free for TCP on 127.0.0.1, and for UDP on `gateway`, the containers' gateway address. */
function freePort(gateway: string): number {
  for (;;) {
    using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
    const { port } = listener.addr;
    try {
      Deno.listenDatagram({ transport: "udp", hostname: gateway, port }).close();
      return port;
    } catch (error) {
      if (!(error instanceof Deno.errors.AddrInUse)) throw error;
    }
  }
}
