import { machineAddresses, outwardInterface } from "../../gossip/mod.ts";
import { INTERFACE_PREFIX } from "../../runtime/network/interface_names.ts";
import type { MachineNetwork } from "../cluster/state/own_address.ts";

/**
 * Returns the machine's current addresses and outbound interface. Omits `assigned`, the addresses that the
 * agent itself adds to the machine.
 */
export function readMachineNetwork(assigned: readonly string[] = []): MachineNetwork {
  const addresses = machineAddresses()
    .filter(({ name, address }) => !name.startsWith(INTERFACE_PREFIX) && !assigned.includes(address));
  return { addresses, outward: outwardInterface() };
}
