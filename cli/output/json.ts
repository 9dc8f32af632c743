import type {
  NodeStateResponse,
  PoolState,
  ScheduleState,
  WorkloadProof,
  WorkloadState,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { listedName } from "../../agent/spec/replica_name.ts";
import type { Member } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import type { Image } from "../../proto/gen/hypercore/v1/image_pb.ts";
import { publishedText } from "../../agent/spec/ports.ts";
import { httpPortsOf } from "../../agent/spec/routing.ts";
import { compareTexts } from "../../runtime/lib/text.ts";

/** A workload in `list --json`. */
export interface WorkloadJson {
  id: string;
  /** `APP/SERVICE.N` for a replica of an application. */
  name: string;
  image: string;
  /** Digest of the image; empty before the first start. Remains the same if the workload moves to another node. */
  imageDigest: string;
  node: string;
  status: WorkloadState["status"];
  url: string;
  /** Set if the URL answers only clients on a node or in a private network. */
  isUrlPrivate?: true;
  /** CPU limit, in CPUs; 0 if the workload may use all idle CPUs. */
  cpus: number;
  /** Memory limit in MiB, or else the workload's share of its node's memory; 0 until that share is known. */
  memoryMib: number;
  /** Container ports by host port. */
  ports: Record<string, number>;
  /** Host ports whose container port speaks HTTP/2. */
  http2Ports?: number[];
  /** Published TCP and UDP ports, such as `5432:5432/tcp`. */
  published: string[];
  /** Names of the workload's private networks. */
  networks: string[];
  runtime: string;
  labels: Record<string, string>;
  generation: number;
  restarts: number;
  createdAt?: string;
  startedAt?: string;
  /** When the workload's time to live expires. */
  expiresAt?: string;
  exitCode?: number;
  /** Why the workload last exited, if the exit code does not show it: for example "out of memory" or "unhealthy". */
  exitReason?: string;
  reason: string;
  /** Machine-readable form of `reason`, such as "exited"; absent for most reasons. */
  reasonCode?: string;
  /** Result of the health checks: starting, healthy or unhealthy; absent without a check. */
  health?: string;
  /** Reason why the workload is unhealthy. */
  healthReason?: string;
  /** Time of the newest complete backup of the workload's volumes. */
  backupAt?: string;
  /** Reason why the latest backup failed. */
  backupProblem?: string;
  /** Warning for the operator about a running workload, such as the loss of its disk. */
  notice?: string;
  /** Whether the workload's microVM kept its memory during its latest sleep, or else why not. */
  lastSleep?: string;
  proof?: ProofJson;
  /** Present if the entry is a schedule instead of a workload. Its status is "scheduled". */
  schedule?: ScheduleJson;
  /** Present if the entry is a pool. `size` is for each node, and the other numbers are for the whole cluster. */
  pool?: { size: number; ready: number; claimed: number; createdBy?: string };
  /** Present for a member of a pool. */
  member?: { pool: string; isReady: boolean; claimedAt?: string };
}

/** A schedule and its last run. */
export interface ScheduleJson {
  cron: string;
  timeZone: string;
  nextRunAt?: string;
  lastRunAt?: string;
  /** Status of the last run's workload, or "missed"; absent if the workload was removed. */
  lastStatus?: string;
  /** Why the schedule's last run was missed. */
  lastProblem?: string;
  createdBy?: string;
}

/** Summary of a workload's newest proof of resource use; `proof show` prints the whole proof. */
export interface ProofJson {
  hash: string;
  seq: number;
  at?: string;
  wallMs: number;
  cpuUs: number;
  memoryBytes: number;
  memoryPeakBytes: number;
}

/** Converts the workloads of all nodes for `list --json`, sorted by id. */
export function workloadsJson(states: readonly NodeStateResponse[]): WorkloadJson[] {
  return states.flatMap(({ node, workloads }) =>
    workloads.map((each) => workloadJson(each, node?.name || node?.id || ""))
  ).sort((a, b) => compareTexts(a.id, b.id));
}

/** Converts a workload for `list --json` and `inspect`, without its environment. */
export function workloadJson(state: WorkloadState, node: string): WorkloadJson {
  const request = state.sourceRequest;
  return {
    id: state.id,
    name: listedName(request ?? {}) ?? "",
    image: request?.imageRef ?? "",
    imageDigest: request?.imageDigest ?? "",
    node,
    status: state.status,
    url: state.url,
    ...state.isUrlPrivate && { isUrlPrivate: true },
    cpus: request === undefined ? 0 : request.milliCpus > 0 ? request.milliCpus / 1000 : request.cores,
    memoryMib: request?.memory || Number(state.memoryShareBytes >> 20n),
    ports: request === undefined ? {} : httpPortsOf(request),
    http2Ports: request?.http2Ports.length ? request.http2Ports : undefined,
    networks: request?.networks ?? [],
    published: (request?.publish ?? []).map(publishedText),
    runtime: request?.runtime?.name || "runc",
    labels: request?.labels ?? {},
    generation: Number(state.generation),
    restarts: state.restarts,
    createdAt: timestamp(state.createdAtMs),
    startedAt: timestamp(state.startedAtMs),
    expiresAt: timestamp(request?.expiresAtMs ?? 0n),
    exitCode: state.exitCode,
    exitReason: state.exitReason || undefined,
    reason: state.reason,
    reasonCode: state.reasonCode || undefined,
    health: state.health || undefined,
    healthReason: state.healthReason || undefined,
    backupAt: timestamp(state.backupAtMs),
    backupProblem: state.backupProblem || undefined,
    notice: state.notice || undefined,
    lastSleep: state.lastSleep || undefined,
    ...(state.proof && { proof: proofJson(state.proof) }),
    ...(state.schedule && { schedule: scheduleJson(state.schedule) }),
    ...(state.pool && { pool: poolJson(state.pool) }),
    ...(request?.job?.pool &&
      {
        member: { pool: request.job.pool, isReady: state.isReady, claimedAt: timestamp(state.claimedAtMs) },
      }),
  };
}

function poolJson({ size, ready, claimed, createdBy }: PoolState): WorkloadJson["pool"] {
  return { size, ready, claimed, createdBy: createdBy || undefined };
}

function scheduleJson(
  { cron, timeZone, nextRunMs, lastRunMs, lastStatus, lastProblem, createdBy }: ScheduleState,
): ScheduleJson {
  return {
    cron,
    timeZone,
    nextRunAt: timestamp(nextRunMs),
    lastRunAt: timestamp(lastRunMs),
    lastStatus: lastStatus || undefined,
    lastProblem: lastProblem || undefined,
    createdBy: createdBy || undefined,
  };
}

function proofJson({ proofHash, proofTimestamp, metrics }: WorkloadProof): ProofJson {
  return {
    hash: proofHash,
    seq: Number(metrics.seq ?? 0),
    at: timestamp(proofTimestamp),
    wallMs: Number(metrics.wall_ms ?? 0),
    cpuUs: Number(metrics.cpu_us ?? 0),
    memoryBytes: Number(metrics.memory_bytes ?? 0),
    memoryPeakBytes: Number(metrics.memory_peak_bytes ?? 0),
  };
}

/** Converts a member for `node list --json`. */
export function memberJson(member: Member) {
  const {
    name,
    id,
    address,
    status,
    tags,
    kind,
    agentVersion,
    cordoned,
    workloads,
    rttMs,
    isSelf,
    verified,
  } = member;
  return {
    name,
    id,
    address,
    status,
    tags,
    kind,
    agentVersion,
    verified,
    cordoned,
    workloads,
    rttMs,
    isSelf,
    ...member.conditions.length > 0 && { conditions: member.conditions },
    ...member.tunnel && { tunnel: pathJson(member.tunnel) },
    ...member.entry.length > 0 &&
      { entry: member.entry.map(({ subject, isHolder, problem }) => ({ subject, isHolder, problem })) },
  };
}

function pathJson({ kind, port, status, mtu, reason }: NonNullable<Member["tunnel"]>) {
  return { kind, port, status, mtu: mtu || undefined, reason: reason || undefined };
}

/** Converts an image for `image list --json`. */
export function imageJson(image: Image) {
  return {
    name: image.name,
    digest: image.digest,
    sizeBytes: Number(image.sizeBytes),
    createdAt: timestamp(image.createdAtMs),
    platform: image.platform,
  };
}

function timestamp(ms: bigint): string | undefined {
  const value = Number(ms);
  return value > 0 && value <= MAX_DATE_MS ? new Date(value).toISOString() : undefined;
}

/** Latest time that a Date can represent, in milliseconds since the epoch. */
const MAX_DATE_MS = 8.64e15;
