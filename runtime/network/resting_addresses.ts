import { ipv4Number, ipv4Text } from "../lib/ipv4.ts";
import { addressCount } from "./subnet.ts";

/** Time for which other nodes may still lead connections to a freed address, milliseconds. */
const REST_MS = 10 * 60_000;

/** A range of addresses in the configuration of the IPAM plugin host-local, inclusive. */
export interface AddressRange {
  /** IPv4 CIDR. */
  subnet: string;
  rangeStart: string;
  rangeEnd: string;
}

/** The recently freed addresses of a node's subnets, which new containers should not get. At most half of all addresses rest. */
export class RestingAddresses {
  /** Oldest first. */
  #freed: { address: number; atMs: number }[] = [];

  /** `subnets` returns the networks from which containers get addresses, IPv4 CIDR. */
  constructor(private readonly subnets: () => readonly string[]) {}

  add(address: string, nowMs: number): void {
    this.#freed.push({ address: ipv4Number(address), atMs: nowMs });
    if (this.#freed.length > addressCount(this.subnets()) / 2) this.#freed.shift();
  }

  /** Returns the ranges between the resting addresses; undefined if none rests. */
  others(nowMs: number): AddressRange[] | undefined {
    this.#freed = this.#freed.filter(({ atMs }) => nowMs - atMs < REST_MS);
    if (this.#freed.length === 0) return undefined;
    const resting = this.#freed.map(({ address }) => address).sort((a, b) => a - b);
    return this.subnets().flatMap((subnet) => addressRanges(subnet, resting));
  }
}

/** Returns the addresses that containers can have in a subnet (IPv4 CIDR), without those in `except`, which is sorted. */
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
