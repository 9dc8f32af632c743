import { ipv4Number, ipv4Text, networkSize } from "../../../../runtime/lib/ipv4.ts";

/** The addresses of an IPv4 network as numbers, from `start` (inclusive) to `end` (exclusive). */
export interface AddressRange {
  start: number;
  end: number;
}

/** Returns the address range of a network. The range of a malformed network overlaps nothing. */
export function rangeOf(cidr: string): AddressRange {
  const [address, prefix] = cidr.split("/");
  const start = ipv4Number(address);
  return { start, end: start + networkSize(Number(prefix)) };
}

/** Formats the network that begins at the address `start`. */
export function cidrAt(start: number, prefix: number): string {
  return `${ipv4Text(start)}/${prefix}`;
}
