import { BlockList, isIPv4 } from "node:net";

/** Unspecified, private, shared, loopback, link-local, multicast and reserved addresses (RFC 6890). */
const IPV4 = subnets("ipv4", [
  "0.0.0.0/8",
  "10.0.0.0/8",
  "100.64.0.0/10",
  "127.0.0.0/8",
  "169.254.0.0/16",
  "172.16.0.0/12",
  "192.168.0.0/16",
  "224.0.0.0/3",
]);
/** The same for IPv6, and IPv4 addresses in its notation. */
const IPV6 = subnets("ipv6", ["::/96", "::ffff:0:0/96", "fc00::/7", "fe80::/10", "ff00::/8"]);

/** Reports whether an IP address leads to this machine or its networks instead of the internet. */
export function isPrivateAddress(address: string): boolean {
  return isIPv4(address) ? IPV4.check(address, "ipv4") : IPV6.check(address, "ipv6");
}

function subnets(family: "ipv4" | "ipv6", texts: readonly string[]): BlockList {
  const list = new BlockList();
  for (const [address, bits] of texts.map((text) => text.split("/"))) {
    list.addSubnet(address, Number(bits), family);
  }
  return list;
}
