/**
 * Networks that people rent or have, imitated after the providers' public documentation. No test has run at a provider.
 *
 * @module
 */

import { codeBlocks } from "../../support/documents.ts";

/** Three machines, numbered from 1, at one router. In the scripts of `sh`, `$n` is the number of a machine. */
export interface Layout {
  /** Interfaces of each machine. Each leads to the router's bridge of the same name. */
  interfaces: readonly string[];
  /** Script for the router, which runs once. */
  router: string;
  /** Script for the router, which runs for each machine. */
  routerPerMachine?: string;
  /** Script for each machine. */
  machine: string;
  /** Returns the address that the operator types for a machine, and that its node must announce. */
  address(n: number): string;
  /** Returns the addresses at which a client outside reaches a machine; by default the one above. */
  entries?(n: number): string[];
  /** Whether the machines do not have their addresses, so that they need `--advertise-addr`. */
  isBehindNat?: boolean;
  /** Whether the machines reach the name server only over IPv6. */
  isIpv6Only?: boolean;
}

/** What an installed Docker leaves on a machine while no container of its own runs. */
const IDLE_DOCKER = "ip link add docker0 up type bridge; ip address add 172.17.0.1/16 dev docker0";

const NFTABLES_CONF = codeBlocks("docs/guides/install.md").find(({ language }) => language === "nft")!.text;

/** Returns the router's script that gives the machines in `network`.0/24 the public addresses 198.51.100.`$n`. */
function oneToOneNat(network: string): string {
  return `nft "table ip nat {
    chain in { type nat hook prerouting priority dstnat; ip daddr 198.51.100.$n dnat to ${network}.$n; }
    chain out { type nat hook postrouting priority srcnat; ip saddr ${network}.$n snat to 198.51.100.$n; }
  }"`;
}

export const LAYOUTS = {
  /** As at Hetzner Cloud: /32 addresses, a firewall that admits only ssh and the web, and a private network with a smaller MTU. */
  "private-network": {
    interfaces: ["eth0", "eth1"],
    router: `ip address add 172.31.1.1/32 dev eth0; ip address add 10.0.0.254/32 dev eth1
      nft 'table ip provider { chain firewall { type filter hook forward priority 0
        ip daddr 198.51.100.0/24 ct state new tcp dport { 22, 8080, 8081 } accept
        ip daddr 198.51.100.0/24 ct state new drop; }; }'`,
    routerPerMachine: "ip route add 198.51.100.$n dev eth0; ip route add 10.0.0.$n dev eth1",
    machine: `${IDLE_DOCKER}; ip link set eth1 mtu 1450
      ip address add 198.51.100.$n/32 dev eth0; ip route add default via 172.31.1.1 dev eth0 onlink
      ip address add 10.0.0.$n/32 dev eth1; ip route add 10.0.0.0/16 via 10.0.0.254 dev eth1 onlink`,
    address: (n) => `10.0.0.${n}`,
    entries: (n) => [`198.51.100.${n}`],
  },
  /** As at DigitalOcean: the public interface also has an internal address, which no other machine reaches. */
  "anchor-address": {
    interfaces: ["eth0"],
    router: "ip address add 198.51.100.254/24 dev eth0",
    machine: `ip address add 10.1$n.0.5/16 dev eth0
      ip address add 198.51.100.$n/24 dev eth0; ip route add default via 198.51.100.254`,
    address: (n) => `198.51.100.${n}`,
  },
  /** Dedicated servers in different racks, each with IPv4, IPv6 and the nftables.conf of docs/guides/install.md. */
  "host-firewall": {
    interfaces: ["eth0"],
    router: "ip address add fe80::1/64 dev eth0",
    routerPerMachine:
      "ip address add 192.0.2.$((n * 32 + 1))/27 dev eth0; ip address add 2001:db8:$n::fe/64 dev eth0",
    machine:
      `ip address add 192.0.2.$((n * 32 + 2))/27 dev eth0; ip route add default via 192.0.2.$((n * 32 + 1))
      ip address add 2001:db8:$n::1/64 dev eth0; ip route add default via fe80::1 dev eth0
      nft -f - <<'END'\n${NFTABLES_CONF}END`,
    address: (n) => `192.0.2.${n * 32 + 2}`,
    entries: (n) => [`192.0.2.${n * 32 + 2}`, `2001:db8:${n}::1`],
  },
  /** As at several clouds, or in several regions of one: each machine knows only a private address, which the others do not reach. */
  "nat": {
    interfaces: ["eth0"],
    router: `sysctl -qw net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.eth0.send_redirects=0
      nft 'table ip provider { chain firewall { type filter hook forward priority 0
        ip daddr 172.31.0.0/16 ct status & (snat | dnat) == 0 drop; }; }'`,
    routerPerMachine: `ip address add 172.31.$n.254/24 dev eth0; ${oneToOneNat("172.31.$n")}`,
    machine: "ip address add 172.31.$n.$n/24 dev eth0; ip route add default via 172.31.$n.254",
    address: (n) => `198.51.100.${n}`,
    isBehindNat: true,
  },
  /** One private network of a cloud, with an MTU of 1460 as at Google. It and its neighbours have the ranges that the agent prefers. */
  "vpc": {
    interfaces: ["eth0"],
    router: "ip link set eth0 mtu 1460; ip address add 10.48.0.254/20 dev eth0",
    routerPerMachine: oneToOneNat("10.48.0"),
    machine: `ip link set eth0 mtu 1460; ip address add 10.48.0.$n/20 dev eth0
      for to in default 10.127.0.0/16 192.168.0.0/16; do ip route add $to via 10.48.0.254; done`,
    address: (n) => `10.48.0.${n}`,
    entries: (n) => [`198.51.100.${n}`],
  },
  /** The cheapest servers, without any IPv4 address. Their gateway has a link-local address. */
  "ipv6-only": {
    interfaces: ["eth0"],
    router: "ip address add fe80::1/64 dev eth0",
    routerPerMachine: "ip address add 2001:db8:$n::fe/64 dev eth0",
    machine:
      `${IDLE_DOCKER}; ip address add 2001:db8:$n::1/64 dev eth0; ip route add default via fe80::1 dev eth0`,
    address: (n) => `2001:db8:${n}::1`,
    isIpv6Only: true,
  },
  /** A LAN with both IPv4 and IPv6, on whose machines Docker is installed and has closed the chains FORWARD. */
  "home": {
    interfaces: ["eth0"],
    router: "ip address add 192.168.1.254/24 dev eth0; ip address add 2001:db8:1::fe/64 dev eth0",
    machine: `${IDLE_DOCKER}; iptables -P FORWARD DROP; ip6tables -P FORWARD DROP
      ip address add 192.168.1.$n/24 dev eth0; ip route add default via 192.168.1.254
      ip address add 2001:db8:1::$n/64 dev eth0; ip route add default via 2001:db8:1::fe`,
    address: (n) => `192.168.1.${n}`,
    entries: (n) => [`192.168.1.${n}`, `2001:db8:1::${n}`],
  },
  /**
   * Three sites that only a VPN connects. It has the MTU, routing table and rule of Tailscale, and leads all of 10.0.0.0/8 to an office.
   * The client is in the VPN too.
   */
  "vpn": {
    interfaces: ["eth0", "vpn0"],
    router: `ip link set vpn0 mtu 1280; ip address add 100.64.0.254/24 dev vpn0
      sysctl -qw net.ipv4.conf.eth0.forwarding=0`,
    routerPerMachine: "ip address add 192.168.$n.254/24 dev eth0",
    machine: `ip address add 192.168.$n.10/24 dev eth0; ip route add default via 192.168.$n.254
      ip link set vpn0 mtu 1280; ip address add 100.64.0.$n/32 dev vpn0
      for to in 100.64.0.0/10 10.0.0.0/8 203.0.113.0/24; do
        ip route add $to via 100.64.0.254 dev vpn0 onlink table 52
      done
      ip rule add pref 5270 table 52`,
    address: (n) => `100.64.0.${n}`,
  },
} satisfies Record<string, Layout>;
