import { isIP, isIPv4 } from "node:net";
import { HOST_GATEWAY, type NetworkMode } from "../engine.ts";
import { readIfExists } from "../lib/files.ts";
import { isPrivateAddress } from "../access/private_address.ts";
import { allowsQueries, isKeptFromLan, type NetworkRules } from "../contract/network_rules.ts";

/** Maximum number of characters that are read from the host's resolv.conf. */
const MAX_LENGTH = 64 << 10;
/**
 * File in which systemd-resolved lists its upstream name servers. With systemd-resolved, /etc/resolv.conf
 * lists only a loopback address.
 */
const UPSTREAM_RESOLV_CONF = "/run/systemd/resolve/resolv.conf";
/** Maximum number of name servers in resolv.conf that C libraries use. */
const MAX_NAMESERVERS = 3;
/** Search domain for the names of workloads, which the node's name server resolves. */
const WORKLOAD_DOMAIN = "internal";

/** How the host resolves names. */
export interface HostResolvers {
  /** Content of the host's /etc/resolv.conf. */
  own: string;
  /** Content of {@linkcode UPSTREAM_RESOLV_CONF}; empty without systemd-resolved. */
  upstream: string;
  /**
   * The host's own IP addresses that appear as name servers in `own` or `upstream`, the host's two
   * resolv.conf files. Containers cannot reach name servers at these addresses.
   */
  addresses: readonly string[];
}

/**
 * The container settings that determine a container's resolv.conf, together with the host's configuration.
 */
export interface ResolvConfOptions {
  /**
   * Name servers. If empty or absent, the host's name servers are used. {@linkcode HOST_GATEWAY} stands for
   * the agent's name server.
   */
  dns?: readonly string[];
  /** Search domains. If empty or absent, the host's search domains are used. `.` means none. */
  dnsSearch?: readonly string[];
  /** Address at which the container reaches the host and the agent's name server. */
  gateway?: string;
  networkMode?: NetworkMode;
  networkRules?: NetworkRules;
}

export async function readHostResolvers(): Promise<HostResolvers> {
  const read = async (path: string) => (await readIfExists(path) ?? "").slice(0, MAX_LENGTH);
  const [own, upstream] = await Promise.all(["/etc/resolv.conf", UPSTREAM_RESOLV_CONF].map(read));
  const servers = [own, upstream].flatMap((text) => parseResolvConf(text).servers);
  // List the host's interfaces only if necessary, because the listing gets slower with every container.
  const addresses = servers.some(mayBeOwn) ? Deno.networkInterfaces().map(({ address }) => address) : [];
  return { own, upstream, addresses: addresses.filter((address) => servers.includes(address)) };
}

/**
 * Returns whether a name server address that containers would use may belong to this machine. Tests this by
 * binding a socket, which the kernel allows only for local addresses.
 */
function mayBeOwn(server: string): boolean {
  if (!isUsable(server)) return false;
  try {
    Deno.listen({ hostname: server, port: 0 }).close();
    return true;
  } catch (error) {
    return !(error instanceof Deno.errors.AddrNotAvailable);
  }
}

/**
 * Returns whether a name server address is an IPv4 address outside 127.0.0.0/8 and 0.0.0.0/8. Containers can
 * use such an address unless it belongs to the host.
 */
function isUsable(server: string): boolean {
  return isIPv4(server) && !/^(127|0)\./.test(server);
}

/**
 * Returns the content of a container's resolv.conf, with the host's search domains and options. A container
 * on the host's network gets the host's resolv.conf, unless it sets name servers.
 */
export function containerResolvConf(host: HostResolvers, container: ResolvConfOptions): string {
  const { dns = [], dnsSearch = [], gateway = "127.0.0.1", networkMode, networkRules } = container;
  if (networkMode?.type === "host" && dns.length === 0) {
    // Append the search domains. The last `search` line in the file wins.
    return dnsSearch.length === 0 ? host.own : `${host.own}\nsearch ${dnsSearch.join(" ")}\n`;
  }
  const { search, options } = parseResolvConf(host.own);
  const servers = containerServers(host, { ...container, gateway }).slice(0, MAX_NAMESERVERS);
  const lines = [
    ...servers.map((server) => ["nameserver", server]),
    [
      "search",
      ...dns.includes(HOST_GATEWAY) ? [WORKLOAD_DOMAIN] : [],
      ...isKeptFromLan(networkRules) || dnsSearch.length > 0 ? [] : search,
      ...dnsSearch.filter((domain) => domain !== "."),
    ],
    // Drop the option `rotate` if the agent's name server comes first, because the other servers cannot
    // resolve all the names that the agent can.
    ["options", ...options.filter((option) => option !== "rotate" || servers[0] !== gateway)],
  ];
  return lines.filter((words) => words.length > 1).map((words) => `${words.join(" ")}\n`).join("");
}

/**
 * Returns the name servers of a container. Unless the container sets its own, the first is the agent's name
 * server, which resolves names as the host does. The host's name servers that the container can reach follow,
 * as a fallback while no agent runs.
 */
function containerServers(
  host: HostResolvers,
  { dns = [], gateway, networkRules }: ResolvConfOptions & { gateway: string },
): readonly string[] {
  // Only the answers of the agent's name server open the addresses of domains.
  if (networkRules?.egressDomains !== undefined) return [gateway];
  if (dns.length > 0) return dns.includes(HOST_GATEWAY) ? [gateway] : dns;
  const [own, upstream] = [host.own, host.upstream].map((text) =>
    parseResolvConf(text).servers.filter((server) => isUsable(server) && !host.addresses.includes(server))
      .filter((server) => !(isKeptFromLan(networkRules) && isPrivateAddress(server)))
  );
  // If the container may query the agent's name server, do not list systemd-resolved's upstream servers as
  // fallbacks. musl queries all servers at once, and the upstream servers would wrongly answer that the names
  // of a VPN do not exist.
  if (allowsQueries(networkRules, gateway)) return [gateway, ...own];
  return [own, upstream].find((servers) => servers.length > 0) ?? [gateway];
}

/**
 * Parses a resolv.conf as C libraries do (resolv.conf(5)). `servers` has at most three IP addresses. A
 * link-local address includes its zone.
 */
export function parseResolvConf(text: string): { servers: string[]; search: string[]; options: string[] } {
  const servers: string[] = [];
  const options: string[] = [];
  let search: string[] = [];
  for (const line of text.split("\n")) {
    const [keyword, ...values] = line.replace(/[#;].*/, "").trim().split(/\s+/);
    // Remove the zone (`%eth0`) first, because `isIP` rejects some interface names.
    if (keyword === "nameserver" && isIP(values[0]?.replace(/%.+/, "") ?? "") !== 0) servers.push(values[0]);
    // The last `search` or `domain` line applies; "." means no search domain.
    if (keyword === "search" || keyword === "domain") search = values.filter((value) => value !== ".");
    if (keyword === "options") options.push(...values);
  }
  return { servers: servers.slice(0, MAX_NAMESERVERS), search, options };
}
