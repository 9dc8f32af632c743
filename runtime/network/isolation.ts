import { isDeepStrictEqual } from "node:util";
import type { RunCommand } from "../lib/command.ts";
import { connectionElements, parseRefused } from "./connection_limits.ts";
import {
  accessChange,
  chainNames,
  type ContainerChain,
  containerChains,
  elementChange,
  type HostAccess,
  type IsolatedContainer,
  type Listing,
  NO_ACCESS,
  parseListing,
  ruleset,
  tableName,
} from "./ruleset.ts";
import { ALL_NETWORKS } from "./egress/cluster_networks.ts";
import { ipv6Of } from "./ipv6/addresses.ts";
import { Nft } from "./nft.ts";
import type { Routed } from "./routing.ts";
import type { Subnet } from "./subnet.ts";

/** Placeholder for the body of an nft chain that was not read from the kernel yet. It differs from every real body. */
const UNKNOWN_BODY = "?";
/** Maximum number of different chains whose listing is remembered. */
const MAX_KNOWN_BODIES = 64;

/**
 * Manages the nft table that isolates the containers of a subnet. Only {@linkcode Isolation.add} and {@linkcode Isolation.remove} may
 * run concurrently, for different containers.
 */
export class Isolation {
  readonly #nft: Nft;
  /**
   * Combines the nft changes for individual containers into batches. Such changes are frequent when many
   * containers start at once.
   */
  readonly #changes = new GroupCommit((script, signal) => this.#nft.change(script, signal));
  readonly #subnet: Subnet;
  readonly #virtualNetwork: string | undefined;
  readonly #proxyHosts: readonly string[] | undefined;
  #access = NO_ACCESS;
  /** The containers for which the nft table has isolation rules, by IP address. */
  #containers = new Map<string, IsolatedContainer>();
  #routed: Routed = [];
  /** The nft rules that all containers share, as nft listed them after the last {@linkcode apply}. */
  #rules?: string;
  /** Bodies of the chains that contain the rules of a single container, by chain name, as nft listed them. */
  #chains = new Map<string, string>();
  /** How nft lists a chain, by the text of its rules. Containers with the same rules need only one listing. */
  readonly #bodies = new Map<string, string>();

  constructor(
    options: { subnet: Subnet; virtualNetwork?: string; proxyHosts?: readonly string[]; run: RunCommand },
  ) {
    this.#nft = new Nft({ table: tableName(options.subnet), run: options.run });
    this.#subnet = options.subnet;
    this.#virtualNetwork = options.virtualNetwork;
    this.#proxyHosts = options.proxyHosts;
  }

  /**
   * Replaces the nft table if it is damaged, or if the set of interfaces whose packets the machine may route
   * for others has changed. Returns whether the table was damaged.
   */
  async ensure(
    containers: readonly IsolatedContainer[],
    { routed, signal }: { routed: Routed; signal?: AbortSignal },
  ): Promise<boolean> {
    const isIntact = await this.isIntact(containers, signal);
    if (isIntact && isDeepStrictEqual(routed, this.#routed)) return false;
    await this.apply(containers, signal, routed);
    return !isIntact;
  }

  /** Replaces the whole nft table atomically. The new table contains only the containers in `containers`. */
  async apply(
    containers: readonly IsolatedContainer[],
    signal?: AbortSignal,
    routed = this.#routed,
  ): Promise<void> {
    if (this.#rules === undefined && this.#access === NO_ACCESS) {
      // Read from the existing nft table which ports the previous agent had opened and closed to containers,
      // and keep these settings. This agent can compute its own only after it has learned about the cluster's
      // nodes.
      const earlier = await this.#nft.list({ signal });
      this.#access = parseListing(earlier ?? "").access;
    }
    this.#containers = new Map(containers.map((container) => [container.address, container]));
    await this.#nft.change(
      ruleset({
        subnet: this.#subnet,
        virtualNetwork: this.#virtualNetwork,
        proxyHosts: this.#proxyHosts,
        containers,
        access: this.#access,
        routed,
      }),
      signal,
    );
    this.#routed = routed;
    this.#bodies.clear();
    const listing = await this.#nft.list({ signal });
    const { rules, chains } = parseListing(listing ?? "");
    // The listing is undefined if another program has already removed the nft table. The next periodic check
    // then restores the table.
    this.#rules = listing === undefined ? undefined : rules;
    this.#chains = chains;
  }

  /**
   * Reports whether the nft table in the kernel still has the rules that were applied, for exactly these
   * containers. Returns false before the first {@linkcode apply}.
   */
  async isIntact(containers: readonly IsolatedContainer[], signal?: AbortSignal): Promise<boolean> {
    if (this.#rules === undefined) return false;
    const listing = await this.#nft.list({ signal });
    if (listing === undefined) return false;
    const { rules, sources, access, connections, chains, jumps } = parseListing(listing);
    const expected = containers.flatMap(({ address, rules }) =>
      containerChains({ address, rules }).map(({ name }) => ({ name, address }))
    );
    const both = (address: string) => [address, ipv6Of(address)];
    return rules === this.#rules && isSameAccess(access, this.#access) &&
      sources.size === 2 * containers.length &&
      containers.every((container) =>
        both(container.address).every((address) => sources.has(`${container.hostInterface} ${address}`)) &&
        connectionElements(container).every((element) => connections.has(element))
      ) &&
      chains.size === expected.length && jumps.size === 2 * expected.length &&
      expected.every(({ name, address }) =>
        both(address).every((each) => jumps.has(`${each} ${name}`)) && chains.has(name) &&
        chains.get(name) === this.#chains.get(name)
      );
  }

  /** Adds a container to the nft table, or replaces its rules there. Throws if the table is missing. */
  async add(container: IsolatedContainer, signal?: AbortSignal): Promise<void> {
    this.#containers.set(container.address, container);
    const hadRules = this.#mayHaveRules(container.address);
    const chains = containerChains(container);
    const names = chains.map(({ name }) => name);
    // Record the container's nft chains before the change, because they may exist even if the change fails,
    // and must be removed later.
    for (const name of names) this.#chains.set(name, UNKNOWN_BODY);
    await this.#changes.change(elementChange(this.#subnet, container, { verb: "add", hadRules }), signal);
    for (const name of chainNames(container.address)) if (!names.includes(name)) this.#chains.delete(name);
    for (const chain of chains) this.#chains.set(chain.name, await this.#chainBody(chain, signal));
  }

  /** Removes a container from the nft table. Does not throw if the table is missing. */
  async remove(container: IsolatedContainer): Promise<void> {
    const hadRules = container.rules !== undefined || this.#mayHaveRules(container.address);
    this.#containers.delete(container.address);
    try {
      await this.#changes.change(elementChange(this.#subnet, container, { verb: "delete", hadRules }));
    } catch (error) {
      if (await this.#nft.list() !== undefined) throw error;
    }
    for (const name of chainNames(container.address)) this.#chains.delete(name);
  }

  /**
   * Sets the ports that are open or closed to all containers. Throws if the nft table is missing; the next {@linkcode apply} then
   * includes the ports. Absent fields keep their values.
   */
  async setAccess(change: Partial<HostAccess>): Promise<void> {
    const access = { ...this.#access, ...change };
    if (isSameAccess(access, this.#access)) return;
    this.#access = access;
    if (this.#rules !== undefined) await this.#nft.change(accessChange(this.#subnet, access));
  }

  /** Returns the name of the host's end of each container's link, by the container's address. */
  interfaces(): Map<string, string> {
    return new Map(this.#containers.values().map(({ address, hostInterface }) => [address, hostInterface]));
  }

  /** Whether the nft table contains no container. */
  get isEmpty(): boolean {
    return this.#containers.size === 0;
  }

  /**
   * Returns the addresses of the containers that have recently reached their own limit of open connections.
   */
  async refused(): Promise<string[]> {
    const limited = [...this.#containers.values()].filter(({ connectionsLimit }) =>
      connectionsLimit !== undefined
    );
    if (limited.length === 0) return [];
    const refused = parseRefused(await this.#nft.list() ?? "");
    return limited.filter(({ hostInterface }) => refused.includes(hostInterface)).map(({ address }) =>
      address
    );
  }

  /**
   * Reports whether the nft table may have chains for a container's address. Always true before the first {@linkcode apply},
   * because an earlier agent may have left some.
   */
  #mayHaveRules(address: string): boolean {
    return this.#rules === undefined || chainNames(address).some((name) => this.#chains.has(name));
  }

  /** Returns the body of a chain. Lists only this chain, because the whole table may be long. */
  async #chainBody({ name, rules }: ContainerChain, signal?: AbortSignal): Promise<string> {
    const text = rules.join("\n");
    const body = this.#bodies.get(text) ??
      parseListing(await this.#nft.list({ chain: name, signal }) ?? "").chains.get(name);
    if (body === undefined) return UNKNOWN_BODY;
    if (this.#bodies.size >= MAX_KNOWN_BODIES) this.#bodies.clear();
    this.#bodies.set(text, body);
    return body;
  }
}

function isSameAccess(a: Listing["access"], b: Listing["access"]): boolean {
  const text = (
    { openPorts, allowedPorts, closedPorts, nodePorts, nodeAddresses, clusterNetworks, ...rest }: HostAccess,
  ) =>
    [openPorts, allowedPorts, closedPorts, nodePorts, nodeAddresses, clusterNetworks ?? ALL_NETWORKS]
      .concat([rest.publicAddresses, rest.publicPorts])
      .map((items) => [...new Set<number | string>(items)].sort().join()).join(";");
  return text(a) === text(b);
}

/** An nft change that is waiting to be committed. */
interface Pending {
  script: string;
  signal?: AbortSignal;
  resolve: () => void;
  reject: (reason: unknown) => void;
}

/**
 * Commits changes in the order of their arrival. Changes that arrive while a transaction runs are committed together in the next
 * one, because a transaction takes about as long for many changes as for one.
 *
 * If a transaction of several changes fails, each is committed on its own, so that only the invalid ones fail.
 */
export class GroupCommit {
  readonly #commit: (script: string, signal?: AbortSignal) => Promise<void>;
  #pending: Pending[] = [];
  #isRunning = false;

  /** `commit` executes an nft script as one transaction. */
  constructor(commit: (script: string, signal?: AbortSignal) => Promise<void>) {
    this.#commit = commit;
  }

  /**
   * Queues an nft script, and resolves once it has been committed in a transaction. Rejects with the error of
   * `commit`.
   */
  change(script: string, signal?: AbortSignal): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#pending.push({ script, signal, resolve, reject });
      if (!this.#isRunning) void this.#run();
    });
  }

  async #run(): Promise<void> {
    this.#isRunning = true;
    while (this.#pending.length > 0) {
      const group = this.#pending.splice(0);
      if (group.length > 1 && await this.#commitTogether(group)) continue;
      for (const { script, signal, resolve, reject } of group) {
        await this.#commit(script, signal).then(resolve, reject);
      }
    }
    this.#isRunning = false;
  }

  /**
   * Commits several changes in one transaction, and returns whether that succeeded. Ignores the changes'
   * abort signals, because one canceled change must not stop the others.
   */
  async #commitTogether(group: readonly Pending[]): Promise<boolean> {
    try {
      await this.#commit(group.map(({ script }) => script).join(""));
    } catch {
      return false; // the transaction failed; the caller then commits the changes one by one, to find the faulty one
    }
    for (const { resolve } of group) resolve();
    return true;
  }
}
