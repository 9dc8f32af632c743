import { CONTAINER_INTERFACE } from "./interface_names.ts";

/** Id of the user, in its container, who can open the tap devices: that of the VMM. */
export const TAP_USER = 65_534;

/**
 * The tap device that gets all frames of a container's interface, and the MAC address of both that interface and the guest's. All guests
 * can have the same one, because each link has only two ends.
 */
export const DATA_TAP = { name: "tap0", mac: "02:00:00:00:00:01" };

/** The tap device between a VMM's container and its guest's init, with the addresses of both ends. */
export const CONTROL_TAP = {
  name: "tap1",
  mac: "02:00:00:00:00:02",
  hostAddress: "169.254.0.1",
  guestAddress: "169.254.0.2",
};

/** Returns the commands of `ip` that create both devices in a container's namespace, for the host's user `owner`. */
export function tapCommands(owner: number): string[] {
  const { name, mac, hostAddress, guestAddress } = CONTROL_TAP;
  return [
    ...[DATA_TAP, CONTROL_TAP].flatMap(({ name }) => [
      `tuntap add ${name} mode tap user ${owner}`,
      `link set ${name} up`,
    ]),
    `address add ${hostAddress}/30 dev ${name}`,
    // After a restart, an ARP query for the earlier guest could still be failing.
    `neighbour add ${guestAddress} lladdr ${mac} dev ${name}`,
  ];
}

/** Commands of `tc` that connect a container's interface and {@linkcode DATA_TAP}, also after the former was replaced. */
export const REDIRECT_COMMANDS: readonly string[] = [
  [CONTAINER_INTERFACE, DATA_TAP.name],
  [DATA_TAP.name, CONTAINER_INTERFACE],
].flatMap(([from, to]) => [
  `qdisc replace dev ${from} ingress`,
  `filter delete dev ${from} ingress`,
  `filter add dev ${from} ingress protocol all u32 match u8 0 0 action mirred egress redirect dev ${to}`,
]);
