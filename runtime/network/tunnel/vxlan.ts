import { isIPv6 } from "node:net";
import { ipv4Bytes } from "../../lib/ipv4.ts";
import { INTERFACE_PREFIX, TUNNEL_INTERFACE } from "../interface_names.ts";
import { parseSubnet } from "../subnet.ts";
import { type Chain, setOf } from "../tables.ts";
import { changesOf, type Commands } from "./commands.ts";
import type { Link, TunnelDriver, TunnelPlan } from "./contract.ts";

/** VXLAN network identifier: "hc" in ASCII. */
const VNI = 0x6863;
/** Total size of the outer IP, UDP and VXLAN headers and the inner Ethernet header, in bytes. */
const OVERHEAD = { ipv4: 50, ipv6: 70 };
/** MTU of the containers' interfaces, in bytes. */
const CONTAINER_MTU = 1_500;
const DEVICE = `dev ${TUNNEL_INTERFACE}`;

/**
 * VXLAN (RFC 7348) without learning and flooding, because a node's MAC address is derived from its gateway
 * address. All hosts must use the same IP version.
 */
export class Vxlan implements TunnelDriver {
  constructor(private readonly commands: Commands) {}

  mtu(underlay: number, { host }: TunnelPlan): number {
    return Math.min(CONTAINER_MTU, underlay - OVERHEAD[isIPv6(host) ? "ipv6" : "ipv4"]);
  }

  canAdopt({ address, linkinfo }: Link, plan: TunnelPlan): Promise<boolean> {
    const { port, local, local6 } = linkinfo?.info_data ?? {};
    return Promise.resolve(
      linkinfo?.info_kind === "vxlan" && address === macOf(plan.gateway) && port === plan.port &&
        (local ?? local6) === (plan.isBehindNat ? undefined : plan.host),
    );
  }

  async create({ gateway, host, port, isBehindNat }: TunnelPlan): Promise<void> {
    const any = isIPv6(host) ? "::" : "0.0.0.0";
    await this.commands.batch("ip", [
      `link add ${TUNNEL_INTERFACE} address ${macOf(gateway)} type vxlan id ${VNI} ` +
      `local ${isBehindNat ? any : host} dstport ${port} nolearning`,
    ]);
  }

  async configure(plan: TunnelPlan): Promise<boolean> {
    const { commands } = this;
    const gateways = plan.peers.map(({ subnet }) => parseSubnet(subnet).gateway);
    const remote = ({ mac, dst, port = plan.port }: Remote) =>
      [`${mac} ${DEVICE}`, `dst ${dst} port ${port}`] as const;
    const neighbour = ({ dst, lladdr }: Neighbour) =>
      [`${dst} ${DEVICE}`, `lladdr ${lladdr} nud permanent`] as const;
    const remotes = changesOf("fdb", {
      present: new Map((await commands.list<Remote>("bridge", `fdb show ${DEVICE}`)).map(remote)),
      wanted: new Map(
        plan.peers.map(({ host, port }, at) => remote({ mac: macOf(gateways[at]), dst: host, port })),
      ),
    });
    const listed = await commands.list<Neighbour>("ip", `-4 neighbour show ${DEVICE} nud permanent`);
    const neighbours = changesOf("neighbour", {
      present: new Map(listed.map(neighbour)),
      wanted: new Map(gateways.map((dst) => neighbour({ dst, lladdr: macOf(dst) }))),
    });
    return [await commands.batch("bridge", remotes), await commands.batch("ip", neighbours)].includes(true);
  }
}

/** Entries of the forwarding database and of the neighbour table, as iproute2 lists them. */
type Remote = { mac: string; dst: string; port?: number };
type Neighbour = { dst: string; lladdr: string };

/**
 * Returns the nft chains that accept VXLAN packets only from the peers' addresses.
 *
 * They also keep containers, including those of other engines, from sending packets to a peer's VXLAN port.
 * Masquerading would give such packets this node's address, so the peer would accept them. VXLAN's outer
 * packets bypass connection tracking.
 */
export function vxlanChains({ host, port, peers }: TunnelPlan): Chain[] {
  const ip = isIPv6(host) ? "ip6" : "ip";
  const hosts = setOf(peers.map(({ host }) => host));
  const fromPeer = `udp dport ${port} iifname != "${INTERFACE_PREFIX}*" ${ip} saddr ${hosts}`;
  const toPeer = `udp dport ${setOf(peers.map(({ port }) => port))} ${ip} daddr ${hosts}`;
  const chain = (name: string, ...rules: string[]) => ({
    name,
    hook: `type filter hook ${name} priority raw`,
    rules,
  });
  return [
    chain(
      "prerouting",
      `${fromPeer} notrack accept`,
      `udp dport ${port} fib daddr type { local, broadcast, multicast, anycast } drop`,
      `${toPeer} drop`,
    ),
    chain("output", `${toPeer} notrack`),
  ];
}

/** Returns a locally administered MAC address that ends with an IPv4 address. */
function macOf(gateway: string): string {
  return `02:68:${ipv4Bytes(gateway)!.map((byte) => byte.toString(16).padStart(2, "0")).join(":")}`;
}
