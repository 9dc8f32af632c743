import { allDone } from "../lib/async.ts";
import { type ExtraHost, HOST_GATEWAY } from "../engine.ts";
import type { HostFiles } from "./mounts.ts";
import { containerResolvConf, UPSTREAM_RESOLV_CONF } from "./resolv_conf.ts";

/** Maximum size of a resolv.conf, bytes. */
const MAX_RESOLV_CONF_BYTES = 64 << 10;

/** Returns the content of a container's /etc/hosts. */
export function hostsFile(
  options: Pick<HostFileOptions, "hostname" | "address" | "extraHosts" | "gateway">,
): string {
  const { hostname, address, extraHosts = [], gateway = "127.0.0.1" } = options;
  const names = hostname.includes(".") ? `${hostname} ${hostname.split(".")[0]}` : hostname;
  return [
    "127.0.0.1\tlocalhost",
    "::1\tlocalhost ip6-localhost ip6-loopback",
    `${address ?? "127.0.1.1"}\t${names}`,
    ...extraHosts.map(({ name, address }) => `${address === HOST_GATEWAY ? gateway : address}\t${name}`),
  ]
    .join("\n") + "\n";
}

/** Returns the paths of the files that {@linkcode writeHostFiles} writes. */
export function hostFilePaths(dir: string): HostFiles {
  return { resolvConf: `${dir}/resolv.conf`, hosts: `${dir}/hosts`, hostname: `${dir}/hostname` };
}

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
  const candidates = await Promise.all(["/etc/resolv.conf", UPSTREAM_RESOLV_CONF].map(readIfThere));
  const hostAddresses = Deno.networkInterfaces().map(({ address }) => address);
  const text = containerResolvConf({ candidates, servers: dns, gateway, hostAddresses });
  const owner = options.firstHostId ?? 0;
  await allDone([
    write(files.resolvConf, { text, owner }),
    write(files.hosts, { text: hostsFile(options), owner }),
    write(files.hostname, { text: `${options.hostname}\n`, owner }),
  ]);
}

/** Writes a file with mode 0644, regardless of the agent's umask. `owner` is the host uid and gid of the container's root. */
async function write(path: string, { text, owner }: { text: string; owner: number }): Promise<void> {
  await Deno.writeTextFile(path, text, { mode: 0o644 }); // Deno also calls chmod
  await Deno.chown(path, owner, owner);
}

async function readIfThere(path: string): Promise<string> {
  try {
    return (await Deno.readTextFile(path)).slice(0, MAX_RESOLV_CONF_BYTES);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return "";
    throw error;
  }
}
