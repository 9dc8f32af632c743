import { BlockList, isIPv6 } from "node:net";
import { chooseAddress } from "../../../gossip/mod.ts";

/**
 * Time for which a node waits for a new address on the interface that lost its address, in milliseconds. After that, it also takes
 * one of another interface.
 */
export const OTHER_INTERFACE_MS = 30_000;

/** The address of a machine that has no other. */
const LOOPBACK = { name: "lo", address: "127.0.0.1" };

/** An address of this machine, as `Deno.networkInterfaces` lists it. `cidr` is the address with its prefix length. */
export type LocalAddress = Pick<Deno.NetworkInterfaceInfo, "name" | "address" | "cidr">;

/** The network of this machine at one moment. */
export interface MachineNetwork {
  /** Its addresses, without those that the agent has assigned. */
  addresses: readonly LocalAddress[];
  /** Name of the interface with the default route; undefined without one. */
  outward: string | undefined;
}

/**
 * Decides which address a node announces if none is configured. It keeps an address as long as the machine has it, because other nodes
 * take a name that answers at two addresses for a conflict. The exception is a provisional address, which was chosen for lack of a
 * better one, as at a boot before DHCP has answered.
 */
export class OwnAddress {
  #current: { name: string; address: string };
  #isProvisional: boolean;
  #lostAtMs: number | undefined;

  constructor({ addresses, outward }: MachineNetwork) {
    this.#current = best(addresses, outward) ?? LOOPBACK;
    this.#isProvisional = this.#current.name !== outward;
  }

  get address(): string {
    return this.#current.address;
  }

  /** Whether the machine has lost the address and has no replacement yet. Call {@linkcode update} periodically then. */
  get isLost(): boolean {
    return this.#lostAtMs !== undefined;
  }

  /** Takes the network after a change. `peers` are the last known addresses of the other members. */
  update(nowMs: number, { addresses, outward, peers }: MachineNetwork & { peers: readonly string[] }): void {
    const others = peers.filter((peer) => !addresses.some(({ address }) => address === peer));
    const nearPeers = addresses.filter((each) => hasAny(each, others));
    const preferred = best(nearPeers, outward) ??
      best(addresses.filter(({ name }) => name === outward), outward);
    const isCurrent = ({ address }: LocalAddress) => address === this.address;
    if (this.#current === LOOPBACK) {
      return this.#take(preferred ?? best(addresses, outward), preferred === undefined);
    }
    if (addresses.some(isCurrent)) {
      this.#lostAtMs = undefined;
      const mayLeave = this.#isProvisional && !nearPeers.some(isCurrent);
      if (mayLeave && preferred !== undefined && !isCurrent(preferred)) this.#take(preferred, false);
      return;
    }
    this.#lostAtMs ??= nowMs;
    const { name, address } = this.#current;
    const siblings = addresses.filter((each) =>
      each.name === name && isIPv6(each.address) === isIPv6(address)
    );
    const successor = best(siblings, outward);
    if (successor !== undefined) this.#take(successor, this.#isProvisional);
    else if (nowMs - this.#lostAtMs >= OTHER_INTERFACE_MS) this.#take(preferred, true);
  }

  #take(next: LocalAddress | undefined, isProvisional: boolean): void {
    if (next === undefined) return;
    this.#current = next;
    this.#isProvisional = isProvisional;
    this.#lostAtMs = undefined;
  }
}

function best(addresses: readonly LocalAddress[], outward: string | undefined): LocalAddress | undefined {
  const chosen = chooseAddress(addresses, outward);
  return addresses.find(({ address }) => address === chosen);
}

/** Reports whether any of the hosts is in the subnet of an address. */
function hasAny({ address, cidr }: LocalAddress, hosts: readonly string[]): boolean {
  const family = (host: string) => isIPv6(host) ? "ipv6" : "ipv4";
  const subnet = new BlockList();
  subnet.addSubnet(address, Number(cidr.split("/")[1]), family(address));
  return hosts.some((host) => subnet.check(host, family(host)));
}
