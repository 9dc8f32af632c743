import { type ExtraHost, HOST_GATEWAY, type NetworkMode } from "../engine.ts";
import { allDone } from "../lib/async.ts";
import type { HostFiles } from "./spec.ts";
import { readIfExists } from "../lib/files.ts";

/** Maximum size of a resolv.conf, bytes. */
const MAX_RESOLV_CONF_BYTES = 64 << 10;

/**
 * File in which systemd-resolved lists its upstream name servers. On machines with systemd-resolved, /etc/resolv.conf contains only
 * a loopback address.
 */
const UPSTREAM_RESOLV_CONF = "/run/systemd/resolve/resolv.conf";

/** Maximum number of name servers in resolv.conf that C libraries use. */
const MAX_NAMESERVERS = 3;

/** Search domain for the names of workloads, which the agent's name server resolves. */
const WORKLOAD_DOMAIN = "internal";

/** Input of {@linkcode writeHostFiles}. */
export interface HostFileOptions {
  dir: string;
  hostname: string;
  /** The container's address. */
  address?: string;
  extraHosts?: readonly ExtraHost[];
  /** Address at which the container reaches the host. Replaces {@linkcode HOST_GATEWAY} in `extraHosts` and `dns`. */
  gateway?: string;
  /** Name servers; empty or absent means the host's current ones. */
  dns?: readonly string[];
  /** Host uid and gid of the container's root, which owns the files; 0 by default. */
  firstHostId?: number;
  /** With the host's network, the container also gets the host's names and, by default, its resolv.conf. */
  networkMode?: NetworkMode;
}

/**
 * Writes a container's resolv.conf, hosts and hostname to the directory `dir`, which is created if necessary. The directory must
 * exist until the container is removed, because the files are mounted into the container.
 */
export async function writeHostFiles(options: HostFileOptions): Promise<void> {
  const { dir, dns, gateway = "127.0.0.1" } = options;
  const files = hostFilePaths(dir);
  // Closed to other users, because the container owns the files and could make them setuid programs.
  await Deno.mkdir(dir, { recursive: true, mode: 0o700 });
  const candidates = await Promise.all(["/etc/resolv.conf", UPSTREAM_RESOLV_CONF].map(readResolvConf));
  const hostAddresses = Deno.networkInterfaces().map(({ address }) => address);
  const hasHostNetwork = options.networkMode?.type === "host";
  const hostEntries = hasHostNetwork ? `${await readIfExists("/etc/hosts") ?? ""}\n` : "";
  const text = hasHostNetwork && !dns?.length
    ? candidates[0]
    : containerResolvConf({ candidates, servers: dns, gateway, hostAddresses });
  const owner = options.firstHostId ?? 0;
  await allDone([
    write(files.resolvConf, { text, owner }),
    write(files.hosts, { text: hostEntries + hostsFile(options), owner }),
    write(files.hostname, { text: `${options.hostname}\n`, owner }),
  ]);
}

/** Returns the paths of the files that {@linkcode writeHostFiles} writes. */
export function hostFilePaths(dir: string): HostFiles {
  return { resolvConf: `${dir}/resolv.conf`, hosts: `${dir}/hosts`, hostname: `${dir}/hostname` };
}

/** Returns the content of a container's /etc/hosts. */
export function hostsFile(
  options: Pick<HostFileOptions, "hostname" | "address" | "extraHosts" | "gateway">,
): string {
  const { hostname, address, extraHosts = [], gateway = "127.0.0.1" } = options;
  const names = hostname.includes(".") ? `${hostname} ${hostname.split(".")[0]}` : hostname;
  return [
    "127.0.0.1\tlocalhost",
    "::1\tlocalhost ip6-localhost ip6-loopback",
    `${address || "127.0.1.1"}\t${names}`,
    ...extraHosts.map(({ name, address }) => `${address === HOST_GATEWAY ? gateway : address}\t${name}`),
  ]
    .join("\n") + "\n";
}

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
  const parsed = candidates.map((text) => parseResolvConf(text, hostAddresses));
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

function parseResolvConf(text: string, hostAddresses: readonly string[]) {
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

/** Writes a file with mode 0644, regardless of the agent's umask. `owner` is the host uid and gid of the container's root. */
async function write(path: string, { text, owner }: { text: string; owner: number }): Promise<void> {
  await Deno.writeTextFile(path, text, { mode: 0o644 }); // Deno also calls chmod
  await Deno.chown(path, owner, owner);
}

async function readResolvConf(path: string): Promise<string> {
  return (await readIfExists(path) ?? "").slice(0, MAX_RESOLV_CONF_BYTES);
}
