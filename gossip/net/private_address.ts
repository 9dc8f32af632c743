import { elementAt } from "../../runtime/lib/elements.ts";
import { formatAddress } from "../../runtime/lib/ip_address.ts";

/** An interface address as returned by `Deno.networkInterfaces`. */
export interface InterfaceAddress {
  name: string;
  address: string;
  /** Whether it is a temporary (RFC 8981), deprecated or duplicate IPv6 address. */
  isTransient?: boolean;
}

/** Indexes of the columns in `/proc/net/route`. */
const COLUMN = { name: 0, destination: 1, flags: 3, metric: 6 } as const;
const FLAG_UP = 1;
/** Indexes of the columns in `/proc/net/ipv6_route`. */
const IPV6_COLUMN = { prefix: 1, metric: 5, name: 9 } as const;
/** IFA_F_TEMPORARY, IFA_F_DADFAILED and IFA_F_DEPRECATED of linux/if_addr.h. */
const TRANSIENT_FLAGS = 0x01 | 0x08 | 0x20;

/**
 * Returns the address to advertise if none is configured. Prefers the interface with the default route, because container bridges
 * have private addresses too, but no default route. Otherwise prefers private IPv4 addresses, like Serf. Returns undefined if there
 * are only loopback and link-local addresses.
 */
export function privateAddress(): string | undefined {
  return chooseAddress(machineAddresses(), outwardInterface());
}

/** Returns the addresses of this machine. */
export function machineAddresses(): (InterfaceAddress & { cidr: string })[] {
  const transient = transientAddresses(readProc("if_inet6"));
  return Deno.networkInterfaces().map(({ name, address, cidr }) => ({
    name,
    address,
    cidr,
    isTransient: transient.has(address),
  }));
}

/**
 * Returns the IPv6 addresses that are temporary, deprecated or duplicate. `table` is the content of
 * `/proc/net/if_inet6`.
 */
export function transientAddresses(table: string): Set<string> {
  const rows = table.split("\n").map((line) => line.split(/\s+/));
  return new Set(
    rows.filter((row) => (parseInt(row[4] ?? "", 16) & TRANSIENT_FLAGS) !== 0)
      .map(([hex = ""]) => formatAddress(Uint8Array.fromHex(hex))),
  );
}

/**
 * Returns the name of the interface that has the default route, preferring the IPv4 route. Returns undefined
 * if there is no default route.
 */
export function outwardInterface(): string | undefined {
  return defaultInterface(readProc("route")) ?? defaultIpv6Interface(readProc("ipv6_route"));
}

/**
 * Returns the interface of the IPv6 default route with the lowest metric. `routes` is the content of
 * `/proc/net/ipv6_route`.
 */
export function defaultIpv6Interface(routes: string): string | undefined {
  const defaults = routes.split("\n").map((line) => line.split(/\s+/))
    // Skip the loopback interface, under which the kernel lists reject routes.
    .filter((row) => row[IPV6_COLUMN.prefix] === "00" && row[IPV6_COLUMN.name] !== LOOPBACK);
  const metricOf = (row: string[]) => parseInt(row[IPV6_COLUMN.metric] ?? "", 16);
  return defaults.toSorted((a, b) => metricOf(a) - metricOf(b)).at(0)?.[IPV6_COLUMN.name];
}

/** Returns the interface of the default route with the lowest metric. `routes` is the content of `/proc/net/route`. */
export function defaultInterface(routes: string): string | undefined {
  let best: { name: string; metric: number } | undefined;
  for (const line of routes.split("\n").slice(1)) {
    const columns = line.trim().split(/\s+/);
    const isDefault = columns[COLUMN.destination] === "00000000" &&
      (parseInt(columns[COLUMN.flags] ?? "", 16) & FLAG_UP) !== 0;
    const metric = Number(columns[COLUMN.metric]);
    if (isDefault && (best === undefined || metric < best.metric)) {
      best = { name: elementAt(columns, COLUMN.name), metric };
    }
  }
  return best?.name;
}

/**
 * Name of the loopback interface. Its additional addresses, such as 10.0.0.1, have the lowest priority, because they may be
 * reachable from this machine only.
 */
const LOOPBACK = "lo";

/**
 * Matches the names of the bridges that Docker, Podman, libvirt, LXC and Incus create. Their addresses are
 * not unique, because many machines use the same defaults.
 */
const GUEST_BRIDGE = /^((docker|podman|cni|virbr|lx[cd]br|incusbr)\d+|docker_gwbridge|br-[\da-f]{12})$/;

/**
 * Chooses which of this machine's addresses to advertise. `outward` is the interface with the default route.
 */
export function chooseAddress(
  addresses: readonly InterfaceAddress[],
  outward: string | undefined,
): string | undefined {
  const usable = usableAddresses(addresses);
  const isPrivate = ({ address }: InterfaceAddress) => isPrivateIpv4(address);
  const isV4 = ({ address }: InterfaceAddress) => !address.includes(":");
  const out = usable.filter(({ name }) => name === outward);
  const chosen = out.find(isPrivate) ?? out.find(isV4) ?? usable.find(isPrivate) ?? usable.find(isV4) ??
    out[0] ??
    usable[0];
  return chosen?.address;
}

/**
 * Returns the addresses at which other machines may be able to reach this machine. Keeps the given order, but
 * puts addresses on the loopback interface last. Omits transient addresses and container bridges, unless
 * there are no other addresses.
 */
export function usableAddresses<T extends InterfaceAddress>(addresses: readonly T[]): T[] {
  const routable = addresses.filter(({ address }) => !/^(127\.|169\.254\.|::1$|fe80:)/.test(address))
    .toSorted((a, b) => Number(a.name === LOOPBACK) - Number(b.name === LOOPBACK));
  const outer = routable.filter(({ name }) => !GUEST_BRIDGE.test(name));
  return [outer.filter(({ isTransient }) => !isTransient), outer].find(({ length }) => length > 0) ??
    routable;
}

/**
 * Reports whether an address is in a private range (RFC 1918) or in the carrier-grade NAT range (RFC 6598).
 */
export function isPrivateIpv4(address: string): boolean {
  return /^(10\.|192\.168\.|172\.(1[6-9]|2\d|3[01])\.|100\.(6[4-9]|[7-9]\d|1[01]\d|12[0-7])\.)/.test(address);
}

/**
 * Returns the content of a file in `/proc/net`. Returns an empty string if the file is missing, as on a
 * kernel without IPv6.
 */
function readProc(name: string): string {
  try {
    return Deno.readTextFileSync(`/proc/net/${name}`);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound || error instanceof Deno.errors.NotCapable) return "";
    throw error;
  }
}
