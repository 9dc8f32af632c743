import type { Reclaim } from "../kernel/disk_level.ts";
import type { Container } from "../../proto/gen/containerd/services/containers/v1/containers_pb.ts";
import { type Process, Status } from "../../proto/gen/containerd/v1/types/task_pb.ts";
import type { RuntimeCatalog } from "../catalog/mod.ts";
import { type ContainerdClient, DEFAULT_CALL_TIMEOUT_MS } from "../containerd/client.ts";
import { ignoreNotFound } from "../containerd/errors.ts";
import type { TimeSlices } from "../deno/time_slices.ts";
import type { Network } from "../network/contract.ts";
import type { Shares } from "../volumes/shares.ts";
import type { TmpfsVolumes } from "../volumes/tmpfs_volumes.ts";
import type { DockerSockets } from "../volumes/docker_sockets.ts";
import type { RamFiles } from "../volumes/ram_files.ts";
import type { EnsureOptions, UnpackedImage } from "../image/mod.ts";
import type { ContainerIo } from "../io/mod.ts";
import { sleep } from "../lib/async.ts";
import type { Log } from "../lib/log.ts";
import type { HostSpecBuilder } from "../oci/mod.ts";
import type { HelperCopies } from "../sandbox/copies.ts";
import type { UserNamespaces } from "../userns/mod.ts";
import type { VirtualMachines } from "../vm/mod.ts";
import type { ContainerMounts } from "../volumes/container_mounts.ts";
import type { DirectoryMounts } from "../volumes/directory_mounts.ts";
import type { Footprints } from "./footprints.ts";
import type { OwnDisks } from "./own_disks.ts";
import { findInitProcess } from "../kernel/processes.ts";

/**
 * Time after which a shim that does not report the state of its task counts as hanging, in milliseconds. The shim of containerd 1.6 can
 * block for about 15 s.
 */
const HANG_MS = 20_000;
/**
 * Delay between two queries for the state of a task whose shim does not respond, in milliseconds. Depending
 * on the case, containerd waits up to two seconds for the shim, or not at all.
 */
const QUERY_MS = 100;

/** The dependencies of the engine's operations. `runtime/mod.ts` provides the implementations. */
export interface EngineContext {
  images: Images;
  network: Pick<
    Network,
    "attach" | "pause" | "get" | "setRules" | "detach" | "traffic" | "collectGarbage"
  >;
  specs: Pick<
    HostSpecBuilder,
    "build" | "renew" | "refresh" | "renewResolvConf" | "files" | "release" | "collectGarbage"
  >;
  runtimes: Pick<RuntimeCatalog, "resolve" | "check" | "working">;
  vms: VirtualMachines;
  io: Pick<
    ContainerIo,
    | "attached"
    | "betweenExecStarts"
    | "exitCodes"
    | "logPath"
    | "prepare"
    | "connect"
    | "logs"
    | "findLog"
    | "listLogs"
    | "nameLog"
    | "removeLogs"
    | "exec"
    | "attach"
    | "release"
    | "collectGarbage"
  >;
  mounts: Pick<ContainerMounts, "prepare" | "writableVolumes" | "requireMounted">;
  folders: Pick<DirectoryMounts, "of" | "split" | "isNeeded" | "needsFilter" | "check" | "mount">;
  ownDisks: OwnDisks;
  footprints: Footprints;
  helperCopies: HelperCopies;
  userNamespaces: Pick<
    UserNamespaces,
    "obstacle" | "mountDir" | "namespaceFile" | "mapIds" | "mount" | "release" | "owners"
  >;
  shares: Pick<Shares, "pathOf" | "mount" | "seed" | "release" | "owners">;
  tmpfsVolumes: Pick<TmpfsVolumes, "pathOf" | "mount" | "release" | "owners">;
  dockerSockets: Pick<DockerSockets, "serve" | "path" | "open" | "release" | "owners">;
  ramFiles: Pick<RamFiles, "mount" | "release" | "owners">;
  timeSlices: Pick<TimeSlices, "shorten">;
  client: ContainerdClient;
  snapshotter: string;
  /** State directory of the OCI runtimes, with a subdirectory per containerd namespace. */
  runtimeStateRoot: string;
  /** `keepLast` saves the final metrics of a task before its deletion. `expectStart` precedes the next task's start. */
  metrics: { keepLast(id: string, task: EndedTask): Promise<void>; expectStart(id: string): void };
  log: Log;
  /** Timeout for retrying clean-up while containerd is unreachable, in milliseconds; 30 s by default. For tests. */
  absenceMs?: number;
  /**
   * Called with the error if the rollback or clean-up of an operation on the container `id` could not be
   * completed.
   */
  onLeft?: (id: string, error: unknown) => void;
  /** Called and awaited if the OCI runtime fails to create a container. Must not reject. */
  onRuntimeFailure?: () => Promise<void>;
  /** Called before every step; an exception fails the step. For tests. */
  observe?: (operation: Operation, step: string, id: string) => void | Promise<void>;
}

/** A task whose process has exited. Its exit code and the name of its runtime are absent if they are unknown. */
export interface EndedTask {
  pid: number;
  exitCode?: number;
  runtime?: string;
}

/** A container operation that consists of several steps. */
export type Operation = "create" | "restart" | "remove";

/** An image store. */
export interface Images {
  readonly reclaim?: Reclaim;
  /** Returns an unpacked image, pulling it if necessary. */
  ensure(reference: string, options: EnsureOptions): Promise<UnpackedImage>;
}

/** Returns containerd's record of a container; undefined if there is none. */
export async function findContainer(
  context: Pick<EngineContext, "client">,
  id: string,
  signal?: AbortSignal,
): Promise<Container | undefined> {
  return (await ignoreNotFound(context.client.containers.get({ id }, { signal })))?.container;
}

/** Returns containerd's records of all containers in the client's namespace. */
export async function listContainers(
  context: Pick<EngineContext, "client">,
  signal?: AbortSignal,
): Promise<Container[]> {
  const containers: Container[] = [];
  const messages = context.client.containers.listStream({}, { signal, timeoutMs: DEFAULT_CALL_TIMEOUT_MS });
  for await (const { container } of messages) if (container !== undefined) containers.push(container);
  return containers;
}

/**
 * Returns the containerd task that runs a container; undefined if there is none. The task has the status `UNKNOWN` only if its shim
 * hangs.
 */
export async function findTask(
  context: Pick<EngineContext, "client">,
  id: string,
  signal?: AbortSignal,
): Promise<Process | undefined> {
  const endMs = performance.now() + HANG_MS;
  for (;;) {
    const { process } = await ignoreNotFound(context.client.tasks.get({ containerId: id }, { signal })) ?? {};
    if (process?.status !== Status.UNKNOWN || performance.now() >= endMs) return process;
    await sleep(QUERY_MS, signal);
  }
}

/**
 * Returns the tasks of all containers in the client's namespace. If a shim does not respond but the container's process exists, the task
 * is reported as running, so that one shim does not delay the others' tasks.
 */
export async function listTasks(context: Pick<EngineContext, "client">): Promise<Process[]> {
  const { client } = context;
  const { tasks } = await client.tasks.list({});
  const found = await Promise.all(tasks.map(async (task) => {
    if (task.status !== Status.UNKNOWN) return task;
    const pid = await findInitProcess(client.namespace, task.id);
    return pid === undefined ? await findTask(context, task.id) : { ...task, pid, status: Status.RUNNING };
  }));
  return found.filter((task) => task !== undefined);
}

/**
 * Returns whether a task's init process is running or may still start. A task whose shim hangs counts as
 * exited.
 */
export function isAlive(process: Process): boolean {
  return process.status !== Status.STOPPED && process.status !== Status.UNKNOWN;
}

/** Returns the key of the containerd snapshot with a container's writable layer. */
export function snapshotKey(id: string): string {
  return `hypercore-${id}`;
}
