import { HOST_GATEWAY } from "../engine.ts";

/**
 * File in which systemd-resolved lists its upstream name servers. On machines with systemd-resolved, /etc/resolv.conf contains only
 * a loopback address.
 */
export const UPSTREAM_RESOLV_CONF = "/run/systemd/resolve/resolv.conf";

/** Maximum number of name servers in resolv.conf that C libraries use. */
export const MAX_NAMESERVERS = 3;

/** Search domain for the names of workloads, which the agent's name server resolves. */
const WORKLOAD_DOMAIN = "internal";

/** Options of {@linkcode containerResolvConf}. */
export interface ResolvConfOptions {
  /** Contents of the host's resolv.conf and of {@linkcode UPSTREAM_RESOLV_CONF}. */
  candidates: readonly string[];
  /** Name servers to use instead of the host's; empty or absent means the host's. */
  servers?: readonly string[];
  /** Address at which the container reaches the agent's name server. */
  gateway: string;
  /** IP addresses of the host. Name servers at these addresses are not used, because containers cannot reach them. */
  hostAddresses?: readonly string[];
}

/**
 * Returns the resolv.conf of a container. It lists these name servers:
 * - only the agent's, if `servers` contains {@linkcode HOST_GATEWAY}
 * - otherwise those in `servers`, if there are any
 * - otherwise the reachable ones of the first candidate that has any
 * - otherwise only the agent's
 *
 * The agent's name server forwards queries to the host's name servers. A name server is considered reachable if it has an IPv4
 * address that is neither a loopback address nor an address of the host.
 */
export function containerResolvConf(options: ResolvConfOptions): string {
  const { candidates, gateway, hostAddresses = [] } = options;
  const parsed = candidates.map((text) => parse(text, hostAddresses));
  const chosen = parsed.find((conf) => conf.servers.length > 0) ?? parsed[0];
  const given = options.servers ?? [];
  const usable = given.length > 0 ? given : chosen?.servers ?? [];
  const servers = usable.length === 0 || given.includes(HOST_GATEWAY)
    ? [gateway]
    : usable.slice(0, MAX_NAMESERVERS);
  const { options: resolver = [] } = chosen ?? {};
  const search = [...given.includes(HOST_GATEWAY) ? [WORKLOAD_DOMAIN] : [], ...chosen?.search ?? []];
  const lines = [
    ...servers.map((server) => `nameserver ${server}`),
    ...search.length > 0 ? [`search ${search.join(" ")}`] : [],
    ...resolver.length > 0 ? [`options ${resolver.join(" ")}`] : [],
  ];
  return lines.map((line) => `${line}\n`).join("");
}

function parse(text: string, hostAddresses: readonly string[]) {
  const result = { servers: [] as string[], search: [] as string[], options: [] as string[] };
  for (const line of text.split("\n")) {
    const [keyword, ...values] = line.trim().split(/\s+/);
    const isReachable = /^\d{1,3}(\.\d{1,3}){3}$/.test(values[0]) && !/^(127|0)\./.test(values[0]) &&
      !hostAddresses.includes(values[0]);
    if (keyword === "nameserver" && isReachable) result.servers.push(values[0]);
    // The last `search` or `domain` line applies; "." means no search domain.
    if (keyword === "search" || keyword === "domain") result.search = values.filter((value) => value !== ".");
    if (keyword === "options") result.options.push(...values);
  }
  return result;
}
