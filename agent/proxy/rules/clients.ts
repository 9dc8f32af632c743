import { formatHostPort } from "../../../runtime/lib/hosts.ts";
import { formatAddress, parseAddress } from "../../../runtime/lib/ip_address.ts";
import { forwardedOrigin, parseNetwork, type TrustedProxies, trustedProxies } from "../routing/forwarded.ts";
import type { ClusterAddresses, SiteSettings } from "../types.ts";

/** Maximum number of subnets for which an address stands. One that more share, such as a floating one, stands for their whole pool. */
export const MAX_ADDRESS_SUBNETS = 64;

/** A client from which a request may come. */
export interface PossibleClient {
  /** Empty if a proxy may have forwarded the request, and it is unknown which are trusted. */
  address: string;
  /** If that is the address of a node: the subnets of its workloads, whose connections leave the node under it. */
  subnets: readonly string[];
}

/** Finds the clients that a list of allowed addresses must all contain (rule 7f of docs/development/rules.md). */
export class Clients {
  readonly #own: ReadonlySet<string>;
  /** Subnets of workloads, by the addresses of their nodes. */
  readonly #subnets = new Map<string, readonly string[]>();
  readonly #isTrusted: TrustedProxies;
  readonly #isWorkload: (address: string) => boolean;
  /** The networks of trusted proxies that have only workloads. One such as 10.0.0.0/8 includes them by accident. */
  readonly #trustedWorkloads: readonly string[];
  readonly #areProxiesUnknown: boolean;

  constructor(proxies: NonNullable<SiteSettings["trustedProxies"]>, cluster?: ClusterAddresses) {
    this.#areProxiesUnknown = proxies === "unknown";
    const trusted = proxies === "unknown" ? [] : proxies;
    const { own = [], nodes = [], pools = [] } = cluster ?? {};
    this.#own = new Set(own.map(canonical));
    // Requests are compared with each of these networks, so their number must not grow with the cluster.
    const isPooled = trustedProxies(pools);
    const unpooled = nodes.flatMap(({ subnets }) => subnets).filter((each) => !isPooled(each.split("/")[0]));
    const workloads = [...pools, ...unpooled];
    const allSubnets = workloads.filter((each) => !each.includes(":"));
    for (const { addresses, subnets } of nodes) {
      for (const address of new Set(addresses.map(canonical))) {
        const known = this.#subnets.get(address) ?? [];
        const isCommon = known === allSubnets || known.length + subnets.length > MAX_ADDRESS_SUBNETS;
        this.#subnets.set(address, isCommon ? allSubnets : [...known, ...subnets]);
      }
    }
    this.#isTrusted = trustedProxies(trusted);
    this.#isWorkload = trustedProxies(trusted.length > 0 ? workloads : []);
    this.#trustedWorkloads = trusted.filter((network) => containsNetwork(workloads, network));
  }

  /**
   * Returns the possible clients of a request, beginning with the one that its service is told. There can be several:
   *
   * - A trusted proxy that sets only one of `X-Forwarded-For` and `Forwarded` passes the client's own value of the other on.
   * - What seems to be a trusted proxy may be a workload that has made these fields up.
   *
   * @param fields Values of the request's header fields by lower-case name; none unless the peer may be a trusted proxy.
   * @param peer The connection, as in `ClientInfo`.
   */
  of(
    fields: ReadonlyMap<string, string>,
    peer: { address: string; host?: string; hostPort: number },
  ): PossibleClient[] {
    // This node's workloads reach it under their own addresses.
    const isLocal = this.#own.has(canonical(peer.address)) ||
      peer.host === formatHostPort({ host: peer.address, port: peer.hostPort });
    const direct = isLocal ? { address: peer.address, subnets: [] } : this.#at(peer.address);
    if (fields.size === 0) return [direct];
    if (this.#areProxiesUnknown) {
      const namesClient = fields.has("x-forwarded-for") || fields.has("forwarded");
      return namesClient ? [direct, { address: "", subnets: [] }] : [direct];
    }
    const forwarded = fields.get("forwarded");
    const readings = forwarded === undefined ? [fields] : [fields, new Map([["forwarded", forwarded]])];
    const reported = (isTrusted: TrustedProxies) => {
      const unknown = { clientAddress: "", scheme: "http", port: 0, host: "" } as const;
      const [first, second] = readings.map((each) => forwardedOrigin(each, unknown, isTrusted).clientAddress);
      return [first ? this.#at(first) : direct, ...second ? [this.#at(second)] : []];
    };
    return [
      ...reported(this.#isTrusted),
      ...isLocal || this.#isProxy(peer.address) ? reported(this.#isProxy) : [direct],
    ];
  }

  #at(address: string): PossibleClient {
    return { address, subnets: this.#subnets.get(canonical(address)) ?? [] };
  }

  /** Reports whether an address is trusted, and no workload can send from it unless that is trusted on purpose. */
  readonly #isProxy = (address: string): boolean => {
    const workloads = this.#isWorkload(address) ? [canonical(address)] : this.#at(address).subnets;
    return this.#isTrusted(address) &&
      workloads.every((each) => containsNetwork(this.#trustedWorkloads, each));
  };
}

/** Reports whether one of the `networks` contains all of another. All are addresses or in CIDR notation; throws an Error otherwise. */
export function containsNetwork(networks: readonly string[], network: string): boolean {
  const { address, prefix, family } = parseNetwork(network);
  const wider = networks.filter((text) => {
    const other = parseNetwork(text);
    return other.family === family && other.prefix <= prefix;
  });
  return trustedProxies(wider)(address);
}

function canonical(address: string): string {
  const bytes = parseAddress(address);
  return bytes === undefined ? address : formatAddress(bytes);
}
