import { DEFAULT_VIRTUAL_NETWORK } from "../../../../runtime/network/subnet.ts";
import { cidrAt, overlaps, prefixOf, rangeOf } from "./cidr.ts";

/** Subnet of a cluster's first node, unless the machine has a route there. */
export const DEFAULT_SUBNET = "192.168.127.0/24";
/** Pool of a cluster that has set none: 4,096 subnets of the default size. See docs/explanations/network.md. */
export const DEFAULT_POOL = "10.48.0.0/12";
/** The pools that are tried in this order, unless an operator has set another one. */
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
/** Routes with a shorter prefix stand for the default route, such as `0.0.0.0/1` of a VPN. */
const MIN_PREFIX = 8;
/** Longest prefix of a wide route in another table than the main one. */
const MAX_WIDE_PREFIX = 16;

/** A route that does not belong to an agent. */
export interface HostRoute {
  /** IPv4 CIDR. */
  cidr: string;
  isInMainTable: boolean;
  /** Whether it leads to an address of the machine or to its neighbours, to other networks, or nowhere. */
  kind: "attached" | "routed" | "discarded";
}

/** Networks to which a machine has routes of its own, IPv4 CIDR, the largest first. */
export interface MachineRoutes {
  /** Those in which no subnet can be. */
  routes: readonly string[];
  /**
   * Those that say little about which addresses are in use, such as a VPN's route to `10.0.0.0/8`. New ranges avoid them if they can;
   * a subnet within one takes precedence. None if absent.
   */
  wideRoutes?: readonly string[];
}

/** The address ranges of a cluster and its first node, IPv4 CIDR. */
export interface Ranges {
  subnet: string;
  pool: string;
  virtualNetwork: string;
}

/** Sorts a machine's routes by how they restrict the ranges. */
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
 * Completes the ranges that an operator has `given` for a new cluster. Each is the first that overlaps no route, or else only wide ones,
 * or else the first at all: a single node works nearly anywhere.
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
