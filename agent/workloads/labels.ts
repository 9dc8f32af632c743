import { create, fromJsonString, toJsonString } from "@bufbuild/protobuf";
import {
  type BackupPolicy,
  BackupPolicySchema,
  type VmSpawnRequest,
  VmSpawnRequestSchema,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ContainerInfo } from "../../runtime/engine.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { formatLogOwner, LOG_OWNER_LABEL } from "../../runtime/contract/logs.ts";
import type { HealthStatus } from "../spec/health_check.ts";
import { listedName, owningApplication } from "../spec/replica_name.ts";
import type { Outcome } from "../spec/restart_policy.ts";
import { APPLICATION_LABEL } from "../../runtime/volumes/application_label.ts";

/**
 * Key of the container label that contains the spawn request as JSON. The upstream Go agent uses the same
 * key.
 */
export const PAYLOAD_LABEL = "hypercore-request-payload";
/**
 * Key prefix of the container labels that are specific to this agent. The upstream Go agent does not have
 * them.
 */
const LABEL_PREFIX = "hypercore.agent/";
/** Key of the container label with the workload's own labels, encrypted. The spawn request then lacks them. */
export const SEALED_LABEL = `${LABEL_PREFIX}labels`;

/** The labels that a user has given to a workload, as opposed to those of its container. */
export type WorkloadLabels = Record<string, string>;

/** Encrypts the labels of workloads for containerd's database. */
export interface LabelCipher {
  /** Does what must precede the encryption of `labels`. Call it before a container first stores them. */
  prepare(labels: WorkloadLabels): Promise<void>;
  /** Returns undefined if there are no labels, or no key yet. */
  seal(labels: WorkloadLabels): string | undefined;
  /** Reverses {@linkcode seal}. Throws `failed` without the right key. */
  unseal(text: string): WorkloadLabels;
}

/** For readers of a container that need none of the workload's labels. */
export const WITHOUT_LABELS: Pick<LabelCipher, "unseal"> = { unseal: () => ({}) };

/** Persistent state of a workload, stored in its container's labels: everything that an agent needs after a restart. */
export interface WorkloadRecord {
  request: VmSpawnRequest;
  /** True once the spawn has succeeded. After a restart, the agent removes containers whose spawn was interrupted. */
  isComplete: boolean;
  /** True once a stop was requested; the stop is then retried until the container is removed. */
  isStopping: boolean;
  generation: number;
  restarts: number;
  /** Number of ended runs and failed starts since the restart backoff was last reset. A run of 10 min resets the backoff. */
  failures: number;
  createdAtMs: number;
  startedAtMs: number;
  /**
   * How long the workload's current process had been created but not started, in milliseconds. While a
   * workload sleeps, its next process is created in advance. This time is included in the process's age, but
   * is not run time.
   */
  waitedMs?: number;
  /** Lowest TCP port in the image's `EXPOSE` declarations; absent if there is none. */
  exposedPort?: number;
  /** Exit code of the last completed run. */
  exitCode?: number;
  /** Reason for the end of the last run, for example `unhealthy`; absent if only the exit code is known. */
  exitReason?: string;
  /** Message for the operator about the workload, for example that its disk was missing. */
  notice?: string;
  /** Health status in the latest run; absent before the first result. */
  health?: HealthStatus;
  /** Final outcome of a workload that has ended permanently; absent for other workloads. */
  outcome?: Outcome;
  /** Whether the process is stopped only for a restart or a move. If so, it is started again regardless of the restart policy. */
  isHeld?: boolean;
  /**
   * Whether the process was stopped for a move, rather than for a restart. Only meaningful if `isHeld` is
   * set.
   */
  isMoving?: boolean;
  /** True while an operator keeps the process stopped. */
  isStoppedInPlace?: boolean;
  /** True if the stopped process starts again when the suspension of its scope is lifted. */
  isSuspended?: boolean;
  /** Absent unless the workload is a sandbox that has been paused. From then on, its files outlive a boot. */
  pause?: "paused" | "resumed";
  /** True while the workload sleeps until the next request. */
  isAsleep?: boolean;
  /**
   * A message for operators about whether the microVM's memory was preserved in its latest sleep. Absent
   * after a restart.
   */
  lastSleep?: string;
  /** Identifies the values of the secrets with which the process has started. */
  secretsStamp?: string;
  /** Id of the node that has taken over the workload with its volumes. This instance never starts again. */
  givenTo?: string;
  /** Id of the source node during a move with volumes to this node. The source node owns the workload until the handover. */
  takenFrom?: string;
  /**
   * Names of the volumes that move with the workload to or from another node, including those of the services
   * that share volumes with it. Set only with `givenTo` or `takenFrom`.
   */
  groupVolumes?: readonly string[];
}

/**
 * Pins a spawn request to the digest of the container's image, so that all later starts use the same version
 * even if the tag changes.
 */
export function pinImage(
  request: VmSpawnRequest,
  { imageDigest }: Pick<ContainerInfo, "imageDigest">,
): VmSpawnRequest {
  if (request.imageDigest !== "" || imageDigest === "") return request;
  return create(VmSpawnRequestSchema, { ...request, imageDigest });
}

/** Returns the labels of a new container: its spawn request, its state, its application and the owner of its log. */
export function encodeLabels(
  record: WorkloadRecord,
  cipher: Pick<LabelCipher, "seal">,
): Record<string, string> {
  const application = owningApplication(record.request);
  return {
    ...encodeState(record),
    ...logOwnerLabels(record.request),
    ...application && { [APPLICATION_LABEL]: application },
    ...requestLabels(record.request, cipher),
  };
}

/** Returns the container labels that store a workload's spawn request. */
export function requestLabels(
  request: VmSpawnRequest,
  cipher: Pick<LabelCipher, "seal">,
): Record<string, string> {
  const sealed = cipher.seal(request.labels);
  const readable = sealed === undefined ? request : { ...request, labels: {} };
  return {
    [PAYLOAD_LABEL]: toJsonString(VmSpawnRequestSchema, readable, { useProtoFieldName: true }),
    ...(sealed !== undefined && { [SEALED_LABEL]: sealed }),
  };
}

/**
 * Returns the label that names the owner of a workload's log. Returns no label if the workload has no name.
 */
function logOwnerLabels(request: VmSpawnRequest): Record<string, string> {
  const name = listedName(request);
  const applicationId = request.replica?.applicationId ?? "";
  return name ? { [LOG_OWNER_LABEL]: formatLogOwner({ name, applicationId }) } : {};
}

/** Returns the container labels that store a workload's state, without its spawn request. */
export function encodeState(record: Omit<WorkloadRecord, "request">): Record<string, string> {
  const state: Record<string, string | number> = {
    complete: record.isComplete ? "1" : "0",
    stopping: record.isStopping ? "1" : "0",
    generation: record.generation,
    restarts: record.restarts,
    failures: record.failures,
    "created-at-ms": record.createdAtMs,
    "started-at-ms": record.startedAtMs,
    "waited-ms": record.waitedMs ?? "",
    "exposed-port": record.exposedPort ?? "",
    "exit-code": record.exitCode ?? "",
    "exit-reason": record.exitReason ?? "",
    notice: record.notice ?? "",
    outcome: record.outcome ?? "",
    health: record.health ?? "",
    held: record.isHeld ? "1" : "",
    suspended: record.isStoppedInPlace ? "1" : "",
    "scope-suspended": record.isSuspended ? "1" : "",
    asleep: record.isAsleep ? "1" : "",
    "last-sleep": record.lastSleep ?? "",
    ...(record.secretsStamp && { "secrets-stamp": record.secretsStamp }),
    ...(record.pause && { pause: record.pause }),
    "taken-from": record.takenFrom ?? "",
  };
  return {
    ...Object.fromEntries(Object.entries(state).map(([key, value]) => [LABEL_PREFIX + key, String(value)])),
    ...(record.groupVolumes !== undefined && groupLabels(record.groupVolumes)),
  };
}

/**
 * Returns the labels that mark a container for removal, so that a restarted agent completes the removal. `notice` is a message for
 * the operator.
 */
export function stoppingLabels(notice?: string): Record<string, string> {
  return {
    [`${LABEL_PREFIX}stopping`]: "1",
    ...(notice !== undefined && { [`${LABEL_PREFIX}notice`]: notice }),
  };
}

/** Labels that set {@linkcode WorkloadRecord.isHeld}, which marks a workload's process as stopped only for a restart or a move. */
export const HELD_LABELS: Readonly<Record<string, string>> = { [`${LABEL_PREFIX}held`]: "1" };

/** Returns the labels that set {@linkcode WorkloadRecord.isMoving}. */
export function movingLabels(isMoving: boolean): Record<string, string> {
  return { [`${LABEL_PREFIX}moving`]: isMoving ? "1" : "" };
}

/**
 * Returns the container labels which record that the node `nodeId` has taken over a workload from this node.
 * They also mark the local container for removal.
 */
export function givenLabels(nodeId: string, groupVolumes: readonly string[]): Record<string, string> {
  return { ...stoppingLabels(), [`${LABEL_PREFIX}given-to`]: nodeId, ...groupLabels(groupVolumes) };
}

/**
 * Returns container labels that list the volumes which move together with a workload. Each name gets its own
 * label, because the size of a label is limited.
 */
function groupLabels(names: readonly string[]): Record<string, string> {
  return {
    [`${LABEL_PREFIX}group-volumes`]: String(names.length),
    ...Object.fromEntries(names.map((name, i) => [`${LABEL_PREFIX}group-volume.${i}`, name])),
  };
}

/** Labels that mark a workload whose name was removed after a name conflict. They override the name in the stored request. */
export const UNNAMED_LABELS: Readonly<Record<string, string>> = {
  [`${LABEL_PREFIX}unnamed`]: "1",
  [LOG_OWNER_LABEL]: "",
};

/**
 * Returns the labels for changed backup settings, which override the settings in the stored request. An
 * undefined `policy` means no backups.
 */
export function backupLabels(policy: BackupPolicy | undefined): Record<string, string> {
  return {
    [`${LABEL_PREFIX}backup`]: policy === undefined ? "none" : toJsonString(BackupPolicySchema, policy),
  };
}

/**
 * Returns the label for a workload's expiry time, in milliseconds since the epoch. Returns no label for zero.
 * The label overrides an earlier expiry time in the stored request.
 */
export function expiryLabels(expiresAtMs: bigint): Record<string, string> {
  return expiresAtMs === 0n ? {} : { [`${LABEL_PREFIX}expires-at-ms`]: String(expiresAtMs) };
}

/**
 * Parses the labels of a container. Returns undefined for containers of other programs, and an Error for
 * malformed labels.
 */
export function decodeLabels(
  labels: Readonly<Record<string, string>>,
  cipher: Pick<LabelCipher, "unseal">,
): WorkloadRecord | Error | undefined {
  if (labels[PAYLOAD_LABEL] === undefined || labels[`${LABEL_PREFIX}generation`] === undefined) {
    return undefined;
  }
  try {
    const request = fromJsonString(VmSpawnRequestSchema, labels[PAYLOAD_LABEL], {
      ignoreUnknownFields: true,
    });
    if (labels[SEALED_LABEL]) request.labels = cipher.unseal(labels[SEALED_LABEL]);
    if (labels[`${LABEL_PREFIX}unnamed`] === "1") request.name = "";
    const backup = labels[`${LABEL_PREFIX}backup`];
    if (backup) request.backup = backup === "none" ? undefined : fromJsonString(BackupPolicySchema, backup);
    request.expiresAtMs = BigInt(Math.max(Number(request.expiresAtMs), count(labels, "expires-at-ms")));
    const exitCode = labels[`${LABEL_PREFIX}exit-code`] ?? "";
    const exitReason = labels[`${LABEL_PREFIX}exit-reason`] ?? "";
    const notice = labels[`${LABEL_PREFIX}notice`] ?? "";
    const lastSleep = labels[`${LABEL_PREFIX}last-sleep`] ?? "";
    const secretsStamp = labels[`${LABEL_PREFIX}secrets-stamp`];
    const outcome = labels[`${LABEL_PREFIX}outcome`];
    const health = labels[`${LABEL_PREFIX}health`];
    const pause = labels[`${LABEL_PREFIX}pause`];
    const givenTo = labels[`${LABEL_PREFIX}given-to`] ?? "";
    const takenFrom = labels[`${LABEL_PREFIX}taken-from`] ?? "";
    const groupVolumes = Array.from(
      { length: Math.min(count(labels, "group-volumes"), Object.keys(labels).length) },
      (_, i) => labels[`${LABEL_PREFIX}group-volume.${i}`],
    );
    return {
      request,
      isComplete: labels[`${LABEL_PREFIX}complete`] === "1",
      isStopping: labels[`${LABEL_PREFIX}stopping`] === "1",
      generation: count(labels, "generation"),
      restarts: count(labels, "restarts"),
      failures: count(labels, "failures"),
      createdAtMs: count(labels, "created-at-ms"),
      startedAtMs: count(labels, "started-at-ms"),
      ...(count(labels, "waited-ms") > 0 && { waitedMs: count(labels, "waited-ms") }),
      ...(count(labels, "exposed-port") > 0 && { exposedPort: count(labels, "exposed-port") }),
      ...(exitCode !== "" && { exitCode: Number(exitCode) }),
      ...(exitReason !== "" && { exitReason }),
      ...(notice !== "" && { notice }),
      ...(lastSleep !== "" && { lastSleep }),
      ...(secretsStamp && { secretsStamp }),
      ...((health === "healthy" || health === "unhealthy") && { health }),
      ...((outcome === "completed" || outcome === "failed") && { outcome }),
      ...(labels[`${LABEL_PREFIX}held`] === "1" && { isHeld: true }),
      ...(labels[`${LABEL_PREFIX}moving`] === "1" && { isMoving: true }),
      ...(labels[`${LABEL_PREFIX}asleep`] === "1" && { isAsleep: true }),
      ...(labels[`${LABEL_PREFIX}suspended`] === "1" && { isStoppedInPlace: true }),
      ...(labels[`${LABEL_PREFIX}scope-suspended`] === "1" && { isSuspended: true }),
      ...((pause === "paused" || pause === "resumed") && { pause }),
      ...(givenTo !== "" && { givenTo }),
      ...(takenFrom !== "" && { takenFrom }),
      ...((givenTo || takenFrom) !== "" && groupVolumes.length > 0 && { groupVolumes }),
    };
  } catch (error) {
    if (error instanceof RuntimeError) return error;
    return new Error("Cannot read the labels of a workload: the spawn request in them is damaged", {
      cause: error,
    });
  }
}

function count(labels: Readonly<Record<string, string>>, key: string): number {
  const value = Number(labels[LABEL_PREFIX + key] ?? 0);
  return Number.isSafeInteger(value) && value >= 0 ? value : 0;
}
