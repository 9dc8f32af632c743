import type { BlockList } from "node:net";
import { nodeModule } from "../deno/modules.ts";

/** Unspecified, private, shared, loopback, link-local, multicast and reserved addresses (RFC 6890). */
export const PRIVATE_IPV4_NETWORKS: readonly string[] = [
  "0.0.0.0/8",
  "10.0.0.0/8",
  "100.64.0.0/10",
  "127.0.0.0/8",
  "169.254.0.0/16",
  "172.16.0.0/12",
  "192.168.0.0/16",
  "224.0.0.0/3",
];
const isPrivateIpv4 = matcher("ipv4", PRIVATE_IPV4_NETWORKS);
/** Unspecified, loopback, private, link-local and multicast IPv6 addresses, and IPv4 addresses in IPv6 notation. */
export const PRIVATE_IPV6_NETWORKS: readonly string[] = [
  "::/96",
  "::ffff:0:0/96",
  "fc00::/7",
  "fe80::/10",
  "ff00::/8",
];
const isPrivateIpv6 = matcher("ipv6", PRIVATE_IPV6_NETWORKS);

/**
 * The SNAT address: the source address that a workload sees for a public client whose own address cannot be
 * preserved. It is in the former anycast prefix of 6to4 (RFC 7526), so no real client has it. It still counts
 * as a public address, so applications that trust private addresses do not trust these clients. See
 * docs/explanations/network.md#the-clients-address.
 */
export const SNAT_ADDRESS = "192.88.99.104";

/**
 * Addresses of the cloud providers' metadata services, which containers must not reach because they serve the machine's
 * credentials. Port 53 stays open, because some providers serve DNS at these addresses.
 */
export const METADATA_NETWORKS: Readonly<Record<"ipv4" | "ipv6", readonly string[]>> = {
  ipv4: [
    // AWS, Google, Azure, Oracle, OpenStack, DigitalOcean, Hetzner (169.254.169.254), ECS (169.254.170.2), Tencent.
    "169.254.0.0/16",
    // Azure's wire server: https://learn.microsoft.com/azure/virtual-network/what-is-ip-address-168-63-129-16
    "168.63.129.16",
    // Alibaba: https://docs.cloud-init.io/en/latest/reference/datasources/aliyun.html
    "100.100.100.200",
    // The metadata service of Oracle Cloud Classic.
    "192.0.0.192",
  ],
  // OpenStack's fe80::a9fe:a9fe needs no entry, because link-local addresses are not routed.
  ipv6: [
    // AWS: fd00:ec2::254, and fd00:ec2::23 for the identities of pods.
    "fd00:ec2::/64",
    // Google's metadata service.
    "fd20:ce::254",
    // Oracle's metadata service.
    "fd00:c1::a9fe:a9fe",
    // Akamai's (Linode's) metadata service.
    "fd00:a9fe:a9fe::1",
    // Scaleway's metadata service.
    "fd00:42::42",
    // Alibaba's metadata service.
    "fd00:100::100:200",
  ],
};

/** Reports whether an IP address leads to this machine or its networks instead of the internet. */
export function isPrivateAddress(address: string): boolean {
  return address.includes(":") ? isPrivateIpv6(address) : isPrivateIpv4(address);
}

/**
 * Returns a function that tests whether an address is in one of these networks. It loads `node:net` only on
 * first use, because most of the proxy's workers never call it.
 */
function matcher(family: "ipv4" | "ipv6", texts: readonly string[]): (address: string) => boolean {
  let list: BlockList | undefined;
  return (address) => {
    if (list === undefined) {
      list = new (nodeModule("node:net").BlockList)();
      for (const text of texts) list.addSubnet(text.split("/")[0], Number(text.split("/")[1]), family);
    }
    return list.check(address, family);
  };
}
