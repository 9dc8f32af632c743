import { openCLibrary } from "../../../runtime/deno/c_library.ts";

const PR_SET_DUMPABLE = 4;
const CAP_SYS_PTRACE = 19n;

/**
 * Prevents core dumps of this process, whose memory contains keys and tokens. Throws an Error if that is not possible.
 *
 * It clears the attribute "dumpable", which the kernel resets for each new program. RLIMIT_CORE and `coredump_filter` would be
 * inherited by containerd and all workloads, and the limit does not apply if `core_pattern` is a pipe, as with systemd-coredump.
 */
export function disableCoreDumps(): void {
  // tar opens /proc/PID/fd of the agent, which needs this capability if the process is not dumpable.
  if (!hasCapability(CAP_SYS_PTRACE)) {
    throw new Error("Cannot disable core dumps: this process lacks CAP_SYS_PTRACE");
  }
  const library = openCLibrary({ prctl: { parameters: ["i32", "u64", "u64", "u64", "u64"], result: "i32" } });
  const result = library.symbols.prctl(PR_SET_DUMPABLE, 0n, 0n, 0n, 0n);
  library.close();
  if (result !== 0) throw new Error("Cannot disable core dumps: the kernel refuses it");
}

function hasCapability(bit: bigint): boolean {
  const [, effective = "0"] = /^CapEff:\s*(\w+)$/m.exec(Deno.readTextFileSync("/proc/self/status")) ?? [];
  return (BigInt(`0x${effective}`) >> bit & 1n) === 1n;
}
