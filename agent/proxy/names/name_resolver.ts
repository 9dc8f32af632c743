import { isIPv4 } from "node:net";
import { allowsName } from "../../../runtime/lib/domains.ts";
import { Changes } from "../../../runtime/lib/changes.ts";
import type { Resolution } from "../dns/dns_server.ts";
import { type NameRecords, reversedAddress } from "../dns/message.ts";
import { isLocalName } from "../dns/public_names.ts";
import { isWithin } from "../io/deadlines.ts";
import { trustedProxies as inNetworks } from "../routing/forwarded.ts";
import { MemberNames } from "./member_names.ts";
import type { LookUp, NameClient, NameTable } from "./table.ts";

/**
 * How long a query waits if it comes from a container that has just started and is not yet in the name table,
 * in milliseconds.
 */
const START_MS = 2_000;
/**
 * Maximum time that queries wait for an announced update of the name table, in milliseconds. The update may
 * never come if the agent has exited.
 */
const UPDATE_MS = 4_000;

/**
 * Decides how to answer the DNS queries of containers, according to the last name table that the agent has
 * sent.
 */
export class NameResolver {
  #clients = new Map<string, NameClient>();
  #members = new MemberNames({ selfId: "", members: [], addresses: [] });
  #idle = new Set<string>();
  #updateEndMs = 0;
  #isInSubnets = inNetworks([]);
  #servers: NameTable["servers"] = [];
  #hosts = new Map<string, readonly string[]>();
  #probes: NameTable["probes"] = [];
  readonly #changes = new Changes();

  /** `lookUp` returns undefined while no agent answers. */
  constructor(private readonly lookUp?: (...query: Parameters<LookUp>) => ReturnType<LookUp> | undefined) {}

  /** Replaces the given parts of the DNS name table, and wakes the queries that are waiting for a change. */
  set({ clients, directory, idle, isUpdating, subnets, servers, hosts, probes }: Partial<NameTable>): void {
    if (clients) this.#clients = new Map(clients.map((client) => [client.address, client]));
    if (directory) this.#members = new MemberNames(directory);
    if (idle) this.#idle = new Set(idle);
    if (isUpdating !== undefined) this.#updateEndMs = isUpdating ? performance.now() + UPDATE_MS : 0;
    if (subnets) this.#isInSubnets = inNetworks(subnets);
    if (servers) this.#servers = servers;
    if (hosts) this.#hosts = new Map(hosts);
    if (probes) this.#probes = probes;
    this.#changes.notify();
  }

  /**
   * Resolves a lower-case name for the container with the given IP address. The result is usually
   * synchronous.
   */
  resolve(container: string, name: string): Resolution | Promise<Resolution> {
    if (this.#isKnown(container) && !this.#mayBeLate(container, name)) return this.#answer(container, name);
    return this.#resolveLater(container, name);
  }

  async #resolveLater(container: string, name: string): Promise<Resolution> {
    await this.#until(() => this.#isKnown(container), performance.now() + START_MS);
    await this.#until(() => !this.#mayBeLate(container, name), this.#updateEndMs);
    return this.#answer(container, name);
  }

  async #until(isDone: () => boolean, endMs: number): Promise<void> {
    for (let isInTime = true; isInTime && !isDone();) {
      const { promise, resolve } = Promise.withResolvers<void>();
      using _listening = this.#changes.listen(resolve);
      isInTime = await isWithin(promise, endMs - performance.now());
    }
  }

  #answer(container: string, name: string): Resolution | Promise<Resolution> {
    const probe = this.#probeAt(container);
    const client = this.#clients.get(container);
    if (probe !== undefined) return { type: "A", data: [probe.virtualAddress] };
    if (client === undefined) return undefined;
    const found = this.#find(container, name);
    if (found !== undefined) return found;
    if (client.domains) {
      return allowsName(client.domains, name) ? this.#opened(container, name) : { type: "unknown" };
    }
    if (!client.isInternetOnly) return this.#outside(client, name);
    return isLocalName(name)
      ? { type: "unknown" }
      : { type: "forward", servers: this.#servers, isPublicOnly: true };
  }

  /** Has the agent resolve a name. The client's own query is never forwarded, so it carries nothing else outside. */
  async #opened(container: string, name: string): Promise<Resolution> {
    const data = await this.lookUp?.(container, name);
    if (data === undefined) throw new Error("no agent opens the addresses of domains");
    return data.length > 0 ? { type: "A", data } : { type: "unknown" };
  }

  /** Resolves a name that does not exist in the client's private networks. */
  #outside({ dns, isInternal }: NameClient, name: string): Resolution {
    const reversed = reversedAddress(name);
    const addresses = this.#hosts.get(name);
    if (isInternal || (reversed !== undefined && this.#isInside(reversed))) return { type: "unknown" };
    // Ignore a container's custom name server if it has a workload's address. The proxy forwards the queries
    // and can reach every container, so a workload could otherwise bypass the network isolation.
    if (dns.length > 0) return { type: "forward", servers: dns.filter((server) => !this.#isInside(server)) };
    return { type: "forward", servers: this.#servers, ...addresses && { addresses } };
  }

  /** Reports whether an IP address may be a real or virtual address of a workload. */
  #isInside(address: string): boolean {
    if (!isIPv4(address)) return URL.parse(`http://[${address}]`)?.hostname.startsWith("[::ffff:") ?? false;
    return this.#members.isVirtual(address) || this.#clients.has(address) || this.#isInSubnets(address);
  }

  /**
   * Reports whether a DNS query should wait for the update of the name table that is in progress. That is so
   * if the name is missing or leads to no container, because the named workload may already have been
   * reported as running.
   */
  #mayBeLate(container: string, name: string): boolean {
    if (performance.now() >= this.#updateEndMs || !this.#isMember(container)) return false;
    const found = this.#find(container, name);
    return found === undefined || (found.type === "A" && found.data.every((each) => this.#idle.has(each)));
  }

  #find(container: string, name: string): NameRecords | undefined {
    return this.#isMember(container) ? this.#members.resolve(container, name) : undefined;
  }

  #isKnown(container: string): boolean {
    return this.#isMember(container) || this.#clients.get(container)?.hasNetworks === false ||
      this.#probeAt(container) !== undefined;
  }

  /**
   * Reports whether the kernel already has the private network's firewall rules for the container with this
   * address, rather than the rules for an earlier container that had the same address.
   */
  #isMember(container: string): boolean {
    const client = this.#clients.get(container);
    return client !== undefined && client.id === this.#members.idAt(container);
  }

  #probeAt(container: string) {
    return this.#probes.find(({ address }) => address === container);
  }
}
