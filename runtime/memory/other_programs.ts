import { readdirSync } from "node:fs";
import { readCounters, sumOf } from "../kernel/kernel_files.ts";

/**
 * Returns the anonymous memory, in bytes, of the processes that the kernel can kill instead of a container: builds, shells, Docker's
 * containers and the like. It leaves out the containers of the containerd `namespace`, the calling process, and daemons that have a
 * negative `oom_score_adj`, as those of an installed node do. `procDir` is the mount point of procfs. Throws Deno's errors.
 */
export function otherProgramsBytes(procDir: string, namespace: string): number {
  let bytes = 0;
  for (const pid of readdirSync(procDir)) {
    if (!/^\d+$/.test(pid) || Number(pid) === Deno.pid) continue;
    const read = (name: string) => readCounters(`${procDir}/${pid}/${name}`);
    if (Number(read("oom_score_adj")) < 0 || read("cgroup").includes(`:/${namespace}/`)) continue;
    bytes += 1024 * sumOf(read("status"), /^RssAnon:\s+(\d+)/gm);
  }
  return bytes;
}
