import { ipv4Bytes } from "../lib/ipv4.ts";

/**
 * Name prefix of all interfaces that the agent creates on its node. Network managers are configured to ignore
 * interfaces with this prefix.
 */
export const INTERFACE_PREFIX = "hc-";

/** Name of the container's interface in its network namespace. */
export const CONTAINER_INTERFACE = "eth0";

export const VETH_PREFIX = `${INTERFACE_PREFIX}v`;

/** Returns a random name for the node's end of a container's veth pair, such as `hc-v0a1b2c3d4e`. */
export function newVethName(): string {
  return `${VETH_PREFIX}${crypto.getRandomValues(new Uint8Array(5)).toHex()}`;
}

/** Name of the interface that leads to the subnets of other nodes. */
export const TUNNEL_INTERFACE = `${INTERFACE_PREFIX}tunnel`;

/**
 * Name prefix of the veth pair through which the first packet of each connection to a published port is
 * detoured, so that the host's firewall sees it before it is forwarded; see port_rules/published_ports.ts.
 */
export const PORT_LOOP_PREFIX = `${INTERFACE_PREFIX}p`;

/**
 * Returns the names of both ends of the veth pair through which a node detours the first packet of each
 * connection to a published port, such as `hc-pc0a87f01a`. The names are derived from the subnet's gateway
 * address.
 */
export function portLoopNames({ gateway }: { gateway: string }): { entry: string; exit: string } {
  const name = PORT_LOOP_PREFIX + Uint8Array.from(ipv4Bytes(gateway)!).toHex();
  return { entry: `${name}a`, exit: `${name}b` };
}
