import { type ExtraHost, HOST_GATEWAY } from "../engine.ts";
import { allDone } from "../lib/async.ts";
import { sha256Hex } from "../lib/digests.ts";
import { ignoreMissing, readIfExists } from "../lib/files.ts";
import { writeAll } from "../lib/streams.ts";
import { containerResolvConf, readHostResolvers, type ResolvConfOptions } from "./resolv_conf.ts";
import type { HostFiles } from "./spec.ts";

/** A container's resolv.conf that is larger than this, in bytes, counts as edited by the container. */
const EDITED_BYTES = 128 << 10;

/** Input of {@linkcode writeHostFiles}. */
export interface HostFileOptions extends ResolvConfOptions {
  dir: string;
  hostname: string;
  /** The container's IP address. */
  address?: string;
  extraHosts?: readonly ExtraHost[];
  /** Host uid and gid of the container's root, which owns the files; 0 by default. */
  firstHostId?: number;
}

/**
 * Writes a container's resolv.conf, hosts and hostname to the directory `dir`, which is created if necessary. The directory must
 * exist until the container is removed, because the files are mounted into the container.
 */
export async function writeHostFiles(options: HostFileOptions): Promise<void> {
  const { dir } = options;
  const files = hostFilePaths(dir);
  // Other users get no access to the directory, because the container owns the files and could turn them into
  // setuid programs.
  await Deno.mkdir(dir, { recursive: true, mode: 0o700 });
  const hasHostNetwork = options.networkMode?.type === "host";
  const hostEntries = hasHostNetwork ? `${await readIfExists("/etc/hosts") ?? ""}\n` : "";
  const text = withChecksum(containerResolvConf(await readHostResolvers(), options));
  const owner = options.firstHostId ?? 0;
  await allDone([
    write(files.resolvConf, { text, owner }),
    write(files.hosts, { text: hostEntries + hostsFile(options), owner }),
    write(files.hostname, { text: `${options.hostname}\n`, owner }),
  ]);
}

/**
 * Replaces the content of the resolv.conf in `dir`, unless the container has edited the file, as VPN clients
 * do. Writes in place, because the file is bind-mounted into the container.
 */
export async function renewResolvConf(dir: string, text: string): Promise<void> {
  using file = await Deno.open(hostFilePaths(dir).resolvConf, { read: true, write: true }).catch(
    ignoreMissing,
  );
  if (file === undefined) return;
  const buffer = new Uint8Array(EDITED_BYTES);
  const present = new TextDecoder().decode(buffer.subarray(0, await file.read(buffer) ?? 0));
  const wanted = withChecksum(text);
  if (present === wanted || present !== withChecksum(present.slice(present.indexOf("\n") + 1))) return;
  // Truncate only after writing, so that no DNS lookup sees an empty file.
  const bytes = new TextEncoder().encode(wanted);
  await file.seek(0, Deno.SeekMode.Start);
  await writeAll(file, bytes);
  await file.truncate(bytes.length);
}

/**
 * Prepends a comment with a checksum to a resolv.conf, so that any later agent can tell whether the file was
 * edited.
 */
function withChecksum(text: string): string {
  const checksum = sha256Hex(text).slice(0, 8);
  return `# Hypercore keeps this file up to date until it is edited (${checksum}).\n${text}`;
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

/** Writes a file with mode 0644, regardless of the agent's umask. `owner` is the host uid and gid of the container's root. */
async function write(path: string, { text, owner }: { text: string; owner: number }): Promise<void> {
  await Deno.writeTextFile(path, text, { mode: 0o644 }); // The agent's umask does not affect this mode, because Deno also calls chmod.
  await Deno.chown(path, owner, owner);
}
