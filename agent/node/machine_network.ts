import { machineAddresses, outwardInterface } from "../../gossip/mod.ts";
import { INTERFACE_PREFIX } from "../../runtime/network/interface_names.ts";
import type { MachineNetwork } from "../cluster/state/own_address.ts";

/** Returns the present network of this machine. `assigned` are the addresses that the agent itself gives to it. */
export function readMachineNetwork(assigned: readonly string[] = []): MachineNetwork {
  const addresses = machineAddresses()
    .filter(({ name, address }) => !name.startsWith(INTERFACE_PREFIX) && !assigned.includes(address));
  return { addresses, outward: outwardInterface() };
}
