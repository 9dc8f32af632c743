import { BlockList, isIPv6 } from "node:net";
import { chooseAddress, type InterfaceAddress, isPrivateIpv4, usableAddresses } from "../../../gossip/mod.ts";
import { isLoopback } from "../../../runtime/lib/hosts.ts";

/**
 * How long a node waits for a new address on the interface that lost its address, in milliseconds. After
 * that, the node also accepts an address of another interface.
 */
export const OTHER_INTERFACE_MS = 30_000;

/**
 * Maximum number of addresses in the join command that `join-token create` prints. The addresses that are
 * least likely to work are left out.
 */
export const MAX_OFFERED_ADDRESSES = 8;

/** Fallback for a machine that has no other address. */
const LOOPBACK = { name: "lo", address: "127.0.0.1" };

/** An address of this machine, as `Deno.networkInterfaces` lists it. `cidr` is the address with its prefix length. */
export type LocalAddress = InterfaceAddress & { cidr: string };

/** A snapshot of this machine's network configuration. */
export interface MachineNetwork {
  /** The machine's addresses, excluding the addresses that the agent has assigned. */
  addresses: readonly LocalAddress[];
  /** Name of the interface with the default route; undefined without one. */
  outward: string | undefined;
}

/** What a node knows about its own address at startup. */
export interface AddressHistory {
  /**
   * The address through which this node last joined the cluster successfully; see {@linkcode
   * OwnAddress.proven}.
   */
  proven?: InterfaceAddress;
  /** Whether the node is the only member, and will learn its address from the first node that joins. */
  isAlone?: boolean;
}

/**
 * Decides which address a node advertises if none is configured. The node keeps an address for as long as the
 * machine has it, because other nodes treat one name at two addresses as a conflict.
 *
 * The exception is a provisional address, which was chosen for lack of a better one, for example at boot
 * before DHCP has responded. IPv6 is often configured first, so a guessed IPv6 address is provisional too.
 */
export class OwnAddress {
  #current: InterfaceAddress;
  #proven: InterfaceAddress | undefined;
  #isProvisional: boolean;
  #lostAtMs: number | undefined;

  constructor(network: MachineNetwork, { proven, isAlone }: AddressHistory = {}) {
    const { addresses, outward } = network;
    // Guess the address to use until a join has confirmed one. A node that is alone takes the address that
    // leads to the internet. A node with other members prefers a private address.
    const guess = (isAlone ? mainAddress(network) : undefined) ?? best(addresses, outward) ?? LOOPBACK;
    this.#proven = proven && (successorOf(proven, addresses) ?? proven);
    this.#current = this.#proven ?? guess;
    this.#isProvisional = proven === undefined && (guess.name !== outward || isIPv6(guess.address));
  }

  /**
   * The address of this node that is known to work, because a successful join has used it. If the machine's
   * address has changed since, this is the successor of that address. The node should persist it.
   */
  get proven(): InterfaceAddress | undefined {
    return this.#proven;
  }

  /** Makes `address` this node's advertised address, because another node has reached this node at it. */
  prove(address: InterfaceAddress): void {
    this.#take(this.#proven = address, false);
  }

  get address(): string {
    return this.#current.address;
  }

  /** Whether the machine has lost the address and has no replacement yet. Call {@linkcode update} periodically then. */
  get isLost(): boolean {
    return this.#lostAtMs !== undefined;
  }

  /**
   * Chooses this node's cluster address again after the machine's network has changed. `peers` are the last
   * known addresses of the other members.
   */
  update(nowMs: number, { addresses, outward, peers }: MachineNetwork & { peers: readonly string[] }): void {
    const others = peers.filter((peer) => !addresses.some(({ address }) => address === peer));
    const nearPeers = addresses.filter((each) => hasAny(each, others));
    const guess = best(addresses, outward);
    const preferred = best(nearPeers, outward) ?? (guess?.name === outward ? guess : undefined);
    const isCurrent = ({ address }: LocalAddress) => address === this.address;
    if (this.#current === LOOPBACK) {
      return this.#take(preferred ?? guess, preferred === undefined || isIPv6(preferred.address));
    }
    const returned = this.#isProvisional && this.#proven && successorOf(this.#proven, addresses);
    if (returned) return this.prove(returned);
    if (addresses.some(isCurrent)) {
      this.#lostAtMs = undefined;
      const mayLeave = this.#isProvisional && !nearPeers.some(isCurrent);
      if (!mayLeave || preferred === undefined || isCurrent(preferred)) return;
      const isIpv6 = isIPv6(preferred.address);
      // Keep the current address if the preferred one is only another IPv6 address of the same interface,
      // which would be no better.
      if (isIpv6 && siblingsOf(this.#current, [preferred]).length > 0) return;
      this.#take(preferred, isIpv6 || this.#proven !== undefined);
      return;
    }
    this.#lostAtMs ??= nowMs;
    const successor = successorOf(this.#current, addresses) ??
      (this.#proven ? undefined : best(siblingsOf(this.#current, addresses), outward));
    if (successor !== undefined) this.#take(successor, this.#isProvisional);
    else if (nowMs - this.#lostAtMs >= OTHER_INTERFACE_MS) {
      this.#take(preferred, this.#proven === undefined || nearPeers.length === 0);
    }
  }

  #take(next: InterfaceAddress | undefined, isProvisional: boolean): void {
    if (next === undefined) return;
    if (this.#proven !== undefined && !isProvisional) this.#proven = next;
    this.#current = next;
    this.#isProvisional = isProvisional;
    this.#lostAtMs = undefined;
  }
}

/**
 * Returns the addresses at which the first joining node should try to reach a single-node cluster, in order
 * of preference. Private networks come first, because they are cheaper and less often firewalled than the
 * internet. Among the private addresses, one on the public interface comes last, because at some providers no
 * other machine can reach it.
 */
export function offeredAddresses(network: MachineNetwork): string[] {
  const main = mainAddress(network);
  const rankOf = (each: LocalAddress) => {
    const isOutward = each.name === network.outward;
    if (isPrivateIpv4(each.address)) return each === main ? 0 : isOutward ? 2 : 1;
    return (isIPv6(each.address) ? 5 : 3) + (isOutward ? 0 : 1);
  };
  return usableAddresses(network.addresses).toSorted((a, b) => rankOf(a) - rankOf(b))
    .slice(0, MAX_OFFERED_ADDRESSES).map(({ address }) => address);
}

/**
 * Returns the address to advertise, given the local address of a connection. This is the same address or, if
 * it is temporary, a stable address of the same interface. Returns undefined for a loopback address, and for
 * an address that the machine does not have.
 */
export function lastingAddress(host: string, { addresses }: MachineNetwork): LocalAddress | undefined {
  const used = addresses.find(({ address }) => address === host);
  if (used === undefined || isLoopback(host)) return undefined;
  return used.isTransient
    ? successorOf(used, addresses.filter(({ isTransient }) => !isTransient)) ?? used
    : used;
}

/** Returns the address of the default route's interface that most likely leads to the internet. */
function mainAddress({ addresses, outward }: MachineNetwork): LocalAddress | undefined {
  const out = usableAddresses(addresses).filter(({ name }) => name === outward);
  const ipv4 = out.filter(({ address }) => !isIPv6(address));
  return ipv4.find(({ address }) => !isPrivateIpv4(address)) ?? ipv4.at(0) ?? out.at(0);
}

/**
 * Returns the `former` address if the machine still has it. Otherwise, returns a similar address of the same
 * interface: one in the same subnet, or else one that is also private or also public.
 */
function successorOf(former: InterfaceAddress, addresses: readonly LocalAddress[]): LocalAddress | undefined {
  const siblings = usableAddresses(siblingsOf(former, addresses));
  return addresses.find(({ address }) => address === former.address) ??
    siblings.find((each) => hasAny(each, [former.address])) ??
    siblings.find(({ address }) => scopeOf(address) === scopeOf(former.address));
}

function siblingsOf({ name, address }: InterfaceAddress, addresses: readonly LocalAddress[]): LocalAddress[] {
  return addresses.filter((each) => each.name === name && isIPv6(each.address) === isIPv6(address));
}

function scopeOf(address: string): "private" | "public" {
  return isPrivateIpv4(address) || /^f[cd]/.test(address) ? "private" : "public";
}

function best(addresses: readonly LocalAddress[], outward: string | undefined): LocalAddress | undefined {
  const chosen = chooseAddress(addresses, outward);
  return addresses.find(({ address }) => address === chosen);
}

/** Reports whether any of the `hosts` is in the same subnet as this local address. */
function hasAny({ address, cidr }: LocalAddress, hosts: readonly string[]): boolean {
  const family = (host: string) => isIPv6(host) ? "ipv6" : "ipv4";
  const subnet = new BlockList();
  subnet.addSubnet(address, Number(cidr.split("/")[1]), family(address));
  return hosts.some((host) => subnet.check(host, family(host)));
}
