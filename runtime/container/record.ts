import type { MessageInitShape } from "@bufbuild/protobuf";
import { type Any, timestampMs } from "@bufbuild/protobuf/wkt";
import type {
  Container,
  ContainerSchema,
} from "../../proto/gen/containerd/services/containers/v1/containers_pb.ts";
import { type Process, Status } from "../../proto/gen/containerd/v1/types/task_pb.ts";
import type { AllowedPath } from "../access/allowlist.ts";
import { DEFAULT_RUNTIME, type ResolvedRuntime } from "../catalog/mod.ts";
import { anyJson, RUNTIME_SPEC_TYPE_URL } from "../containerd/any.ts";
import type { NetworkRules } from "../contract/network_rules.ts";
import type { VmInfo } from "../contract/runtimes.ts";
import type { ContainerInfo, ContainerSpec, ContainerStatus } from "../engine.ts";
import type { ImageHealthcheck } from "../image/mod.ts";
import { cannot } from "../lib/errors.ts";
import type { SpecMount } from "../oci/spec.ts";
import { type EngineContext, findContainer } from "./context.ts";
import { DEFAULT_STOP_SIGNAL } from "./signals.ts";

/** Prefix of the engine's own labels. */
export const ENGINE_PREFIX = "hypercore.engine/";

/** Label that contains the id of the container to which a snapshot belongs. */
export const SNAPSHOT_OWNER_LABEL = `${ENGINE_PREFIX}container`;

/** Maximum size of a containerd label's key and value together, in bytes. */
export const MAX_LABEL_BYTES = 4096;

/** Maximum size of all labels of a container as JSON, in bytes. */
export const MAX_LABELS_BYTES = 1 << 20;

/** Key of the container extension that stores labels above containerd's size limit. */
const LONG_LABELS = `${ENGINE_PREFIX}long-labels`;

/**
 * State of a container's creation or removal. Containers that are not `ready` and have no operation in
 * progress are removed by garbage collection.
 */
export type Phase = "creating" | "ready" | "removing";

/** The engine's own data about a container, for which containerd's record has no fields. Each field is a label with JSON. */
export interface EngineRecord {
  phase: Phase;
  options: StoredOptions;
  imageDigest: string;
  /** Chain id of the image's layers. It is also the name of the writable layer's parent snapshot. */
  chainId: string;
  /** Number of the stop signal. */
  stopSignal: number;
  /** The container's virtual machine. Null unless the runtime is `vm`. */
  vm: VmInfo | null;
  /** IP address of the container; empty if it has no network of its own. */
  address: string;
  /** Restrictions of the container's connections, or null if they are unrestricted. */
  networkRules: NetworkRules | null;
  /** Health check of the image, or null if the image defines none. */
  healthcheck: ImageHealthcheck | null;
  /** Whether to run the container in a user namespace, on nodes that support it. */
  hasUserNamespace: boolean;
  /** Security option that requires a user namespace, such as `capability SYS_ADMIN`, for error messages. Null if there is none. */
  userNamespaceNeed: string | null;
  pendingTargets?: PendingTargets;
}

/** The mounts whose host sources were changed while the container was running. */
interface PendingTargets {
  /** The running process, which still has the old sources mounted. */
  pid: number;
  /** The container paths of these mounts. */
  targets: string[];
  /** All host paths that the process has mounted. Release 0.5.0 did not store them. */
  hostPaths?: AllowedPath[];
}

/** The options of a container that are stored for use at restarts. */
type StoredOptions =
  & Partial<ReturnType<typeof storedOptions>>
  & Pick<ContainerSpec, "runtime" | "tty" | "stdin">;

/**
 * Returns the container options to store in containerd's record of the container. Options that can be secret
 * or large are omitted, because the OCI spec already contains them. Options that can change later are omitted
 * too.
 */
export function storedOptions(spec: ContainerSpec) {
  const { env: _, args: _args, process: _process, security: _security, ulimits: _ulimits, ...plain } = spec;
  const { files: _files, signatures: _signatures, networkRules: _rules, labels: _labels, ...stored } = plain;
  return stored;
}

/**
 * Returns the virtual machine details to store in a container's record, or null if the runtime uses no
 * virtual machine.
 */
export function storedVm({ vm }: ResolvedRuntime): VmInfo | null {
  return vm ? { provider: vm.provider, accelerator: vm.accelerator, kernel: vm.boot.release } : null;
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
    const reason = `${total} bytes of labels exceed the limit of ${MAX_LABELS_BYTES}`;
    throw cannot(`label container "${id}"`, "invalid", reason);
  }
  const short: Record<string, string> = {};
  const long: Record<string, string> = {};
  for (const [key, value] of Object.entries(labels)) {
    (byteLength(key) + byteLength(value) > MAX_LABEL_BYTES ? long : short)[key] = value;
  }
  return { labels: short, extensions: { [LONG_LABELS]: anyJson("hypercore.engine/Labels", long) } };
}

/** Returns all labels of a containerd container, including those that the engine has added for itself. */
export function decodeLabels(container: Container): Record<string, string> {
  const long = container.extensions[LONG_LABELS];
  return { ...container.labels, ...(long === undefined ? {} : decodeJson(long)) as Record<string, string> };
}

/**
 * Encodes the data that the container engine keeps about a container as labels of that container, one JSON
 * value per field.
 */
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
      // The container's label is not valid JSON, which means that it was edited manually. Use the default
      // value.
      return otherwise;
    }
  };
  const phase = read<Phase | undefined>("phase", undefined);
  if (phase === undefined) return undefined;
  return {
    phase,
    options: read("options", { runtime: { name: DEFAULT_RUNTIME, options: {} }, tty: false, stdin: false }),
    imageDigest: read("imageDigest", ""),
    chainId: read("chainId", ""),
    stopSignal: read("stopSignal", DEFAULT_STOP_SIGNAL),
    vm: read("vm", null),
    address: read("address", ""),
    networkRules: read("networkRules", null),
    healthcheck: read("healthcheck", null),
    hasUserNamespace: read("hasUserNamespace", true),
    userNamespaceNeed: read("userNamespaceNeed", null),
    pendingTargets: read("pendingTargets", undefined),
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
  const pending = task?.pid === record.pendingTargets?.pid ? record.pendingTargets : undefined;
  const hostPaths = [...hostPathsOf(record.options), ...pending?.hostPaths ?? []];
  return {
    id: container.id,
    image: container.image,
    imageDigest: record.imageDigest,
    runtime: record.options.runtime.name,
    ...(record.vm && { vm: record.vm }),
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
    memoryLimitBytes: record.options.memoryBytes,
    tty: record.options.tty,
    logPath,
    ...(record.options.logLimits && { logLimits: record.options.logLimits }),
    ...(record.options.discardsOutput && { discardsOutput: true }),
    ...(hostPaths.length > 0 && { hostPaths }),
  };
}

/** Returns the sources of a container's bind mounts, with the access that they need. */
export function hostPathsOf({ mounts = [] }: Pick<ContainerSpec, "mounts">): AllowedPath[] {
  return mounts.filter((mount) => mount.type === "bind")
    .map(({ source, isReadOnly }) => ({ path: source, access: isReadOnly ? "ro" : "rw" }));
}

/** Returns the mounts in a container's OCI spec. */
export function storedMounts({ spec }: Container): SpecMount[] {
  return spec && (decodeJson(spec) as { mounts?: SpecMount[] }).mounts || [];
}

/** Decodes the JSON of an `Any` created by `anyJson`. */
export function decodeJson(any: Any): unknown {
  return JSON.parse(new TextDecoder().decode(any.value));
}

/**
 * Merges `labels` into a container's labels. With `spec`, also replaces the container's OCI spec. `container` is the container's
 * current record; if it is absent, the function reads it from containerd. The caller must prevent concurrent changes.
 */
export async function updateLabels(
  context: Pick<EngineContext, "client">,
  id: string,
  options: {
    labels: Readonly<Record<string, string>>;
    spec?: Record<string, unknown>;
    container?: Container;
    signal?: AbortSignal;
  },
): Promise<void> {
  const { labels, spec, signal } = options;
  const container = options.container ?? await findContainer(context, id, signal);
  if (container === undefined) throw cannot(`label container "${id}"`, "not-found", "not found");
  const encoded = encodeLabels(id, { ...decodeLabels(container), ...labels });
  await context.client.containers.update(
    {
      container: {
        id,
        labels: encoded.labels,
        extensions: { ...container.extensions, ...encoded.extensions },
        ...(spec && { spec: anyJson(RUNTIME_SPEC_TYPE_URL, spec) }),
      },
      updateMask: { paths: ["labels", "extensions", ...spec ? ["spec"] : []] },
    },
    { signal },
  );
}

/**
 * Stores the container's phase (`creating`, `ready` or `removing`) in containerd's record of the container,
 * and optionally replaces its OCI spec.
 */
export async function setPhase(
  context: Pick<EngineContext, "client">,
  id: string,
  options: { phase: Phase; spec?: Record<string, unknown>; signal?: AbortSignal },
): Promise<void> {
  const { phase, signal } = options;
  const spec = options.spec && anyJson(RUNTIME_SPEC_TYPE_URL, options.spec);
  const paths = [`labels.${ENGINE_PREFIX}phase`, ...spec ? ["spec"] : []];
  await context.client.containers.update(
    { container: { id, labels: recordLabels({ phase }), spec }, updateMask: { paths } },
    { signal },
  );
}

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
