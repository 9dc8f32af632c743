import ipaddr from "ipaddr.js";
import { ipv4Bytes } from "./ipv4.ts";

/** Parses an IP literal into 4 or 16 bytes. Returns undefined if `text` is not an IP literal or has a zone id. */
export function parseAddress(text: string): Uint8Array | undefined {
  const bytes = text.includes(":") ? ipv6Bytes(text) : ipv4Bytes(text);
  return bytes && new Uint8Array(bytes);
}

/** Formats the 4 or 16 bytes of an IP address as text (RFC 5952); an IPv4-mapped address as IPv4. */
export function formatAddress(bytes: Uint8Array): string {
  if (bytes.length === 0) return "::"; // an empty address, which a gossip message may contain, means "unspecified"
  if (bytes.length === 4) return bytes.join(".");
  const address = new ipaddr.IPv6([...bytes]);
  return (address.isIPv4MappedAddress() ? address.toIPv4Address() : address).toString();
}

function ipv6Bytes(text: string): number[] | undefined {
  // Validate with the URL parser first, because ipaddr.js accepts more than RFC 4291 allows, and reads
  // `::1.2.3.4` as `::ffff:1.2.3.4`.
  const host = /^[\da-f:.]+$/i.test(text) ? URL.parse(`http://[${text}]`)?.hostname : undefined;
  return host === undefined ? undefined : ipaddr.IPv6.parse(host.slice(1, -1)).toByteArray();
}
