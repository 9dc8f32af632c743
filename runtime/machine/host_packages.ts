/**
 * The Debian packages that the agent uses. apt removes a package that it has installed only as a dependency,
 * once nothing depends on it. Docker brings many of the agent's packages that way.
 *
 * @module
 */
import { existsSync } from "node:fs";
import { type RunCommand, runCommand } from "../lib/command.ts";
import { cannot } from "../lib/errors.ts";
import { ignoreMissing } from "../lib/files.ts";
import { kernelDir, VM_PACKAGES } from "../vm/host.ts";

/** The packages whose programs the agent runs if they are installed, without those that apt never removes. */
export const AGENT_PACKAGES: readonly string[] = [
  "apparmor",
  "ca-certificates",
  "catatonit",
  "conntrack",
  "containerd",
  "containerd.io", // Docker's own package of containerd and runc
  "containernetworking-plugins",
  "iproute2",
  "iptables",
  "nftables",
  "openssh-client",
  "qemu-system-common",
  "qemu-utils",
  "restic",
  "rsync",
  "runc",
  "tini",
  "wireguard-tools",
];

/** An apt pattern for the installed packages of Docker's engine and its CLI. */
const DOCKER = '?and(?installed,?name("^docker(\\.io|-cli|-ce|-ce-cli|-ce-rootless-extras)$"))';
/** Options with which apt reads only the installed packages, which is much faster, and writes no cache. */
const INSTALLED_ONLY = [
  "Dir::Etc::SourceList=/dev/null",
  "Dir::Etc::SourceParts=/dev/null",
  "Dir::Cache::pkgcache=",
  "Dir::Cache::srcpkgcache=",
].map((option) => `--option=${option}`);
const SIMULATION_TIMEOUT_MS = 5_000;

export interface RemovablePackagesOptions {
  dataDir: string;
  /** The file in which apt records which packages it has installed only as dependencies. */
  marksFile?: string;
  run?: RunCommand;
}

/**
 * Returns the agent's packages that `apt-get autoremove` would remove, now or together with Docker. Changes
 * nothing. Returns none on a machine without apt. Throws if apt fails.
 */
export async function removablePackages(
  { dataDir, marksFile = "/var/lib/apt/extended_states", run = runCommand }: RemovablePackagesOptions,
): Promise<string[]> {
  const used = new Set([...AGENT_PACKAGES, ...existsSync(kernelDir(dataDir)) ? VM_PACKAGES : []]);
  const marks = (await Deno.readTextFile(marksFile).catch(ignoreMissing) ?? "").split("\n");
  const marked = [...used].filter((name) => marks.includes(`Package: ${name}`));
  if (marked.length === 0) return [];
  const { code, stdout, stderr } = await run({
    program: "apt-get",
    args: ["--simulate", ...INSTALLED_ONLY, "autoremove", DOCKER],
    timeoutMs: SIMULATION_TIMEOUT_MS,
  });
  if (code !== 0) throw cannot("ask apt which packages it would remove", "failed", stderr.trim());
  const removed = Array.from(stdout.matchAll(/^(?:Remv|Purg) ([^\s:]+)/gm), ([, name]) => name);
  return marked.filter((name) => removed.includes(name));
}
