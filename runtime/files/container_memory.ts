/** Charges what the node writes into a container to that container's memory, as the files in its tmpfs mounts must be. */

import { existsSync } from "node:fs";
import { statfs } from "node:fs/promises";
import { readIfThere } from "../container/lost_processes.ts";
import { RuntimeError } from "../lib/errors.ts";
import { CGROUP_ROOT } from "../lib/mounts.ts";

/** Type of a tmpfs in statfs(2). */
const TMPFS_MAGIC = 0x01021994;
/** Memory that an upload leaves for the programs that write it, bytes. */
const WRITER_BYTES = 2 << 20;

/** Returns the directory of a process's memory cgroup; undefined if this machine shows none. Throws if the process has ended. */
export async function memoryCgroupOf(pid: number): Promise<string | undefined> {
  const groups = await Deno.readTextFile(`/proc/${pid}/cgroup`);
  const inVersion1 = /^\d+:memory:(.+)$/m.exec(groups)?.[1];
  const dir = CGROUP_ROOT + (inVersion1 ? `/memory${inVersion1}` : /^0::(.+)$/m.exec(groups)?.[1]);
  return existsSync(`${dir}/cgroup.procs`) ? dir : undefined;
}

/** Throws `exhausted` if a directory is in memory, and a new file in it would make the kernel kill a process of the cgroup. */
export async function requireRoom(
  directory: string,
  { cgroup, sizeBytes }: { cgroup: string; sizeBytes: number },
): Promise<void> {
  if ((await statfs(directory)).type !== TMPFS_MAGIC) return;
  const [limit2, limit1, stat] = await Promise.all(
    ["max", "limit_in_bytes", "stat"].map((name) => readIfThere(`${cgroup}/memory.${name}`)),
  );
  // The kernel can free the rest, which is cache. Each version of cgroups has two of these names.
  const held = stat.matchAll(limit2 ? /^(?:anon|shmem) (\d+)$/gm : /^total_(?:rss|shmem) (\d+)$/gm);
  // Without a limit, this is not a number.
  const roomBytes = held.reduce((room, [, bytes]) => room - Number(bytes), parseInt(limit2 || limit1)) -
    WRITER_BYTES;
  if (sizeBytes > roomBytes) {
    const roomMiB = Math.max(0, Math.floor(roomBytes / 2 ** 20));
    // Begins with the kernel's words for a full tmpfs, by which `isDiskFull` knows it.
    const reason = `No space left on device: its directory is in memory, of which ${roomMiB} MiB are left`;
    throw new RuntimeError("exhausted", `${reason}; use another directory, or raise the memory limit`);
  }
}
