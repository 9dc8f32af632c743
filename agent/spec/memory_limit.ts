import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { DEFAULT_MEMORY_MIB, MIN_MEMORY_MIB } from "./limits.ts";

const MEBIBYTE = 1_048_576;

/**
 * Returns the memory that a node reserves for a workload, in MiB: its limit or, for a workload that may use free memory, its
 * `memory_reservation_bytes`.
 */
export function reservedMemoryMib(
  { memory, exceedsDefaults, memoryReservationBytes }: Pick<
    VmSpawnRequest,
    "memory" | "exceedsDefaults" | "memoryReservationBytes"
  >,
): number {
  if (memory !== 0) return memory;
  if (!exceedsDefaults || memoryReservationBytes === 0n) return DEFAULT_MEMORY_MIB;
  return Math.max(MIN_MEMORY_MIB, Math.ceil(Number(memoryReservationBytes) / MEBIBYTE));
}

/**
 * Returns the memory limit of a workload's container, in bytes. This is `memoryBytes`, but at least half of the node's memory for
 * workloads that may use free memory.
 */
export function memoryLimit(
  { memoryBytes, usesFreeMemory }: { memoryBytes: number; usesFreeMemory: boolean },
  capacity: { memoryBytes: number },
): number {
  return usesFreeMemory ? Math.max(memoryBytes, Math.floor(capacity.memoryBytes / 2)) : memoryBytes;
}
