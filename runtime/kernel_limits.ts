/** The limits of the kernel that all containers of a machine share, and whose defaults do not suffice for a few hundred. */

import { existsSync } from "node:fs";
import { readIfExists } from "./lib/files.ts";

const INOTIFY = "fs.inotify.max_user_instances";
const NEIGHBOURS = "net.ipv4.neigh.default.gc_thresh3";

/**
 * The least values for a full node, by the name of the kernel parameter.
 *
 * - The inotify instances of a user namespace also count for the user who created it, so all containers share root's 128.
 * - One table has the neighbours of all network namespaces, 1,024 by default, and each link of a container takes two.
 * - All containers share the receive buffer of the name server, which may not exceed the maximum.
 */
export const KERNEL_MINIMUMS: Readonly<Record<string, number>> = {
  [INOTIFY]: 16_384,
  "net.core.rmem_max": 8 << 20,
  "net.ipv4.neigh.default.gc_thresh2": 8_192,
  [NEIGHBOURS]: 16_384,
  "net.ipv6.neigh.default.gc_thresh2": 8_192,
  "net.ipv6.neigh.default.gc_thresh3": 16_384,
};

/** How much is used of a limit of the kernel. */
export interface KernelLimitUse {
  /** What is counted. */
  name: string;
  used: number;
  max: number;
  /** Name of the kernel parameter with the limit. */
  parameter: string;
}

/**
 * Raises the parameters that are below {@linkcode KERNEL_MINIMUMS}, until the next boot. Does nothing outside the machine's first network
 * namespace, where the agent is a guest. `root` is the root directory. Throws the error of a file that cannot be written.
 */
export async function raiseKernelLimits(root = ""): Promise<void> {
  if (!existsSync(pathOf(NEIGHBOURS, root))) return;
  for (const [parameter, least] of Object.entries(KERNEL_MINIMUMS)) {
    const value = await read(parameter, root);
    if (value !== undefined && value < least) await Deno.writeTextFile(pathOf(parameter, root), `${least}`);
  }
}

/**
 * Makes the kernel move the waiting connections of a listener that closes to another one of its port, until the next boot. The proxy
 * replaces its listeners, and may not set this itself. Does nothing before Linux 5.14. Throws if the file cannot be written.
 */
export async function enableListenerMigration(): Promise<void> {
  const parameter = "net.ipv4.tcp_migrate_req";
  if (await read(parameter, "") === 0) await Deno.writeTextFile(pathOf(parameter, ""), "1");
}

/** Returns the use of those limits that this process can see, on a machine with this number of containers. */
export async function kernelLimitUses(containers: number, root = ""): Promise<KernelLimitUse[]> {
  // The first column of each CPU's line is the size of the whole table.
  const entries = /\n([\da-f]+) /.exec(await readIfExists(`${root}/proc/net/stat/arp_cache`) ?? "")?.[1] ??
    "0";
  // With cgroups v2, containerd's shim watches each container for a lack of memory. The kernel does not tell the count of the others.
  const watched = existsSync(`${root}/sys/fs/cgroup/cgroup.controllers`) ? containers : 0;
  const counts = [
    { name: "inotify instances", used: watched, parameter: INOTIFY },
    { name: "entries for neighbours", used: parseInt(entries, 16), parameter: NEIGHBOURS },
  ];
  const uses = [];
  for (const count of counts) {
    const max = await read(count.parameter, root);
    if (max !== undefined) uses.push({ ...count, max });
  }
  return uses;
}

async function read(parameter: string, root: string): Promise<number | undefined> {
  const text = await readIfExists(pathOf(parameter, root));
  return text === undefined ? undefined : Number(text);
}

function pathOf(parameter: string, root: string): string {
  return `${root}/proc/sys/${parameter.replaceAll(".", "/")}`;
}
