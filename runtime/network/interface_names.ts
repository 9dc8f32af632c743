/** Name prefix of all interfaces that the agent creates on its node. By it, network managers are told to leave them alone. */
export const INTERFACE_PREFIX = "hc-";

/** Name of the container's interface in its network namespace. */
export const CONTAINER_INTERFACE = "eth0";

/** Returns a random name for the node's end of a container's veth pair, such as `hc-v0a1b2c3d4e`. */
export function newVethName(): string {
  return `${INTERFACE_PREFIX}v${crypto.getRandomValues(new Uint8Array(5)).toHex()}`;
}

/** Name of the interface that leads to the subnets of other nodes. */
export const TUNNEL_INTERFACE = `${INTERFACE_PREFIX}tunnel`;
