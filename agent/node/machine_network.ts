import { machineAddresses, outwardInterface } from "../../gossip/mod.ts";
import { INTERFACE_PREFIX } from "../../runtime/network/interface_names.ts";
import type { MachineNetwork } from "../cluster/state/own_address.ts";

/** Returns the present network of this machine. `gateway` is the address that the agent itself gives to it. */
export function readMachineNetwork(gateway?: string): MachineNetwork {
  const addresses = machineAddresses()
    .filter(({ name, address }) => !name.startsWith(INTERFACE_PREFIX) && address !== gateway);
  return { addresses, outward: outwardInterface() };
}
