import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { vmMemory } from "../../runtime/vm/selection.ts";
import { ASSUMED_MEMORY_MIB, DEFAULT_MEMORY_MIB, DEFAULT_RESERVATION_MIB, MIN_MEMORY_MIB } from "./limits.ts";
import { isVm } from "./vm.ts";

const MEBIBYTE = 1_048_576;

/** The exit reasons of a workload that was killed at its own memory limit, or because its node had no memory left. */
export const OOM_REASONS = { limit: "out of memory", node: "the node's memory was full" } as const;

type MemoryRequest = Pick<
  VmSpawnRequest,
  "memory" | "exceedsDefaults" | "memoryReservationBytes" | "runtime"
>;

/**
 * Returns the memory that a workload requests for its processes, in MiB. Normally this is its memory limit.
 * For a workload without a fixed limit, which may use the node's free memory, it is its
 * `memory_reservation_bytes`. A microVM's memory cannot grow, so it always has a fixed limit, and a
 * reservation can only raise the default one.
 */
export function requestedMemoryMib(request: MemoryRequest): number {
  const { memory, exceedsDefaults, memoryReservationBytes } = request;
  if (memory !== 0) return memory;
  if (!exceedsDefaults) return DEFAULT_MEMORY_MIB;
  if (memoryReservationBytes === 0n && !isVm(request)) return ASSUMED_MEMORY_MIB;
  const leastMib = isVm(request) ? DEFAULT_MEMORY_MIB : MIN_MEMORY_MIB;
  return Math.max(leastMib, Math.ceil(Number(memoryReservationBytes) / MEBIBYTE));
}

/**
 * Whether a workload has no fixed memory limit, and is limited only by its share of the node; see {@linkcode
 * memoryLimit}.
 */
export function usesFreeMemory(request: MemoryRequest): boolean {
  return request.exceedsDefaults && request.memory === 0 && !isVm(request);
}

/** Whether a workload has no CPU limit. */
export function usesIdleCpus(
  request: Pick<VmSpawnRequest, "exceedsDefaults" | "cores" | "milliCpus">,
): boolean {
  return request.exceedsDefaults && request.cores === 0 && request.milliCpus === 0;
}

/**
 * Whether a node reserves a workload's full CPU and memory limits. For a Compose service the limits are only
 * ceilings, unless it runs in a microVM.
 */
function reservesLimits(request: Pick<VmSpawnRequest, "exceedsDefaults" | "runtime">): boolean {
  return !request.exceedsDefaults || isVm(request);
}

/**
 * Returns how much memory a node reserves for a workload that may use more than is reserved for it, in bytes,
 * rounded up to whole MiB. Returns undefined if the node reserves the workload's full memory limit.
 */
export function reservedBytes(request: MemoryRequest): number | undefined {
  if (reservesLimits(request)) return undefined;
  return MEBIBYTE * (Math.ceil(Number(request.memoryReservationBytes) / MEBIBYTE) || DEFAULT_RESERVATION_MIB);
}

interface MemorySpec {
  memoryBytes: number;
  reservedBytes?: number;
  runtime?: { name: string };
}

/** Returns the memory that a node allocates to a running workload, including what its virtual machine needs, in bytes. */
export function allocatedBytes(spec: MemorySpec): number {
  return Math.min(claimedBytes(spec), spec.reservedBytes ?? Infinity);
}

/**
 * Returns the memory that a workload may use, in bytes. Unlike {@linkcode allocatedBytes}, counts the full
 * limit even if it is not reserved. Used only to rank nodes.
 */
export function claimedBytes(spec: MemorySpec): number {
  return isVm(spec) ? vmMemory(spec.memoryBytes).totalBytes : spec.memoryBytes;
}

/** Returns the fields of a request that {@linkcode allocatedBytes} and {@linkcode claimedBytes} need. */
export function memorySpecOf(request: MemoryRequest): MemorySpec {
  const memoryBytes = requestedMemoryMib(request) * MEBIBYTE;
  return { memoryBytes, reservedBytes: reservedBytes(request), runtime: request.runtime };
}

/**
 * Returns how much of a node's memory is allocated to the workload of a spawn request, in MiB. See {@linkcode
 * allocatedBytes}.
 */
export function allocatedMib(request: MemoryRequest): number {
  return allocatedBytes(memorySpecOf(request)) /
    MEBIBYTE;
}

/** Describes the memory that a workload needs, for the error when it does not fit on a node. */
export function askedMemoryText(spec: MemorySpec): string {
  const [all, own] = [allocatedBytes(spec), spec.memoryBytes].map((bytes) => Math.floor(bytes / MEBIBYTE));
  const parts = isVm(spec) ? ` (${own} for the workload and ${all - own} for its virtual machine)` : "";
  return `${all} MiB of memory are requested${parts}`;
}

/**
 * Returns the memory limit of a workload's container, in bytes. This is normally `memoryBytes`. If the
 * workload may use the node's free memory, the limit is raised to half of the node's memory.
 */
export function memoryLimit(
  { memoryBytes, usesFreeMemory }: { memoryBytes: number; usesFreeMemory: boolean },
  capacity: { memoryBytes: number },
): number {
  return usesFreeMemory ? Math.max(memoryBytes, Math.floor(capacity.memoryBytes / 2)) : memoryBytes;
}

/**
 * Returns the CPU that a node reserves for a workload, in thousandths of a vCPU. This is the CPU limit in the
 * workload's request. Nothing is reserved for a workload without an explicit limit, or for the container of a
 * Compose service.
 */
export function reservedMilliCpus(
  request: Pick<VmSpawnRequest, "cores" | "milliCpus" | "exceedsDefaults" | "runtime">,
): number {
  return reservesLimits(request) ? request.milliCpus || request.cores * 1000 : 0;
}
