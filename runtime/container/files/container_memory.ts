/**
 * Charges the files that the agent writes into a container to that container's memory cgroup. This is
 * necessary for files in a tmpfs, which use memory.
 */

import { existsSync } from "node:fs";
import { readIfThere } from "../../kernel/kernel_files.ts";
import { runCommand } from "../../lib/command.ts";
import { RuntimeError } from "../../lib/errors.ts";
import { CGROUP_ROOT } from "../../lib/mounts.ts";

/** Magic number by which statfs(2) identifies a tmpfs. */
const TMPFS_MAGIC = 0x01021994;
const STATFS_TIMEOUT_MS = 30_000;
/** Memory that an upload into a tmpfs must leave free for the programs that write the file, in bytes. */
const WRITER_BYTES = 2 << 20;

/**
 * Returns the directory of a process's memory cgroup, or undefined if this machine has none. Throws if the
 * process has exited.
 */
export async function memoryCgroupOf(pid: number): Promise<string | undefined> {
  const groups = await Deno.readTextFile(`/proc/${pid}/cgroup`);
  const inVersion1 = /^\d+:memory:(.+)$/m.exec(groups)?.[1];
  const dir = CGROUP_ROOT + (inVersion1 ? `/memory${inVersion1}` : /^0::(.+)$/m.exec(groups)?.[1]);
  return existsSync(`${dir}/cgroup.procs`) ? dir : undefined;
}

/**
 * Throws `exhausted` if a directory is on a tmpfs, and a new file of `sizeBytes` would exceed the cgroup's
 * memory limit and make the kernel kill a process.
 */
export async function requireSpace(
  directory: string,
  { cgroup, sizeBytes }: { cgroup: string; sizeBytes: number },
): Promise<void> {
  // A child process asks, because the directory may be on a share whose server has died.
  const args = ["--file-system", "--format=%t", "--", directory];
  const { stdout } = await runCommand({ program: "stat", args, timeoutMs: STATFS_TIMEOUT_MS });
  if (parseInt(stdout, 16) !== TMPFS_MAGIC) return;
  const [limit2, limit1, stat] = await Promise.all(
    ["max", "limit_in_bytes", "stat"].map((name) => readIfThere(`${cgroup}/memory.${name}`)),
  );
  // Count only anonymous and shared memory. The rest is cache, which the kernel can free. The counters have
  // different names in cgroup v1 and v2.
  const held = stat.matchAll(limit2 ? /^(?:anon|shmem) (\d+)$/gm : /^total_(?:rss|shmem) (\d+)$/gm);
  // Calculate how much memory the container has left for files. Without a memory limit, this is NaN, so the
  // comparison below is false and any size is accepted.
  const roomBytes = held.reduce((room, [, bytes]) => room - Number(bytes), parseInt(limit2 || limit1)) -
    WRITER_BYTES;
  if (sizeBytes > roomBytes) {
    const freeMiB = Math.max(0, Math.floor(roomBytes / 2 ** 20));
    // The message begins with the kernel's text for a full tmpfs, so that `isDiskFull` recognizes it.
    const reason = `No space left on device: its directory is in memory, of which ${freeMiB} MiB are left`;
    throw new RuntimeError("exhausted", `${reason}; use another directory, or raise the memory limit`);
  }
}
