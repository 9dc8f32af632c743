import { isLoopback } from "../../lib/hosts.ts";
import { ipv6Of } from "./addresses.ts";
import { listeningPorts } from "../sleep/port_probe.ts";
import type { SocketListing } from "./socket_listing.ts";

/** Delay until the next look at a server, as a fraction of the time since its last change, and its maximum in milliseconds. */
const DELAY_SHARE = 1 / 4, MAX_DELAY_MS = 60_000;

/** `count` consecutive ports, from `containerPort`, of the container with an IPv4 address. */
export interface Server {
  address: string;
  protocol: "tcp" | "udp";
  containerPort: number;
  count: number;
}

/** A socket at which a container accepts clients of other machines. */
export interface Listener {
  protocol: "tcp" | "udp";
  port: number;
  isIpv6: boolean;
}

/** Returns the sockets of one container, at least those at the first ports of `servers`; none if it cannot tell. */
export type FindListeners = (address: string, servers: readonly Server[]) => Promise<Listener[]>;

/**
 * Knows which servers listen on IPv6. Many do not, and the kernel cannot translate a connection to IPv4. A server that does not listen at
 * all, because it restarts or sleeps, is expected to return as it was.
 */
export class Ipv6Listeners {
  #known = new Map<string, { server: Server; isIpv6?: boolean; sinceMs: number; dueMs: number }>();

  constructor(private readonly find: FindListeners) {}

  /** Replaces the servers to look at. New ones are due at once. */
  watch(servers: readonly Server[], nowMs: number): void {
    this.#known = new Map(servers.map((server) => [
      keyOf(server),
      this.#known.get(keyOf(server)) ?? { server, sinceMs: nowMs, dueMs: nowMs },
    ]));
  }

  has(server: Server): boolean {
    return this.#known.get(keyOf(server))?.isIpv6 === true;
  }

  /** Looks at the servers that are due; a concurrent call leaves them to this one. Returns whether {@linkcode has} has changed for any. */
  async check(nowMs: number): Promise<boolean> {
    let hasChanged = false;
    const due = [...this.#known.values()].filter(({ dueMs }) => dueMs <= nowMs);
    for (const entry of due) {
      entry.dueMs = nowMs + Math.min(MAX_DELAY_MS, (nowMs - entry.sinceMs) * DELAY_SHARE);
    }
    for (const [address, entries] of Map.groupBy(due, ({ server }) => server.address)) {
      const listeners = await this.find(address, entries.map(({ server }) => server));
      for (const entry of entries) {
        const isIpv6 = listensOnIpv6(entry.server, listeners) ?? entry.isIpv6;
        if (isIpv6 !== entry.isIpv6) entry.sinceMs = entry.dueMs = nowMs;
        hasChanged ||= !isIpv6 !== !entry.isIpv6;
        entry.isIpv6 = isIpv6;
      }
    }
    return hasChanged;
  }
}

/** Reports whether each port of a server that has a socket has one for IPv6; undefined if none has a socket. */
function listensOnIpv6(
  { protocol, containerPort, count }: Server,
  listeners: readonly Listener[],
): boolean | undefined {
  const own = listeners.filter(({ port, ...each }) =>
    each.protocol === protocol && port >= containerPort && port < containerPort + count
  );
  const ipv6 = new Set(own.filter(({ isIpv6 }) => isIpv6).map(({ port }) => port));
  return own.length === 0 ? undefined : own.every(({ port }) => ipv6.has(port));
}

function keyOf({ address, protocol, containerPort, count }: Server): string {
  return `${address} ${protocol} ${containerPort} ${count}`;
}

/** Lists the sockets in a container's network namespace. None counts as IPv6 if the container has removed its address. */
export function namespaceListeners(
  address: string,
  servers: readonly Server[],
  { netnsPath, sockets }: { netnsPath: string; sockets: Pick<SocketListing, "servers" | "hasAddress"> },
): Listener[] {
  try {
    const protocols = [...new Set(servers.map(({ protocol }) => protocol))];
    const found = protocols.flatMap((protocol) => sockets.servers(netnsPath, protocol));
    const own = ipv6Of(address);
    const hasAddress = sockets.hasAddress(netnsPath, own);
    return found.filter(({ host }) => !isLoopback(host)).map(({ protocol, host, port }) => ({
      protocol,
      port,
      isIpv6: hasAddress && (host === "::" || host === own),
    }));
  } catch {
    return []; // the container has ended, or has too many sockets to list
  }
}

/** Probes the first TCP port of each server in a virtual machine, whose sockets the node cannot see. UDP cannot be probed unnoticed. */
export async function guestListeners(address: string, servers: readonly Server[]): Promise<Listener[]> {
  const ports = servers.filter(({ protocol }) => protocol === "tcp").map(({ containerPort }) =>
    containerPort
  );
  const found: Listener[] = [];
  // In this order, a server that starts in between does not appear to have only IPv4.
  for (const isIpv6 of [false, true]) {
    for (const port of await listeningPorts(isIpv6 ? ipv6Of(address) : address, ports)) {
      found.push({ protocol: "tcp", port, isIpv6 });
    }
  }
  return found;
}
