import { ipv4Number, ipv4Text, networkSize } from "../../../../runtime/lib/ipv4.ts";

/** The addresses of an IPv4 network as numbers, from `start` (inclusive) to `end` (exclusive). */
export interface AddressRange {
  start: number;
  end: number;
}

/** Returns the prefix length of a network such as `10.48.0.0/12`. */
export function prefixOf(cidr: string): number {
  return Number(cidr.split("/")[1]);
}

/** Returns the address range of a network. The range of a malformed network overlaps nothing. */
export function rangeOf(cidr: string): AddressRange {
  const start = ipv4Number(cidr.split("/")[0]);
  return { start, end: start + networkSize(prefixOf(cidr)) };
}

/** Formats the network that begins at the address `start`. */
export function cidrAt(start: number, prefix: number): string {
  return `${ipv4Text(start)}/${prefix}`;
}

/** Reports whether two networks have an address in common. */
export function overlaps(a: string, b: string): boolean {
  const [first, second] = [rangeOf(a), rangeOf(b)];
  return first.start < second.end && second.start < first.end;
}
