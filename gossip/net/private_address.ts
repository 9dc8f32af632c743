/** An interface address as returned by `Deno.networkInterfaces`. */
export interface InterfaceAddress {
  name: string;
  address: string;
}

/** Indexes of the columns in `/proc/net/route`. */
const COLUMN = { name: 0, destination: 1, flags: 3, metric: 6 } as const;
const FLAG_UP = 1;

/**
 * Returns the address to advertise if none is configured. Prefers the interface with the default route, because container bridges
 * have private addresses too, but no default route. Otherwise prefers private IPv4 addresses, like Serf. Returns undefined if there
 * are only loopback and link-local addresses.
 */
export function privateAddress(): string | undefined {
  return chooseAddress(Deno.networkInterfaces(), outwardInterface());
}

/** Returns the name of this machine's interface with the IPv4 default route; undefined without one. */
export function outwardInterface(): string | undefined {
  let routes = "";
  try {
    routes = Deno.readTextFileSync("/proc/net/route");
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound || error instanceof Deno.errors.NotCapable)) throw error;
  }
  return defaultInterface(routes);
}

/** Returns the interface of the default route with the lowest metric. `routes` is the content of `/proc/net/route`. */
export function defaultInterface(routes: string): string | undefined {
  let best: { name: string; metric: number } | undefined;
  for (const line of routes.split("\n").slice(1)) {
    const columns = line.trim().split(/\s+/);
    const isDefault = columns[COLUMN.destination] === "00000000" &&
      (parseInt(columns[COLUMN.flags], 16) & FLAG_UP) !== 0;
    const metric = Number(columns[COLUMN.metric]);
    if (isDefault && (best === undefined || metric < best.metric)) {
      best = { name: columns[COLUMN.name], metric };
    }
  }
  return best?.name;
}

/**
 * Name of the loopback interface. Its additional addresses, such as 10.0.0.1, have the lowest priority, because they may be
 * reachable from this machine only.
 */
const LOOPBACK = "lo";

/** Chooses the address to advertise from those of this machine. `outward` is the interface with the default route. */
export function chooseAddress(
  addresses: readonly InterfaceAddress[],
  outward: string | undefined,
): string | undefined {
  const usable = addresses.filter(({ address }) =>
    !address.startsWith("127.") && address !== "::1" && !address.startsWith("fe80:") &&
    !address.startsWith("169.254.")
  ).toSorted((a, b) => Number(a.name === LOOPBACK) - Number(b.name === LOOPBACK));
  const isPrivate = ({ address }: InterfaceAddress) =>
    /^(10\.|192\.168\.|172\.(1[6-9]|2\d|3[01])\.|100\.(6[4-9]|[7-9]\d|1[01]\d|12[0-7])\.)/.test(address);
  const isV4 = ({ address }: InterfaceAddress) => !address.includes(":");
  const out = usable.filter(({ name }) => name === outward);
  const chosen = out.find(isPrivate) ?? out.find(isV4) ?? usable.find(isPrivate) ?? usable.find(isV4) ??
    out[0] ??
    usable[0];
  return chosen?.address;
}
