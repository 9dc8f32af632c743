import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { type WorkloadState, WorkloadStateSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ImageSchema, PullProgressSchema } from "../../proto/gen/hypercore/v1/image_pb.ts";
import type { Image, PullProgress } from "../../runtime/image/mod.ts";
import { needsAdmin } from "../spec/host/host_privileges.ts";
import { redactRequest } from "../spec/redaction.ts";
import type { ReasonCode } from "../spec/state_reasons.ts";
import type { Workload } from "./workload.ts";

/** Converts a workload to its API message. Redacts arguments and the values of environment variables, which may be secret. */
export function workloadState(workload: Workload, url: string, restoreNotice = ""): WorkloadState {
  const { id, record, givenUp } = workload;
  const hasEndedUnseen = workload.phase === "running" && givenUp?.hasEnded;
  const { phase, reason } = hasEndedUnseen
    ? { phase: "backing-off" as const, reason: givenUp.reason }
    : workload;
  // A reason with a code stays, because other nodes act on it.
  const isAboutToStart = (phase === "starting" || phase === "backing-off") &&
    workload.reasonCode === undefined;
  const wait = isAboutToStart ? workload.volumeWait : undefined;
  const reasonCode: ReasonCode | undefined = wait === undefined ? workload.reasonCode : "awaits-copies";
  return create(WorkloadStateSchema, {
    id,
    sourceRequest: redactRequest(record.request),
    proof: workload.proof,
    // While a workload moves to this node with its volumes, the source node still owns the workload. Report
    // it as starting until the volumes have been handed over.
    status: record.takenFrom === undefined || phase === "stopping" ? phase : "starting",
    generation: BigInt(record.generation),
    restarts: record.restarts,
    hasWrittenToSocket: workload.hasWrittenToSocket,
    isSingleWorker: workload.isSingleWorker,
    isReady: workload.wasReady && workload.claimedAtMs === undefined && phase === "running",
    claimedAtMs: BigInt(workload.claimedAtMs ?? 0),
    secretsStamp: record.secretsStamp,
    copyProblem: workload.copyProblem,
    crashes: workload.crashes,
    exposedPort: record.exposedPort,
    givenUp: givenUp?.reason,
    url,
    address: workload.address,
    memoryShareBytes: BigInt(workload.memoryShareBytes ?? 0),
    hasHostPrivileges: needsAdmin(record.request),
    createdAtMs: BigInt(record.createdAtMs),
    startedAtMs: BigInt(record.startedAtMs),
    exitCode: record.exitCode,
    exitReason: record.exitReason,
    notice: [workload.diskWarning ?? record.notice, restoreNotice].filter(Boolean).join("; "),
    reason: wait || reason || (record.exitReason === undefined ? "" : `restarted: ${record.exitReason}`),
    reasonCode: hasEndedUnseen ? undefined : reasonCode,
    lastSleep: phase === "sleeping" || phase === "running" ? record.lastSleep : undefined,
    health: workload.health?.status,
    healthReason: workload.health?.reason,
    stall: workload.stall,
    backupAtMs: BigInt(workload.backup?.atMs ?? 0),
    backupProblem: workload.backup?.problem,
    backupReasonOffset: workload.backup?.reasonOffset,
    backupProblemNodes: workload.backup?.nodes,
    restartAtMs: BigInt(phase === "backing-off" ? workload.restartAtMs ?? 0 : 0),
  });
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
