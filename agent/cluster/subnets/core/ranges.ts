import { overlaps, prefixOf } from "../../../../runtime/lib/cidr.ts";
import { DEFAULT_VIRTUAL_NETWORK } from "../../../../runtime/network/subnet.ts";
import { cidrAt, rangeOf } from "./address_range.ts";

/** Subnet of a cluster's first node, unless the machine already has a route to this network. */
export const DEFAULT_SUBNET = "192.168.127.0/24";
/**
 * Default subnet pool, with space for 4,096 subnets of the default size. It avoids the default networks of
 * Docker, Podman, Kubernetes, Tailscale and most clouds.
 */
export const DEFAULT_POOL = "10.48.0.0/12";
/** The subnet pools to try, in this order, unless an operator has set a pool. */
export const POOLS: readonly string[] = [DEFAULT_POOL, "10.208.0.0/12", "172.28.0.0/15", "192.168.128.0/18"];
/** The networks for virtual addresses that a new cluster tries, in this order. */
export const VIRTUAL_NETWORKS: readonly string[] = [
  DEFAULT_VIRTUAL_NETWORK,
  "10.207.0.0/16",
  "172.27.0.0/16",
  "172.30.0.0/16",
];

/** The private networks of RFC 1918. */
const PRIVATE_BLOCKS = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"];
/** Routes with a shorter prefix than this are treated as default routes, such as a VPN's `0.0.0.0/1`. */
const MIN_PREFIX = 8;
/**
 * A route outside the main routing table whose prefix is at most this long counts as wide: too broad to say
 * which addresses are really in use, like a VPN's route to `10.0.0.0/8`.
 */
const MAX_WIDE_PREFIX = 16;

/** A route of the host that was not created by an agent. */
export interface HostRoute {
  /** The route's destination, in IPv4 CIDR notation. */
  cidr: string;
  isInMainTable: boolean;
  /**
   * Where the route leads: to the machine itself or a directly attached network (`attached`), to other
   * networks (`routed`), or nowhere (`discarded`).
   */
  kind: "attached" | "routed" | "discarded";
}

/** The networks to which a machine already has routes, in IPv4 CIDR notation, largest first. */
export interface MachineRoutes {
  /** Routes that no subnet may overlap. */
  routes: readonly string[];
  /**
   * Routes that are too broad to say which addresses are in use, such as a VPN's route to `10.0.0.0/8`. New
   * ranges avoid these routes if possible. A subnet inside a wide route takes precedence over that route.
   */
  wideRoutes?: readonly string[];
}

/** The address ranges of a cluster and its first node, in IPv4 CIDR notation. */
export interface Ranges {
  subnet: string;
  pool: string;
  virtualNetwork: string;
}

/**
 * Divides a machine's routes into routes that subnets must avoid, and wide routes that subnets avoid only if
 * possible.
 */
export function classifyRoutes(all: readonly HostRoute[]): Required<MachineRoutes> {
  const sorted = all.filter(({ cidr }) => prefixOf(cidr) >= MIN_PREFIX)
    .sort((a, b) => prefixOf(a.cidr) - prefixOf(b.cidr));
  const networks = (routes: HostRoute[]) => [...new Set(routes.map(({ cidr }) => cidr))];
  return {
    routes: networks(sorted.filter((route) => !isWide(route))),
    wideRoutes: networks(sorted.filter(isWide)),
  };
}

/**
 * Chooses the address ranges of a new cluster, except for those that the operator has `given`. For each
 * range, takes the first candidate that overlaps none of the host's routes. If there is none, overlaps with
 * very broad routes (`wideRoutes`) are accepted, and as a last resort any overlap, because a single node
 * works with almost any range.
 */
export function chooseRanges(given: Partial<Ranges>, { routes, wideRoutes = [] }: MachineRoutes): Ranges {
  const best = (candidates: readonly string[], others: (string | undefined)[]) => {
    const avoiding = (networks: readonly (string | undefined)[]) =>
      candidates.find((cidr) => !networks.some((network) => network && overlaps(cidr, network)));
    return avoiding([...others, ...routes, ...wideRoutes]) ?? avoiding([...others, ...routes]) ??
      avoiding(others) ?? candidates[0];
  };
  const virtualNetwork = given.virtualNetwork ?? best(VIRTUAL_NETWORKS, [given.subnet, given.pool]);
  const pool = given.pool ?? best(POOLS, [virtualNetwork]);
  const subnets = [pool, ...POOLS].map((each) => cidrAt(rangeOf(each).start, prefixOf(DEFAULT_SUBNET)));
  return {
    subnet: given.subnet ?? best([DEFAULT_SUBNET, ...subnets], [virtualNetwork]),
    pool,
    virtualNetwork,
  };
}

function isWide({ cidr, isInMainTable, kind }: HostRoute): boolean {
  if (kind !== "routed") return kind === "discarded";
  return isInMainTable
    ? PRIVATE_BLOCKS.some((block) => overlaps(cidr, block) && prefixOf(cidr) <= prefixOf(block))
    : prefixOf(cidr) <= MAX_WIDE_PREFIX;
}
