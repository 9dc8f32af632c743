/**
 * Kernel limits that all containers of a machine share, and whose defaults are too low for a few hundred
 * containers.
 */

import { existsSync } from "node:fs";
import { readIfExists } from "../lib/files.ts";

const INOTIFY = "fs.inotify.max_user_instances";
const NEIGHBOURS = "net.ipv4.neigh.default.gc_thresh3";

/**
 * Minimum values of kernel parameters for a node with the maximum number of containers. The defaults are too
 * low for these reasons:
 *
 * - inotify instances in a user namespace also count against the user who created the namespace. All
 *   containers therefore share root's default limit of 128.
 * - The neighbour (ARP) table is shared by all network namespaces and has 1,024 entries by default. Each veth
 *   pair of a container takes two entries.
 * - The DNS queries of all containers share one receive buffer of the node's name server, whose size is
 *   capped by `rmem_max`.
 */
export const KERNEL_MINIMUMS: Readonly<Record<string, number>> = {
  [INOTIFY]: 16_384,
  "net.core.rmem_max": 8 << 20,
  "net.ipv4.neigh.default.gc_thresh2": 8_192,
  [NEIGHBOURS]: 16_384,
  "net.ipv6.neigh.default.gc_thresh2": 8_192,
  "net.ipv6.neigh.default.gc_thresh3": 16_384,
};

/** Current usage of a kernel limit. */
export interface KernelLimitUse {
  /** Name of the limited resource, such as "inotify instances". */
  name: string;
  used: number;
  max: number;
  /** Name of the sysctl that sets this kernel limit. */
  parameter: string;
}

/**
 * Raises the kernel parameters that are below {@linkcode KERNEL_MINIMUMS}, until the next boot. Does nothing
 * if the agent runs outside the machine's initial network namespace, such as in a container. `root` is the
 * root directory. Throws if a parameter cannot be written.
 */
export async function raiseKernelLimits(root = ""): Promise<void> {
  if (!existsSync(pathOf(NEIGHBOURS, root))) return;
  for (const [parameter, least] of Object.entries(KERNEL_MINIMUMS)) {
    const value = await read(parameter, root);
    if (value !== undefined && value < least) await Deno.writeTextFile(pathOf(parameter, root), `${least}`);
  }
}

/**
 * Enables `tcp_migrate_req` until the next boot: when a listener closes, the kernel then moves its pending
 * connections to another listener on the same port. The proxy needs this to replace its listeners, but lacks
 * the privilege to set it. Does nothing before Linux 5.14. Throws if the parameter cannot be written.
 */
export async function enableListenerMigration(): Promise<void> {
  const parameter = "net.ipv4.tcp_migrate_req";
  if (await read(parameter, "") === 0) await Deno.writeTextFile(pathOf(parameter, ""), "1");
}

/**
 * Returns the usage of the shared kernel limits that this process can read. `containers` is the number of
 * containers on the machine.
 */
export async function kernelLimitUses(containers: number, root = ""): Promise<KernelLimitUse[]> {
  // The statistics of the kernel's neighbour (ARP) table have one line per CPU. The first column of each line
  // is the number of entries in the whole table, so one line is enough.
  const entries = /\n([\da-f]+) /.exec(await readIfExists(`${root}/proc/net/stat/arp_cache`) ?? "")?.[1] ??
    "0";
  // Estimate how many inotify instances are in use, because the kernel does not report that. With cgroups v2,
  // containerd's shim uses one per container to watch for out-of-memory events.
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
