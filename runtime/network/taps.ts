import { CONTAINER_INTERFACE } from "./interface_names.ts";

/** User id of the VMM inside its container. This user can open the tap devices. */
export const TAP_USER = 65_534;

/**
 * The tap device through which a virtual machine gets all frames of its container's interface, and the MAC
 * address that both this interface and the guest use. All guests can have the same MAC address, because each
 * is alone on a point-to-point link to the host.
 */
export const DATA_TAP = { name: "tap0", mac: "02:00:00:00:00:01" };

/** The tap device between a VMM's container and its guest's init, with the addresses of both ends. */
export const CONTROL_TAP = {
  name: "tap1",
  mac: "02:00:00:00:00:02",
  hostAddress: "169.254.0.1",
  guestAddress: "169.254.0.2",
};

/**
 * Returns the `ip` commands that create both tap devices in a container's namespace, owned by the host user
 * `owner`.
 */
export function tapCommands(owner: number): string[] {
  const { name, mac, hostAddress, guestAddress } = CONTROL_TAP;
  return [
    ...[DATA_TAP, CONTROL_TAP].flatMap(({ name }) => [
      `tuntap add ${name} mode tap user ${owner}`,
      `link set ${name} up`,
    ]),
    `address add ${hostAddress}/30 dev ${name}`,
    // Add a static neighbour entry for the guest, so that no ARP is needed. After a restart of the virtual
    // machine, an ARP query for the previous guest could still be pending, and its failure would break the
    // first connection.
    `neighbour add ${guestAddress} lladdr ${mac} dev ${name}`,
  ];
}

/**
 * `tc` commands that redirect all packets between a container's network interface and the TAP device
 * {@linkcode DATA_TAP}, in both directions. They can be run again after the container's interface was
 * replaced.
 */
export const REDIRECT_COMMANDS: readonly string[] = [
  [CONTAINER_INTERFACE, DATA_TAP.name],
  [DATA_TAP.name, CONTAINER_INTERFACE],
].flatMap(([from, to]) => [
  `qdisc replace dev ${from} ingress`,
  `filter delete dev ${from} ingress`,
  `filter add dev ${from} ingress protocol all u32 match u8 0 0 action mirred egress redirect dev ${to}`,
]);
