import { create, type MessageInitShape } from "@bufbuild/protobuf";
import {
  type HealthCheck,
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  type WorkloadState,
  WorkloadStateSchema,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ImageSchema, PullProgressSchema } from "../../proto/gen/hypercore/v1/image_pb.ts";
import type { Image, PullProgress } from "../../runtime/image/mod.ts";
import { DEFAULT_PIDS } from "../spec/container_options.ts";
import { hostPrivileges } from "../spec/host_privileges.ts";
import { DEFAULT_CORES } from "../spec/limits.ts";
import { reservedMemoryMib, usesFreeMemory } from "../spec/memory_limit.ts";
import type { Workload } from "./workload.ts";

/** Placeholder for secret values in output. */
export const REDACTED = "***";

/** Converts a workload to its API message. Redacts arguments and the values of environment variables, which may be secret. */
export function workloadState(workload: Workload, url: string, restoreNotice = ""): WorkloadState {
  const { id, phase, reason, record } = workload;
  return create(WorkloadStateSchema, {
    id,
    sourceRequest: redactRequest(record.request),
    proof: workload.proof,
    // During a move with volumes, the source node owns the workload until the handover. Until then, this copy counts as starting.
    status: record.takenFrom === undefined || phase === "stopping" ? phase : "starting",
    generation: BigInt(record.generation),
    restarts: record.restarts,
    url,
    address: workload.address,
    memoryShareBytes: BigInt(workload.memoryShareBytes ?? 0),
    hasHostPrivileges: hostPrivileges(record.request).length > 0,
    createdAtMs: BigInt(record.createdAtMs),
    startedAtMs: BigInt(record.startedAtMs),
    exitCode: record.exitCode,
    exitReason: record.exitReason,
    notice: [workload.diskWarning ?? record.notice, restoreNotice].filter(Boolean).join("; "),
    reason: reason || (record.exitReason === undefined ? "" : `restarted: ${record.exitReason}`),
    health: workload.health?.status,
    healthReason: workload.health?.reason,
    backupAtMs: BigInt(workload.backup?.atMs ?? 0),
    backupProblem: workload.backup?.problem,
    restartAtMs: BigInt(phase === "backing-off" ? workload.restartAtMs ?? 0 : 0),
  });
}

/** Returns a request with the default limits that apply to it. Redacts arguments, commands and the values of environment variables. */
export function redactRequest(request: VmSpawnRequest): VmSpawnRequest {
  return create(VmSpawnRequestSchema, {
    ...request,
    cores: request.cores || Math.ceil(request.milliCpus / 1000) ||
      (request.exceedsDefaults ? 0 : DEFAULT_CORES),
    memory: usesFreeMemory(request) ? 0 : reservedMemoryMib(request),
    pidsLimit: request.pidsLimit || (request.exceedsDefaults ? 0 : DEFAULT_PIDS),
    env: request.env.map(redactEntry),
    args: request.args.map(() => REDACTED),
    entrypoint: request.entrypoint.map(() => REDACTED),
    health: request.health && redactHealth(request.health),
  });
}

/** Redacts the command of a health check. */
function redactHealth(health: HealthCheck): HealthCheck {
  return { ...health, test: health.test.map((part, i) => i === 0 ? part : REDACTED) };
}

/**
 * Redacts the values of environment variables and the requested command in an OCI runtime spec. The requested entrypoint and
 * arguments are the last elements of the spec's `args`.
 */
export function redactSpec(
  spec: Record<string, unknown>,
  request: Pick<VmSpawnRequest, "entrypoint" | "args">,
): Record<string, unknown> {
  const givenArgs = [...request.entrypoint.filter((text, i) => i > 0 || text !== ""), ...request.args].length;
  const { process } = spec as { process?: { env?: string[]; args?: string[] } };
  if (process === undefined) return spec;
  const { args = [], env = [] } = process;
  const shown = args.map((arg, i) => i < args.length - givenArgs ? arg : REDACTED);
  return { ...spec, process: { ...process, args: shown, env: env.map(redactEntry) } };
}

export function pullProgress(progress: PullProgress): MessageInitShape<typeof PullProgressSchema> {
  return {
    digest: progress.digest,
    status: progress.status,
    bytes: BigInt(progress.bytes),
    totalBytes: BigInt(progress.totalBytes),
    bytesPerSecond: BigInt(Math.round(progress.bytesPerSecond)),
  };
}

export function imageMessage(image: Image): MessageInitShape<typeof ImageSchema> {
  return { ...image, sizeBytes: BigInt(image.sizeBytes), createdAtMs: BigInt(image.createdAtMs) };
}

function redactEntry(entry: string): string {
  return `${entry.split("=", 1)[0]}=${REDACTED}`;
}
