import { isIP, isIPv4 } from "node:net";
import { HOST_GATEWAY, type NetworkMode } from "../engine.ts";
import { readIfExists } from "../lib/files.ts";
import { ipv4Number, networkBase } from "../lib/ipv4.ts";
import { isPrivateAddress } from "../network/private_address.ts";
import { includesPort, type NetworkRules, parseCidr } from "../network/rules.ts";

/** Number of characters of a host's resolv.conf that are used. */
const MAX_LENGTH = 64 << 10;
/** File in which systemd-resolved lists its upstream name servers. Its /etc/resolv.conf has only a loopback address. */
const UPSTREAM_RESOLV_CONF = "/run/systemd/resolve/resolv.conf";
/** Maximum number of name servers in resolv.conf that C libraries use. */
const MAX_NAMESERVERS = 3;
/** Search domain for the names of workloads, which the node's name server resolves. */
const WORKLOAD_DOMAIN = "internal";
const DNS_PORT = 53;

/** How the host resolves names. */
export interface HostResolvers {
  /** Content of its /etc/resolv.conf. */
  own: string;
  /** Content of {@linkcode UPSTREAM_RESOLV_CONF}; empty without systemd-resolved. */
  upstream: string;
  /** Those of its IP addresses that the two files name. Containers cannot reach name servers there. */
  addresses: readonly string[];
}

/** What the resolv.conf of a container depends on, besides the host. */
export interface ResolvConfOptions {
  /** Name servers; empty or absent means the host's. {@linkcode HOST_GATEWAY} stands for the agent's. */
  dns?: readonly string[];
  /** Search domains; empty or absent means the host's, and `.` none. */
  dnsSearch?: readonly string[];
  /** Address at which the container reaches the host, and the node's name server. */
  gateway?: string;
  networkMode?: NetworkMode;
  networkRules?: NetworkRules;
}

export async function readHostResolvers(): Promise<HostResolvers> {
  const read = async (path: string) => (await readIfExists(path) ?? "").slice(0, MAX_LENGTH);
  const [own, upstream] = await Promise.all(["/etc/resolv.conf", UPSTREAM_RESOLV_CONF].map(read));
  const servers = [own, upstream].flatMap((text) => parseResolvConf(text).servers);
  // The listing takes longer with each container's interface.
  const addresses = servers.some(mayBeOwn) ? Deno.networkInterfaces().map(({ address }) => address) : [];
  return { own, upstream, addresses: addresses.filter((address) => servers.includes(address)) };
}

/** Reports whether a name server that containers would use may be on this machine. The kernel binds no socket to another's address. */
function mayBeOwn(server: string): boolean {
  if (!isUsable(server)) return false;
  try {
    Deno.listen({ hostname: server, port: 0 }).close();
    return true;
  } catch (error) {
    return !(error instanceof Deno.errors.AddrNotAvailable);
  }
}

/** Reports whether containers can use the address of a name server, unless it is the host's. */
function isUsable(server: string): boolean {
  return isIPv4(server) && !/^(127|0)\./.test(server);
}

/** Returns the resolv.conf of a container, with the host's search domains and options. With the host's network, it is the host's. */
export function containerResolvConf(host: HostResolvers, container: ResolvConfOptions): string {
  const { dns = [], dnsSearch = [], gateway = "127.0.0.1", networkMode, networkRules } = container;
  if (networkMode?.type === "host" && dns.length === 0) {
    // The last such line applies.
    return dnsSearch.length === 0 ? host.own : `${host.own}\nsearch ${dnsSearch.join(" ")}\n`;
  }
  const { search, options } = parseResolvConf(host.own);
  const servers = containerServers(host, { ...container, gateway }).slice(0, MAX_NAMESERVERS);
  const lines = [
    ...servers.map((server) => ["nameserver", server]),
    [
      "search",
      ...dns.includes(HOST_GATEWAY) ? [WORKLOAD_DOMAIN] : [],
      ...networkRules?.isInternetOnly || dnsSearch.length > 0 ? [] : search,
      ...dnsSearch.filter((domain) => domain !== "."),
    ],
    // The servers after the agent's know less than it.
    ["options", ...options.filter((option) => option !== "rotate" || servers[0] !== gateway)],
  ];
  return lines.filter((words) => words.length > 1).map((words) => `${words.join(" ")}\n`).join("");
}

/**
 * Returns the name servers of a container. Unless it has its own, the first is the agent's, which resolves as the host does. Those of
 * the host that the container can reach follow, for the time in which no agent runs.
 */
function containerServers(
  host: HostResolvers,
  { dns = [], gateway, networkRules }: ResolvConfOptions & { gateway: string },
): readonly string[] {
  if (dns.length > 0) return dns.includes(HOST_GATEWAY) ? [gateway] : dns;
  const [own, upstream] = [host.own, host.upstream].map((text) =>
    parseResolvConf(text).servers.filter((server) => isUsable(server) && !host.addresses.includes(server))
      .filter((server) => !(networkRules?.isInternetOnly && isPrivateAddress(server)))
  );
  // Not systemd-resolved's upstream servers: musl asks all at once, and they would deny the names of a VPN.
  if (allowsQueries(networkRules, gateway)) return [gateway, ...own];
  return [own, upstream].find((servers) => servers.length > 0) ?? [gateway];
}

/** Reports whether a container's rules let it send DNS queries to an IPv4 address. */
function allowsQueries(rules: NetworkRules | undefined, server: string): boolean {
  return rules?.egress?.some(({ cidr, protocol, ports }) => {
    const network = parseCidr(cidr);
    return "base" in network && networkBase(ipv4Number(server), network.prefix) === network.base &&
      (protocol === "any" || protocol === "udp" && (ports === undefined || includesPort(ports, DNS_PORT)));
  }) ?? true;
}

/** Parses a resolv.conf as C libraries do (resolv.conf(5)). `servers` are at most three IP addresses, link-local ones with their zone. */
export function parseResolvConf(text: string): { servers: string[]; search: string[]; options: string[] } {
  const servers: string[] = [];
  const options: string[] = [];
  let search: string[] = [];
  for (const line of text.split("\n")) {
    const [keyword, ...values] = line.replace(/[#;].*/, "").trim().split(/\s+/);
    // `isIP` refuses some names of interfaces.
    if (keyword === "nameserver" && isIP(values[0]?.replace(/%.+/, "") ?? "") !== 0) servers.push(values[0]);
    // The last `search` or `domain` line applies; "." means no search domain.
    if (keyword === "search" || keyword === "domain") search = values.filter((value) => value !== ".");
    if (keyword === "options") options.push(...values);
  }
  return { servers: servers.slice(0, MAX_NAMESERVERS), search, options };
}
