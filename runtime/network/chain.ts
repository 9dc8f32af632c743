import type { CniPlugin, CniResult } from "./cni.ts";
import { CONTAINER_INTERFACE, newVethName } from "./interface_names.ts";
import type { Subnet } from "./subnet.ts";

/** Name of the CNI network, and of the directory in which the IPAM plugin host-local stores its leases. */
export const NETWORK_NAME = "hypercore";

/** Options of {@linkcode pluginChain}. */
export interface ChainOptions {
  subnet: Subnet;
  /** Directory in which the IPAM plugin host-local stores its leases. */
  ipamDir: string;
  /** Whether to add a tap device, through which a virtual machine connects to the container's network. */
  tap: boolean;
}

/**
 * Returns the CNI plugins for a network namespace in which `lo` is active, in the order of ADD. The first one only leases
 * an address. The agent creates the veth pair itself, because the plugin ptp cannot name it.
 *
 * There are no plugins for masquerading and forwarding. Firewall rules for the whole subnet do both: they are faster, stay correct
 * if a network namespace disappears, and can be restored all at once.
 */
export function pluginChain(options: ChainOptions): CniPlugin[] {
  const chain: CniPlugin[] = [
    {
      type: "host-local",
      ipam: {
        type: "host-local",
        ranges: [[{ subnet: options.subnet.cidr, gateway: options.subnet.gateway }]],
        routes: [{ dst: "0.0.0.0/0" }],
        dataDir: options.ipamDir,
      },
    },
  ];
  if (options.tap) chain.push({ type: "tc-redirect-tap" });
  return chain;
}

/** Returns the names of the CNI plugins that must be installed. */
export function requiredPlugins(options: { tap: boolean }): string[] {
  return options.tap ? ["host-local", "tc-redirect-tap"] : ["host-local"];
}

/** Adds a veth pair with a new name to the result of the IPAM plugin, as later plugins expect it. */
export function withInterfaces(lease: CniResult, netnsPath: string): CniResult {
  const interfaces = [{ name: newVethName() }, { name: CONTAINER_INTERFACE, sandbox: netnsPath }];
  return { ...lease, interfaces, ips: lease.ips?.map((ip) => ({ ...ip, interface: 1 })) };
}

/** Network link of a container: its address, its gateway, and the host's end of its veth pair. */
export interface VethLink {
  address: string;
  gateway: string;
  hostInterface: string;
}

/**
 * Returns a container's address and interface from the result of the CNI operation ADD; undefined if a value is missing or
 * malformed.
 */
export function vethLink(result: CniResult): VethLink | undefined {
  const ip = result.ips?.find((ip) => IPV4_CIDR.test(ip.address));
  const host = result.interfaces?.find((face) => !face.sandbox);
  if (ip?.gateway === undefined || host === undefined || !INTERFACE_NAME.test(host.name)) return undefined;
  return { address: ip.address.split("/")[0], gateway: ip.gateway, hostInterface: host.name };
}

const IPV4_CIDR = /^\d{1,3}(\.\d{1,3}){3}\/\d{1,2}$/;
/** Matches valid interface names: at most 15 bytes (kernel limit), without characters that need quoting. */
const INTERFACE_NAME = /^[A-Za-z0-9_.-]{1,15}$/;
