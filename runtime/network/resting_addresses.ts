import { ipv4Number, ipv4Text, networkSize } from "../lib/ipv4.ts";
import { type Cidr, parseCidr } from "./rules.ts";
import type { Subnet } from "./subnet.ts";

/** Time for which other nodes may still lead connections to a freed address, milliseconds. */
const REST_MS = 10 * 60_000;

/** A range of addresses in the configuration of the IPAM plugin host-local, inclusive. */
export interface AddressRange {
  rangeStart: string;
  rangeEnd: string;
}

/** The recently freed addresses of a subnet, which new containers should not get. At most half of the subnet rests. */
export class RestingAddresses {
  readonly #first: number;
  readonly #last: number;
  /** Oldest first. */
  #freed: { address: number; atMs: number }[] = [];

  constructor(subnet: Subnet) {
    const { base, prefix } = parseCidr(subnet.cidr) as Cidr;
    [this.#first, this.#last] = [base + 2, base + networkSize(prefix) - 2];
  }

  add(address: string, nowMs: number): void {
    this.#freed.push({ address: ipv4Number(address), atMs: nowMs });
    if (this.#freed.length > (this.#last - this.#first) / 2) this.#freed.shift();
  }

  /** Returns the ranges between the resting addresses; undefined if none rests. */
  others(nowMs: number): AddressRange[] | undefined {
    this.#freed = this.#freed.filter(({ atMs }) => nowMs - atMs < REST_MS);
    const resting = this.#freed.map(({ address }) => address)
      .filter((address) => address >= this.#first && address <= this.#last).sort((a, b) => a - b);
    if (resting.length === 0) return undefined;
    const ranges: AddressRange[] = [];
    let start = this.#first;
    for (const end of [...resting, this.#last + 1]) {
      if (end > start) ranges.push({ rangeStart: ipv4Text(start), rangeEnd: ipv4Text(end - 1) });
      start = end + 1;
    }
    return ranges;
  }
}
