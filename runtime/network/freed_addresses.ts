import { ipv4Number, ipv4Text } from "../lib/ipv4.ts";
import { addressCount } from "./subnet.ts";

/**
 * How long a freed address is avoided, because other nodes may still route connections to it, in
 * milliseconds.
 */
const REST_MS = 10 * 60_000;

/** A range of addresses in the configuration of the IPAM plugin host-local, inclusive. */
export interface AddressRange {
  /** The subnet that contains the range, as an IPv4 CIDR. */
  subnet: string;
  rangeStart: string;
  rangeEnd: string;
}

/**
 * Tracks the recently freed addresses of a node's subnets. New containers should not get them, because other
 * nodes may still route connections to them. At most half of all addresses are held back.
 */
export class RecentlyFreedAddresses {
  /** The recently freed addresses, oldest first. */
  #freed: { address: number; atMs: number }[] = [];

  /** `subnets` returns the networks from which containers get addresses, as IPv4 CIDRs. */
  constructor(private readonly subnets: () => readonly string[]) {}

  add(address: string, nowMs: number): void {
    this.#freed.push({ address: ipv4Number(address), atMs: nowMs });
    if (this.#freed.length > addressCount(this.subnets()) / 2) this.#freed.shift();
  }

  /**
   * Returns the ranges of IP addresses to assign to new containers: the node's subnets without the recently
   * freed addresses. Returns undefined if no address was freed recently.
   */
  others(nowMs: number): AddressRange[] | undefined {
    this.#freed = this.#freed.filter(({ atMs }) => nowMs - atMs < REST_MS);
    if (this.#freed.length === 0) return undefined;
    const resting = this.#freed.map(({ address }) => address).sort((a, b) => a - b);
    return this.subnets().flatMap((subnet) => addressRanges(subnet, resting));
  }
}

/**
 * Returns the ranges of addresses that containers can have in a subnet (IPv4 CIDR). Omits the addresses in
 * `except`, which must be sorted.
 */
export function addressRanges(subnet: string, except: readonly number[] = []): AddressRange[] {
  const ranges: AddressRange[] = [];
  let start = ipv4Number(subnet.split("/")[0]) + 2;
  const limit = start + addressCount([subnet]);
  for (const end of [...except.filter((address) => address >= start && address < limit), limit]) {
    if (end > start) ranges.push({ subnet, rangeStart: ipv4Text(start), rangeEnd: ipv4Text(end - 1) });
    start = end + 1;
  }
  return ranges;
}
