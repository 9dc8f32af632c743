import { formatHostPort } from "../../../runtime/lib/hosts.ts";
import { formatAddress, parseAddress } from "../../../runtime/lib/ip_address.ts";
import { isPrivateAddress } from "../../../runtime/access/private_address.ts";
import { forwardedOrigin, parseNetwork, type TrustedProxies, trustedProxies } from "../routing/forwarded.ts";
import type { ClusterAddresses, SiteSettings } from "../types.ts";

/**
 * Maximum number of workload subnets that are listed for one IP address of a node. Workloads use their node's
 * address for outgoing connections, so a request from that address may come from any of these subnets. An
 * address with more subnets, such as a floating address, is treated as the whole subnet pool.
 */
export const MAX_ADDRESS_SUBNETS = 64;

/** A client that a request might come from. */
export interface PossibleClient {
  /**
   * IP address of the client. Empty if the request may have been forwarded by a proxy while the list of
   * trusted proxies is unknown.
   */
  address: string;
  /**
   * If `address` belongs to a node: the subnets of that node's workloads, whose outgoing connections also use
   * this address.
   */
  subnets: readonly string[];
}

/**
 * Finds all clients that a request might come from. An allow list must contain every one of them (rule 7f of
 * docs/development/rules.md).
 */
export class Clients {
  readonly #own: ReadonlySet<string>;
  /** The workload subnets of each node, by node address. */
  readonly #subnets = new Map<string, readonly string[]>();
  readonly #isTrusted: TrustedProxies;
  readonly #isWorkload: (address: string) => boolean;
  /**
   * The configured networks of trusted proxies that contain only workload addresses, which shows that the
   * operator means to trust workloads. A wide network such as 10.0.0.0/8 is left out, because it includes
   * workloads only by accident.
   */
  readonly #trustedWorkloads: readonly string[];
  readonly #areProxiesUnknown: boolean;

  constructor(proxies: NonNullable<SiteSettings["trustedProxies"]>, cluster?: ClusterAddresses) {
    this.#areProxiesUnknown = proxies === "unknown";
    const trusted = proxies === "unknown" ? [] : proxies;
    const { own = [], nodes = [], pools = [] } = cluster ?? {};
    this.#own = new Set(own.map(canonical));
    // Match workload addresses against whole subnet pools rather than each node's subnets, where possible.
    // Every request is compared with each network in the list, so the list must not grow with the cluster.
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
   * Returns the possible clients of a request, starting with the client that is reported to the service.
   * There can be several:
   *
   * - A trusted proxy that sets only one of `X-Forwarded-For` and `Forwarded` passes on the client's own
   *   value of the other header.
   * - What seems to be a trusted proxy may be a workload that has forged these headers.
   *
   * @param fields Values of the request's header fields by lower-case name; empty unless the peer may be a
   * trusted proxy.
   * @param peer The connection, as in `ClientInfo`.
   */
  of(
    fields: ReadonlyMap<string, string>,
    peer: { address: string; host?: string; hostPort: number },
  ): PossibleClient[] {
    // Detect a request from this node's own address. Such a request comes from a program on the host, not
    // from a workload, because local workloads connect from their container addresses.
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

  /**
   * Reports whether a request certainly comes from a node or a private network. The parameters are those of
   * {@linkcode of}.
   */
  isPrivate(...request: Parameters<Clients["of"]>): boolean {
    return this.of(...request).every(({ address }) => {
      const plain = canonical(address.split("%")[0]);
      return plain !== "" && (this.#own.has(plain) || this.#subnets.has(plain) || isPrivateAddress(plain));
    });
  }

  #at(address: string): PossibleClient {
    return { address, subnets: this.#subnets.get(canonical(address)) ?? [] };
  }

  /**
   * Reports whether a request from this address certainly comes from a trusted proxy. The address must be in
   * the list of trusted proxies. If workloads can also send from it, they must be explicitly trusted too.
   */
  readonly #isProxy = (address: string): boolean => {
    const workloads = this.#isWorkload(address) ? [canonical(address)] : this.#at(address).subnets;
    return this.#isTrusted(address) &&
      workloads.every((each) => containsNetwork(this.#trustedWorkloads, each));
  };
}

/**
 * Reports whether one of `networks` contains the whole of `network`. Each value must be an IP address or in
 * CIDR notation; otherwise throws an Error.
 */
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
