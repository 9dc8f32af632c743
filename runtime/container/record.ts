import type { MessageInitShape } from "@bufbuild/protobuf";
import { type Any, timestampMs } from "@bufbuild/protobuf/wkt";
import type {
  Container,
  ContainerSchema,
} from "../../proto/gen/containerd/services/containers/v1/containers_pb.ts";
import { type Process, Status } from "../../proto/gen/containerd/v1/types/task_pb.ts";
import type { RuntimeSelection } from "../catalog/mod.ts";
import { anyJson, RUNTIME_SPEC_TYPE_URL } from "../containerd/any.ts";
import type { ContainerInfo, ContainerStatus, ExtraHost } from "../engine.ts";
import { RuntimeError } from "../lib/errors.ts";
import type { ImageHealthcheck } from "../image/mod.ts";
import type { LogLimits } from "../io/mod.ts";
import type { NetworkRules } from "../network/mod.ts";

/** Prefix of the engine's own labels. */
export const ENGINE_PREFIX = "hypercore.engine/";

/** Label that contains the id of the container to which a snapshot belongs. */
export const SNAPSHOT_OWNER_LABEL = `${ENGINE_PREFIX}container`;

/** Maximum size of a containerd label's key and value together, bytes. */
export const MAX_LABEL_BYTES = 4096;

/** Maximum size of all labels of a container as JSON, bytes. */
export const MAX_LABELS_BYTES = 1 << 20;

/** Key of the container extension that stores labels above containerd's size limit. */
const LONG_LABELS = `${ENGINE_PREFIX}long-labels`;

/**
 * State of a container's creation or removal. Containers that are not `ready` and have no operation in
 * progress are removed by garbage collection.
 */
export type Phase = "creating" | "ready" | "removing";

/** The engine's own data about a container, for which containerd's record has no fields. */
export interface EngineRecord {
  phase: Phase;
  imageDigest: string;
  /** Chain id of the image's layers. It is also the name of the writable layer's parent snapshot. */
  chainId: string;
  /** Number of the stop signal. */
  stopSignal: number;
  tty: boolean;
  stdin: boolean;
  runtime: RuntimeSelection;
  isVm: boolean;
  address: string;
  /** Restrictions of the container's connections; absent or null for none. */
  networkRules?: NetworkRules | null;
  /** Name servers of the container; absent or empty means the node's. */
  dns?: readonly string[];
  /** Size limits of the log; absent or null for the engine's default limits. */
  logLimits?: LogLimits | null;
  /** Additional entries of /etc/hosts; absent or empty for none. */
  extraHosts?: readonly ExtraHost[];
  /** Health check of the image; absent or null for none. */
  healthcheck?: ImageHealthcheck | null;
  /** Maximum number of open connections; absent for the default. */
  connectionsLimit?: number;
  /** Size of the container's own file system, bytes; absent if it has none. */
  diskBytes?: number;
  /** Whether to run the container in a user namespace, on nodes that support it. */
  hasUserNamespace: boolean;
  /**
   * Security option that requires a user namespace, such as `capability SYS_ADMIN`, for error messages. Absent or null if there is
   * none.
   */
  userNamespaceNeed?: string | null;
  /** Whether the container's threads have short time slices. */
  hasShortSlices: boolean;
}

/** Encodes a new container as a containerd record, with the engine's data in labels. */
export function encodeRecord(options: {
  id: string;
  image: string;
  labels: Readonly<Record<string, string>>;
  record: EngineRecord;
  runtime: { name: string; options?: Any };
  spec: Record<string, unknown>;
  snapshotter: string;
  snapshotKey: string;
}): MessageInitShape<typeof ContainerSchema> {
  const { id, image, runtime, snapshotter, snapshotKey } = options;
  return {
    id,
    image,
    runtime,
    snapshotter,
    snapshotKey,
    spec: anyJson(RUNTIME_SPEC_TYPE_URL, options.spec),
    ...encodeLabels(id, { ...options.labels, ...recordLabels(options.record) }),
  };
}

/**
 * Encodes labels for a container's record; labels that are too long for containerd are stored as an
 * extension. Throws `invalid` if the total is larger than {@linkcode MAX_LABELS_BYTES}.
 */
export function encodeLabels(
  id: string,
  labels: Readonly<Record<string, string>>,
): { labels: Record<string, string>; extensions: Record<string, Any> } {
  const total = byteLength(JSON.stringify(labels));
  if (total > MAX_LABELS_BYTES) {
    throw new RuntimeError(
      "invalid",
      `Cannot label container "${id}": ${total} bytes of labels, and ${MAX_LABELS_BYTES} are the most`,
    );
  }
  const short: Record<string, string> = {};
  const long: Record<string, string> = {};
  for (const [key, value] of Object.entries(labels)) {
    (byteLength(key) + byteLength(value) > MAX_LABEL_BYTES ? long : short)[key] = value;
  }
  return { labels: short, extensions: { [LONG_LABELS]: anyJson("hypercore.engine/Labels", long) } };
}

/** Returns all labels of a record, including the engine's own. */
export function decodeLabels(container: Container): Record<string, string> {
  const long = container.extensions[LONG_LABELS];
  return { ...container.labels, ...(long === undefined ? {} : decodeJson(long)) as Record<string, string> };
}

/** Encodes fields of the engine's data as labels of a container. */
export function recordLabels(record: Partial<EngineRecord>): Record<string, string> {
  return Object.fromEntries(
    Object.entries(record).map(([key, value]) => [ENGINE_PREFIX + key, JSON.stringify(value)]),
  );
}

/** Decodes the engine's data from a container's labels; undefined for containers of other programs. */
export function decodeRecord(container: Container): EngineRecord | undefined {
  const labels = decodeLabels(container);
  const read = <T>(key: keyof EngineRecord, otherwise: T): T => {
    const text = labels[ENGINE_PREFIX + key];
    try {
      return text === undefined ? otherwise : JSON.parse(text) as T;
    } catch {
      // The label was modified manually.
      return otherwise;
    }
  };
  const phase = read<Phase | undefined>("phase", undefined);
  if (phase === undefined) return undefined;
  return {
    phase,
    imageDigest: read("imageDigest", ""),
    chainId: read("chainId", ""),
    stopSignal: read("stopSignal", SIGTERM),
    tty: read("tty", false),
    stdin: read("stdin", false),
    runtime: read("runtime", { name: "runc", options: {} }),
    isVm: read("isVm", false),
    address: read("address", ""),
    networkRules: read<NetworkRules | null>("networkRules", null),
    dns: read("dns", []),
    extraHosts: read("extraHosts", []),
    logLimits: read<LogLimits | null>("logLimits", null),
    healthcheck: read<ImageHealthcheck | null>("healthcheck", null),
    connectionsLimit: read("connectionsLimit", undefined),
    diskBytes: read("diskBytes", undefined),
    // Containers created by earlier versions have no user namespace.
    hasUserNamespace: read("hasUserNamespace", false),
    userNamespaceNeed: read<string | null>("userNamespaceNeed", null),
    // Earlier versions gave short time slices to all containers.
    hasShortSlices: read("hasShortSlices", true),
  };
}

/** Combines a container's record and task into a `ContainerInfo`. */
export function containerInfo(options: {
  container: Container;
  record: EngineRecord;
  task: Process | undefined;
  logPath: string;
}): ContainerInfo {
  const { container, record, task, logPath } = options;
  const status = task === undefined ? "no-task" : STATUS[task.status];
  return {
    id: container.id,
    image: container.image,
    imageDigest: record.imageDigest,
    runtime: record.runtime.name,
    labels: Object.fromEntries(
      Object.entries(decodeLabels(container)).filter(([key]) => !key.startsWith(ENGINE_PREFIX)),
    ),
    status,
    pid: status === "no-task" ? 0 : task!.pid,
    ...(status === "stopped" && {
      exitCode: task!.exitStatus,
      exitedAtMs: task!.exitedAt ? timestampMs(task!.exitedAt) : 0,
    }),
    ...(record.address !== "" && { address: record.address }),
    ...(record.networkRules && { networkRules: record.networkRules }),
    ...(record.healthcheck && { healthcheck: record.healthcheck }),
    createdAtMs: container.createdAt ? timestampMs(container.createdAt) : 0,
    tty: record.tty,
    logPath,
    ...(record.logLimits && { logLimits: record.logLimits }),
  };
}

/** Decodes the JSON of an `Any` created by `anyJson`. */
export function decodeJson(any: Any): unknown {
  return JSON.parse(new TextDecoder().decode(any.value));
}

const SIGTERM = 15;

/**
 * Maps containerd's task status to the container status. containerd reports `UNKNOWN` if the shim does not respond. This is treated
 * like a missing task.
 */
const STATUS: Record<Status, ContainerStatus> = {
  [Status.UNKNOWN]: "no-task",
  [Status.CREATED]: "created",
  [Status.RUNNING]: "running",
  [Status.STOPPED]: "stopped",
  [Status.PAUSED]: "paused",
  [Status.PAUSING]: "paused",
};

function byteLength(text: string): number {
  return new TextEncoder().encode(text).length;
}
