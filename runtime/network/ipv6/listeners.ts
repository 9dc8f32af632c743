import { isLoopback } from "../../lib/hosts.ts";
import { ipv6Of } from "./addresses.ts";
import { listeningPorts } from "../sleep/port_probe.ts";
import type { SocketListing } from "./socket_listing.ts";

/**
 * A container's listening sockets are checked again after a delay. The delay is `DELAY_SHARE` of the time
 * since they last changed, and at most `MAX_DELAY_MS` milliseconds.
 */
const DELAY_SHARE = 1 / 4, MAX_DELAY_MS = 60_000;

/**
 * A range of `count` consecutive ports, starting at `containerPort`, in the container with the IPv4 address
 * `address`.
 */
export interface Server {
  address: string;
  protocol: "tcp" | "udp";
  containerPort: number;
  count: number;
}

/** A socket on which a container accepts clients from other machines. */
export interface Listener {
  protocol: "tcp" | "udp";
  port: number;
  isIpv6: boolean;
}

/**
 * Returns the listening sockets of one container, at least for the first port of each of `servers`. Returns
 * none if the sockets cannot be determined.
 */
export type FindListeners = (address: string, servers: readonly Server[]) => Promise<Listener[]>;

/**
 * Tracks which servers in containers listen on IPv6. Many do not, and the kernel cannot translate an IPv6
 * connection to IPv4. A server that currently does not listen at all, because it is restarting or asleep,
 * keeps its last known state.
 */
export class Ipv6Listeners {
  #known = new Map<string, { server: Server; isIpv6?: boolean; sinceMs: number; dueMs: number }>();

  constructor(private readonly find: FindListeners) {}

  /**
   * Replaces the list of workload ports that are checked for an IPv6 listener. New ports are due for a check
   * at once.
   */
  watch(servers: readonly Server[], nowMs: number): void {
    this.#known = new Map(servers.map((server) => [
      keyOf(server),
      this.#known.get(keyOf(server)) ?? { server, sinceMs: nowMs, dueMs: nowMs },
    ]));
  }

  has(server: Server): boolean {
    return this.#known.get(keyOf(server))?.isIpv6 === true;
  }

  /**
   * Checks whether containers' servers listen on IPv6, for each server whose check is due. A concurrent call
   * skips the servers that this call is checking. Returns whether the result of {@linkcode has} has changed
   * for any server.
   */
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

/**
 * Returns whether each listening port of a server also listens on IPv6. Returns undefined if none of the
 * server's ports is listening.
 */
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

/**
 * Lists the listening sockets in a container's network namespace. No socket counts as IPv6 if the container
 * has removed its IPv6 address.
 */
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
    return []; // the container has exited, or has too many sockets to list
  }
}

/**
 * Probes the first TCP port of each server in a virtual machine, whose sockets the host cannot list. UDP
 * ports are skipped, because a probe would reach the application.
 */
export async function guestListeners(address: string, servers: readonly Server[]): Promise<Listener[]> {
  const ports = servers.filter(({ protocol }) => protocol === "tcp").map(({ containerPort }) =>
    containerPort
  );
  const found: Listener[] = [];
  // Probe IPv4 before IPv6. In the opposite order, a server that starts between the two probes would appear
  // to listen only on IPv4.
  for (const isIpv6 of [false, true]) {
    for (const port of await listeningPorts(isIpv6 ? ipv6Of(address) : address, ports)) {
      found.push({ protocol: "tcp", port, isIpv6 });
    }
  }
  return found;
}
