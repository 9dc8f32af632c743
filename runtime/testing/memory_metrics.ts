import type { ContainerInfo, ContainerMetrics } from "../engine.ts";

/** Memory use of a simulated container, bytes. */
const MEMORY_BYTES = 1 << 20;

/** Returns the metrics of a task that uses half of a CPU and writes one byte per millisecond, after it has waited for its start. */
export function memoryMetrics(
  { pid, exitCode, exitedAtMs }: ContainerInfo,
  times: { startedAtMs: number; waitedMs?: number; nowMs: number },
): ContainerMetrics {
  const atMs = exitedAtMs ?? times.nowMs;
  const ageMs = atMs - times.startedAtMs, runMs = ageMs - (times.waitedMs ?? 0);
  return {
    atMs,
    pid,
    ...(exitedAtMs === undefined ? { ageMs } : { exitCode }),
    isLast: exitedAtMs !== undefined,
    cgroupVersion: 1,
    cpuUs: runMs * 500,
    cpuUserUs: runMs * 400,
    cpuKernelUs: runMs * 100,
    memoryBytes: MEMORY_BYTES,
    memoryPeakBytes: 2 * MEMORY_BYTES,
    ioReadBytes: 0,
    ioWriteBytes: runMs,
    pids: 1,
    oomKills: 0,
  };
}
