import type { SecurityOptions, Ulimit } from "../engine.ts";
import { RuntimeError } from "../lib/errors.ts";
import { mergeEnv } from "../io/process_spec.ts";
import { addedCapabilities, CONTAINER_CAPABILITIES } from "./capabilities.ts";
import type { BlockDevice } from "./block_device.ts";
import type { CgroupInfo } from "./cgroup.ts";
import type { ImageProcess } from "./image_config.ts";
import { INIT_PATH } from "./init_program.ts";
import { containerMounts, type HostFiles, MASKED_PATHS, READONLY_PATHS } from "./mounts.ts";
import { OPEN_FILES_SOFT } from "./open_files.ts";
import { type ResourceLimits, resources } from "./resources.ts";
import { type Architecture, defaultSeccomp } from "./seccomp.ts";
import { parseSeccompProfile, seccompFilter } from "./seccomp_profile.ts";
import { DEFAULT_SYSCTLS } from "./sysctls.ts";
import { rlimit } from "./ulimits.ts";
import type { RuntimeSpec, SpecProcess, SpecSeccomp, SpecUser } from "./spec_types.ts";

/** Minimum memory limit of a container, in bytes. runc's init process cannot start with less. */
export const MIN_MEMORY_BYTES = 6 << 20;

/**
 * Adjustment of the kernel's score for out-of-memory kills. Without it, containers would inherit that of containerd's shim, which
 * protects them almost completely, so that the kernel would kill the node's own services instead.
 */
const OOM_SCORE_ADJ = 100;

/** Maximum total size of a container's arguments and environment, in bytes. The kernel's own limit is 2 MiB. */
export const MAX_ARGUMENT_BYTES = 1 << 20;

/** PATH of a container whose image does not set it. */
export const DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/** Settings of a workload that affect its spec. */
export interface SpecRequest extends ResourceLimits {
  id: string;
  /**
   * Soft and hard limit of open files per process. By default, the soft limit is 1,024, and programs can raise it to
   * `SpecContext.maxOpenFiles`.
   */
  openFilesLimit?: number;
  /** `KEY=value` entries that override the image's. */
  env: readonly string[];
  /** Arguments that replace the image's `Cmd`; if empty, `Cmd` is used. */
  args: readonly string[];
  tty: boolean;
  hostname: string;
  /** Size of /dev/shm, bytes; 64 MiB by default. */
  shmBytes?: number;
  security?: SecurityOptions;
  /** Resource limits of each process. `nofile` overrides `openFilesLimit`. */
  ulimits?: readonly Ulimit[];
  /** Kernel parameters in addition to the default ones. */
  sysctls?: Readonly<Record<string, string>>;
}

/** Input of {@linkcode buildSpec} besides the image and the request: properties of the machine, and results of earlier steps. */
export interface SpecContext {
  architecture: Architecture;
  cgroup: CgroupInfo;
  containerdNamespace: string;
  /** Result of `resolveUser` for `ImageProcess.user`. */
  user: SpecUser;
  netnsPath: string;
  /** Hard limit of open files per process. */
  maxOpenFiles: number;
  hostFiles: HostFiles;
  /** Disks with the container's files; required for a throughput limit. */
  disks?: readonly BlockDevice[];
  /** Name of a loaded AppArmor profile, or `unconfined`; absent without AppArmor. */
  appArmorProfile?: string;
  /** Release of the kernel, as in `uname -r`. */
  kernel: string;
  /** Path of an init program to run as PID 1; by default, PID 1 is the container's command. */
  initProgram?: string;
}

/**
 * Builds the OCI runtime spec of a container from the image configuration, the workload's settings and the
 * machine's properties. Throws `invalid` if there is no command or a limit is invalid.
 */
export function buildSpec(image: ImageProcess, request: SpecRequest, context: SpecContext): RuntimeSpec {
  check(request, context);
  const args = [...image.entrypoint, ...request.args.length > 0 ? request.args : image.cmd];
  if (args.length === 0 || args[0] === "") {
    throw invalid(request.id, "the image names no command, and none is given");
  }
  // The runtime adds HOME for the user of each process.
  const env = mergeEnv(
    [
      `PATH=${DEFAULT_PATH}`,
      `HOSTNAME=${request.hostname}`,
      ...request.tty ? ["TERM=xterm"] : [],
    ],
    [...image.env.filter((entry) => entry.indexOf("=") > 0), ...request.env],
  );
  if (argumentBytes([...args, ...env]) > MAX_ARGUMENT_BYTES) {
    throw invalid(request.id, `arguments and environment are over ${MAX_ARGUMENT_BYTES} bytes`);
  }
  const seccomp = seccompOf(request.security, context);
  return {
    ociVersion: "1.0.2",
    process: {
      terminal: request.tty,
      user: context.user,
      args: context.initProgram === undefined ? args : [INIT_PATH, "--", ...args],
      env,
      cwd: image.workingDir.startsWith("/") ? image.workingDir : `/${image.workingDir}`,
      capabilities: capabilitySets(request.security?.capabilities, context.user),
      rlimits: ulimitsOf(request, context).map(rlimit),
      noNewPrivileges: !request.security?.hasNewPrivileges,
      oomScoreAdj: OOM_SCORE_ADJ,
      ...(context.appArmorProfile !== undefined && { apparmorProfile: context.appArmorProfile }),
    },
    root: { path: "rootfs", readonly: request.security?.isReadOnly ?? false },
    hostname: request.hostname,
    mounts: containerMounts(context, request.shmBytes),
    linux: {
      resources: resources(request, context),
      cgroupsPath: `/${context.containerdNamespace}/${request.id}`,
      namespaces: [
        { type: "pid" },
        { type: "ipc" },
        { type: "uts" },
        { type: "mount" },
        { type: "network", path: context.netnsPath },
        // With cgroup v1, a cgroup namespace would not hide the container's path, because the controllers'
        // mounts reveal it.
        ...context.cgroup.mode === "v2" ? [{ type: "cgroup" }] : [],
      ],
      ...(seccomp !== undefined && { seccomp }),
      sysctl: { ...DEFAULT_SYSCTLS, ...request.sysctls },
      maskedPaths: [...MASKED_PATHS],
      readonlyPaths: [...READONLY_PATHS],
    },
  };
}

/**
 * Returns the resource limits of each process. They always include a limit of open files. If the request does not set it, programs
 * can raise their soft limit to `maxOpenFiles`.
 */
function ulimitsOf(
  { openFilesLimit, ulimits = [] }: SpecRequest,
  { maxOpenFiles }: SpecContext,
): readonly Ulimit[] {
  if (ulimits.some(({ name }) => name === "nofile")) return ulimits;
  const soft = openFilesLimit ?? Math.min(OPEN_FILES_SOFT, maxOpenFiles);
  return [{ name: "nofile", soft, hard: openFilesLimit ?? maxOpenFiles }, ...ulimits];
}

/**
 * Returns the capability sets of the main process. For a user other than root, added capabilities are also inheritable
 * and ambient, because the process would lose them at exec otherwise.
 */
function capabilitySets(
  given: readonly string[] | undefined,
  { uid }: SpecUser,
): SpecProcess["capabilities"] {
  const all = () => [...given ?? CONTAINER_CAPABILITIES];
  const sets = { bounding: all(), effective: all(), permitted: all() };
  const added = addedCapabilities(given);
  return uid === 0 || added.length === 0 ? sets : { ...sets, inheritable: added, ambient: [...added] };
}

/** Returns the container's seccomp filter; undefined if the container is unconfined. */
function seccompOf(
  { capabilities = CONTAINER_CAPABILITIES, seccomp }: SecurityOptions = {},
  { architecture, appArmorProfile, kernel }: SpecContext,
): SpecSeccomp | undefined {
  if (seccomp === "unconfined") return undefined;
  if (seccomp !== undefined) {
    return seccompFilter(parseSeccompProfile(seccomp), { architecture, capabilities, kernel });
  }
  const hasAppArmor = appArmorProfile !== undefined && appArmorProfile !== "unconfined";
  return defaultSeccomp({ architecture, capabilities, hasAppArmor });
}

function check(request: SpecRequest, { maxOpenFiles }: SpecContext): void {
  const refuse = (reason: string) => {
    throw invalid(request.id, reason);
  };
  if (!/^[A-Za-z0-9][A-Za-z0-9_.-]{0,127}$/.test(request.id)) refuse("the id is not a plain name");
  const isCount = (value: number) => Number.isSafeInteger(value) && value > 0;
  if (!isCount(request.milliCpus)) refuse(`${request.milliCpus} is not a number of CPU thousandths`);
  if (!isCount(request.pidsLimit)) refuse(`${request.pidsLimit} is not a limit of processes`);
  const openFiles = request.ulimits?.find(({ name }) => name === "nofile")?.hard ?? request.openFilesLimit ??
    0;
  if (openFiles > maxOpenFiles) {
    refuse(`a limit of ${openFiles} open files is over the agent's own, ${maxOpenFiles}`);
  }
  if (!isCount(request.memoryBytes) || request.memoryBytes < MIN_MEMORY_BYTES) {
    refuse(`a memory limit of ${request.memoryBytes} bytes is below the least, ${MIN_MEMORY_BYTES}`);
  }
  if (!/^[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?$/.test(request.hostname)) {
    refuse(`"${request.hostname.slice(0, 64)}" is not a host name`);
  }
  for (const entry of request.env) {
    if (entry.indexOf("=") < 1) {
      refuse(`environment entry "${entry.split("=", 1)[0].slice(0, 64)}" is not KEY=value`);
    }
  }
  if ([...request.env, ...request.args].some((text) => text.includes("\0"))) {
    refuse("an argument or variable has a NUL character");
  }
}

function argumentBytes(texts: readonly string[]): number {
  const encoder = new TextEncoder();
  return texts.reduce((sum, text) => sum + encoder.encode(text).length + 1, 0);
}

function invalid(id: string, reason: string): RuntimeError {
  return new RuntimeError("invalid", `Cannot build the spec of "${id.slice(0, 64)}": ${reason}`);
}
