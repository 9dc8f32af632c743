import { ipv4Number, ipv4Text } from "../../lib/ipv4.ts";
import type { ContainerNetwork } from "../contract.ts";
import { TUNNEL_INTERFACE } from "../interface_names.ts";
import type { Subnet } from "../subnet.ts";
import { ADMIT_PRIVATE, type Chain } from "../tables.ts";
import { PrivateChains } from "../virtual_addresses.ts";

/**
 * The only TCP port on which the nodes' temporary test networks can reach each other, when connectivity
 * between nodes is probed.
 */
export const PROBE_PORT = 7;
/**
 * Prefix of the ids of the temporary networks from which connectivity probes are sent. It cannot collide with
 * a container id, which never has two hyphens in a row.
 */
export const PROBE_ID_PREFIX = "probe--";

/**
 * A network like a container's, but without a process, for connectivity probes. It is the only member of its
 * private network, and cannot reach any workload. Disposal removes it. If the agent is killed, the next
 * agent's garbage collection removes it.
 */
export interface ProbeNetwork extends ContainerNetwork, AsyncDisposable {
  /**
   * A virtual IP address that is translated to this probe network's own address. A probe to it therefore
   * tests the path that connections between workloads take.
   */
  virtualAddress: string;
}

/**
 * Returns the nft chains and the virtual address for a probe network at `address`, whose link ends at
 * `hostInterface`.
 */
export function probeRules(
  { address, hostInterface }: { address: string; hostInterface: string },
  ranges: { subnet: Subnet; virtualNetwork: string },
): { chains: Chain[]; virtualAddress: string } {
  const virtualAddress = ipv4Text(ipv4Number(ranges.virtualNetwork.split("/")[0]) + 1);
  const own = new PrivateChains().of(
    {
      networks: [{ members: [address] }],
      views: [{ containers: [address], targets: [{ address: virtualAddress, container: address }] }],
    },
    { ...ranges, interfaces: new Map([[address, hostInterface]]), isPartial: true },
  );
  const rules = [[hostInterface, TUNNEL_INTERFACE], [TUNNEL_INTERFACE, hostInterface]].map(([from, to]) =>
    `ct state new iifname "${from}" oifname "${to}" tcp dport ${PROBE_PORT} ${ADMIT_PRIVATE}`
  );
  const hook = "type filter hook forward priority filter - 20";
  return { chains: [...own, { name: "other_nodes", hook, rules }], virtualAddress };
}
