import type { SecurityOptions, Ulimit } from "../contract/container_options.ts";
import type { OciOptions } from "../contract/oci_options.ts";
import { cannot, type RuntimeError } from "../lib/errors.ts";
import type { BlockDevice, CgroupInfo } from "./cgroup.ts";
import { addedCapabilities, rootCapabilities } from "./capabilities.ts";
import type { ImageProcess } from "./image_config.ts";
import { type Architecture, defaultSeccomp, type SpecSeccomp } from "./seccomp.ts";
import { parseSeccompProfile, seccompFilter } from "./seccomp_profile.ts";
import type { SpecUser } from "./user.ts";

/** Minimum memory limit of a container, in bytes. runc's init process cannot start with less. */
export const MIN_MEMORY_BYTES = 6 << 20;

/**
 * A container's `oom_score_adj`, which adjusts the kernel's choice of a process to kill when memory runs out.
 * Without it, containers would inherit the value of containerd's shim, which protects them almost completely,
 * and the kernel would kill the node's own services instead.
 */
export const OOM_SCORE_ADJ = 100;

/** Maximum total size of a container's arguments and environment, in bytes. The kernel's own limit is 2 MiB. */
export const MAX_ARGUMENT_BYTES = 1 << 20;

/** PATH of a container whose image does not set it. */
const DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/** Default size of /dev/shm, in bytes, as in Docker. */
export const DEFAULT_SHM_BYTES = 67_108_864;

/** Period of the CPU quota, in microseconds. This is the kernel's default. */
const CPU_PERIOD_US = 100_000;

/** Minimum CPU quota that the kernel accepts, in microseconds. */
const MIN_CPU_QUOTA_US = 1_000;

/** CPU quota that means no limit. */
const UNLIMITED = -1;

/** Minimum CPU weight (`cpu.shares`) that the kernel accepts. */
const MIN_CPU_SHARES = 2;
/** Maximum CPU weight (`cpu.shares`) that the kernel accepts. */
const MAX_CPU_SHARES = 262_144;
/** Maximum CPU weight of cgroup v2 (`cpu.weight`) that the kernel accepts. */
const MAX_CPU_WEIGHT = 10_000;

/** Names of Linux's resource limits, in lower case without `RLIMIT_`. */
const ULIMIT_NAMES =
  "as core cpu data fsize locks memlock msgqueue nice nofile nproc rss rtprio rttime sigpending stack"
    .split(" ");

/**
 * Value for an unlimited resource (`RLIM_INFINITY`). The kernel's value is 2^64 - 1, which JavaScript rounds up to 2^64. Runtimes
 * reject the rounded value, so `anyJson` writes the exact one.
 */
const RLIM_INFINITY = 2 ** 64;

/** Soft limit of open files per process of a container. */
const OPEN_FILES_SOFT = 1024;
/** Maximum hard limit of open files per process of a container. */
const OPEN_FILES_HARD = 1_048_576;

/** Value of `net.ipv4.ping_group_range` that includes all groups. */
export const ALL_GROUPS = "0 2147483647";

/**
 * Default kernel parameters of a container's network namespace. They allow unprivileged users to bind ports below 1024
 * and to ping without CAP_NET_RAW.
 */
const DEFAULT_SYSCTLS: Readonly<Record<string, string>> = {
  "net.ipv4.ip_unprivileged_port_start": "0",
  "net.ipv4.ping_group_range": ALL_GROUPS,
};

/**
 * Path at which the init program is mounted in containers. /dev is a tmpfs, so the mount point adds no file to the container's
 * layer.
 */
const INIT_PATH = "/dev/init";

/** Input of {@linkcode buildSpec} besides the image and the request: properties of the machine, and results of earlier steps. */
export interface SpecContext {
  architecture: Architecture;
  cgroup: CgroupInfo;
  containerdNamespace: string;
  /**
   * User and group ids of the container's process, as `resolveUser` has resolved them from
   * `ImageProcess.user`.
   */
  user: SpecUser;
  netnsPath: string;
  /** Hard limit of open files per process. */
  maxOpenFiles: number;
  /** Limit of processes and threads for a container that sets none. */
  pidsShare: number;
  /** Lowest `oom_score_adj` that the runtime can set; by default 0, which needs no privilege. */
  minOomScoreAdj?: number;
  hostFiles: HostFiles;
  /** Disks that hold the container's files. Required for a disk throughput limit. */
  disks?: readonly BlockDevice[];
  /** Name of a loaded AppArmor profile, or `unconfined`; absent without AppArmor. */
  appArmorProfile?: string;
  /** Release of the kernel, as in `uname -r`. */
  kernel: string;
  /** Path of an init program to run as PID 1; by default, PID 1 is the container's command. */
  initProgram?: string;
}

/** Host paths of the files that are mounted over the image's /etc/resolv.conf, /etc/hosts and /etc/hostname. */
export interface HostFiles {
  resolvConf: string;
  hosts: string;
  hostname: string;
}

/**
 * Builds the OCI runtime spec of a container from the image configuration, the workload's settings and the
 * machine's properties. Throws `invalid` if there is no command or a limit is invalid.
 */
export function buildSpec(image: ImageProcess, request: OciOptions, context: SpecContext): RuntimeSpec {
  check(request, context);
  const args = [...image.entrypoint, ...request.args.length > 0 ? request.args : image.cmd];
  if (!request.isIdle && (args.length === 0 || args[0] === "")) {
    throw invalid(request.id, "the image names no command, and none is given");
  }
  // HOME is not set here, because the runtime adds it for the user of each process.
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
  const hasOwnNetwork = request.networkMode === undefined || request.networkMode.type === "none";
  return {
    ociVersion: "1.0.2",
    process: {
      terminal: request.tty,
      user: context.user,
      args: context.initProgram === undefined
        ? args
        : [INIT_PATH, ...request.isIdle ? ["-P"] : ["--", ...args]],
      env,
      cwd: image.workingDir.startsWith("/") ? image.workingDir : `/${image.workingDir}`,
      capabilities: capabilitySets(request.security, context.user),
      rlimits: ulimitsOf(request, context).map(rlimit),
      noNewPrivileges: !request.security?.hasNewPrivileges,
      oomScoreAdj: Math.max(
        context.minOomScoreAdj ?? 0,
        OOM_SCORE_ADJ - Math.round(1000 * (request.reservedMemoryShare ?? 0)),
      ),
      ...(context.appArmorProfile !== undefined && { apparmorProfile: context.appArmorProfile }),
    },
    root: { path: "rootfs", readonly: request.security?.isReadOnly ?? false },
    hostname: request.hostNamespaces?.includes("uts") ? "" : request.hostname,
    mounts: containerMounts(context, request),
    linux: {
      resources: resources(request, context),
      cgroupsPath: `/${context.containerdNamespace}/${request.id}`,
      namespaces: namespacesOf(request, context),
      ...(seccomp !== undefined && { seccomp }),
      // Let the host's mounts propagate into the container, so that a restarted agent can mount a new Docker
      // socket there. By default, crun makes all mounts private, which would prevent that.
      ...request.mounts?.some(({ type }) => type === "docker-socket") && { rootfsPropagation: "rslave" },
      sysctl: { ...(hasOwnNetwork && DEFAULT_SYSCTLS), ...request.sysctls },
      maskedPaths: request.security?.hasUnconfinedPaths ? [] : [...MASKED_PATHS],
      readonlyPaths: request.security?.hasUnconfinedPaths ? [] : [...READONLY_PATHS],
    },
  };
}

/** Returns the namespaces that a container does not share with the host. */
function namespacesOf(
  { networkMode, hostNamespaces = [] }: OciOptions,
  { netnsPath, cgroup }: SpecContext,
): SpecLinux["namespaces"] {
  return [
    { type: "pid" },
    { type: "ipc" },
    { type: "uts" },
    { type: "mount" },
    ...networkMode?.type === "host" ? [] : [{ type: "network", path: netnsPath }],
    // Use a cgroup namespace only with cgroup v2. With v1 it would be pointless, because the mounts of the
    // cgroup controllers still reveal the container's cgroup path.
    ...cgroup.mode === "v2" ? [{ type: "cgroup" }] : [],
  ].filter(({ type }) => !hostNamespaces.some((shared) => shared === type));
}

/** Returns the default mounts of a container. */
function containerMounts(
  { hostFiles, initProgram }: { hostFiles: HostFiles; initProgram?: string },
  { shmBytes = DEFAULT_SHM_BYTES, security, hostNamespaces, mounts }: OciOptions,
): SpecMount[] {
  const sysAccess = security?.isPrivileged ? "rw" : "ro";
  const noExec = ["nosuid", "noexec", "nodev"];
  const mount = (destination: string, type: string, options: string[], source = type): SpecMount => ({
    destination,
    type,
    source,
    options,
  });
  // Mount with all restrictive flags. The source can be on a file system such as /run, which has such flags.
  // In a user namespace they cannot be cleared, so a mount without them would fail.
  const bind = (destination: string, source: string) =>
    mount(destination, "bind", ["bind", "rprivate", ...noExec], source);
  // Clients of Docker's socket, such as nginx-proxy, find their own container by looking for `containers/ID` in
  // their mount table. The kernel shows any text as the source of a devpts.
  const dockerId = mounts?.find(({ type }) => type === "docker-socket")?.dockerId;
  const terminalOptions = ["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"];
  return [
    mount("/proc", "proc", noExec),
    mount("/dev", "tmpfs", ["nosuid", "strictatime", "mode=755", "size=65536k"]),
    mount("/dev/pts", "devpts", terminalOptions, dockerId && `containers/${dockerId}/pts`),
    hostNamespaces?.includes("ipc")
      ? bind("/dev/shm", "/dev/shm")
      : mount("/dev/shm", "tmpfs", [...noExec, "mode=1777", `size=${Math.ceil(shmBytes / 1024)}k`], "shm"),
    mount("/dev/mqueue", "mqueue", noExec),
    mount("/sys", "sysfs", [...noExec, sysAccess]),
    mount("/sys/fs/cgroup", "cgroup", [...noExec, "relatime", sysAccess]),
    bind("/etc/resolv.conf", hostFiles.resolvConf),
    bind("/etc/hosts", hostFiles.hosts),
    bind("/etc/hostname", hostFiles.hostname),
    ...initProgram === undefined
      ? []
      : [mount(INIT_PATH, "bind", ["bind", "rprivate", "ro", "nosuid", "nodev"], initProgram)],
  ];
}

/**
 * Returns the cgroup settings for a container's limits. The CPU quota limits the container's CPU time. The
 * CPU shares are the container's weight while containers compete for CPUs. `disks` hold the container's
 * files, and are required for a throughput limit.
 */
function resources(
  limits: OciOptions,
  { cgroup, disks, pidsShare }: SpecContext,
): SpecResources {
  const shares = Math.min(
    Math.max(Math.round(limits.milliCpus * 1024 / 1000), MIN_CPU_SHARES),
    MAX_CPU_SHARES,
  );
  const quota = Math.round(limits.milliCpus * CPU_PERIOD_US / 1000);
  const memory: SpecResources["memory"] = { limit: limits.memoryBytes };
  if (limits.memoryReservationBytes !== undefined) memory.reservation = limits.memoryReservationBytes;
  // `swap` limits memory and swap together. Setting it to the memory limit disables swap.
  if (cgroup.hasSwapAccounting) memory.swap = limits.memoryBytes;
  return {
    devices: (limits.security?.isPrivileged ? ALL_DEVICES : DEFAULT_DEVICES).map((device) => ({ ...device })),
    memory,
    cpu: {
      shares,
      quota: limits.usesIdleCpus ? UNLIMITED : Math.max(quota, MIN_CPU_QUOTA_US),
      period: CPU_PERIOD_US,
    },
    pids: { limit: limits.pidsLimit ?? pidsShare },
    ...(limits.diskBytesPerSecond !== undefined && disks &&
      { blockIO: throttle(disks, limits.diskBytesPerSecond) }),
    ...(cgroup.mode === "v2" && { unified: unifiedSettings(shares) }),
  };
}

/**
 * Returns a container's cgroup settings for its next start. After a reboot, the device number of the disk and the version of the
 * cgroups can differ.
 */
export function renewedResources(
  { unified: _, ...before }: SpecResources,
  { cgroup, disks }: { cgroup: CgroupInfo; disks?: readonly BlockDevice[] },
): SpecResources {
  const [limit] = before.blockIO?.throttleReadBpsDevice ?? [];
  return {
    ...before,
    ...(limit !== undefined && disks && { blockIO: throttle(disks, limit.rate) }),
    ...(cgroup.mode === "v2" && { unified: unifiedSettings(before.cpu.shares) }),
  };
}

/**
 * Returns the settings that only cgroup v2 has: a CPU weight that is proportional to the shares. runc 1.3.2
 * and later would derive a weight that is not proportional, so that a container with twice the CPUs of
 * another would get only 1.7 times the CPU time.
 */
function unifiedSettings(shares: number): SpecResources["unified"] {
  return { "cpu.weight": `${Math.max(1, Math.round(shares * MAX_CPU_WEIGHT / MAX_CPU_SHARES))}` };
}

function throttle(disks: readonly BlockDevice[], rate: number): SpecResources["blockIO"] {
  const limits = () => disks.map(({ major, minor }) => ({ major, minor, rate }));
  return { throttleReadBpsDevice: limits(), throttleWriteBpsDevice: limits() };
}

/**
 * Returns the resource limits of each process. They always include a limit of open files. If the request does not set it, programs
 * can raise their soft limit to `maxOpenFiles`.
 */
function ulimitsOf(
  { openFilesLimit, hasAllOpenFiles, ulimits = [] }: OciOptions,
  { maxOpenFiles }: SpecContext,
): readonly Ulimit[] {
  if (ulimits.some(({ name }) => name === "nofile")) return ulimits;
  const soft = openFilesLimit ?? (hasAllOpenFiles ? maxOpenFiles : Math.min(OPEN_FILES_SOFT, maxOpenFiles));
  return [{ name: "nofile", soft, hard: openFilesLimit ?? maxOpenFiles }, ...ulimits];
}

/** Converts a resource limit to an entry of `process.rlimits` in an OCI runtime spec. */
function rlimit({ name, soft, hard }: Ulimit): { type: string; soft: number; hard: number } {
  const value = (limit: number) => limit === Infinity ? RLIM_INFINITY : limit;
  return { type: `RLIMIT_${name.toUpperCase()}`, soft: value(soft), hard: value(hard) };
}

/** Reports whether Linux has a resource limit with this name. */
export function isUlimit(name: string): boolean {
  return ULIMIT_NAMES.includes(name);
}

/**
 * Returns the hard limit of open files for containers: the agent's own hard limit, but at most {@linkcode OPEN_FILES_HARD}. The
 * agent would need CAP_SYS_RESOURCE to exceed its own limit. `limits` is the content of `/proc/self/limits`.
 */
export function openFilesLimit(limits: string): number {
  const hard = /^Max open files\s+\S+\s+(\d+)/m.exec(limits)?.[1];
  return hard === undefined ? OPEN_FILES_HARD : Math.min(Number(hard), OPEN_FILES_HARD);
}

/**
 * Returns the capability sets of the main process. For a user other than root, added capabilities are also inheritable
 * and ambient, because the process would lose them at exec otherwise.
 */
function capabilitySets(
  security: SecurityOptions | undefined,
  { uid }: SpecUser,
): SpecProcess["capabilities"] {
  const all = () => rootCapabilities(security);
  const sets = { bounding: all(), effective: all(), permitted: all() };
  const added = security?.isPrivileged ? [] : addedCapabilities(security?.capabilities);
  return uid === 0 || added.length === 0 ? sets : { ...sets, inheritable: added, ambient: [...added] };
}

/** Returns the container's seccomp filter; undefined if the container is unconfined. */
function seccompOf(
  security: SecurityOptions = {},
  { architecture, appArmorProfile, kernel }: SpecContext,
): SpecSeccomp | undefined {
  const { seccomp } = security;
  const capabilities = rootCapabilities(security);
  if (seccomp === "unconfined") return undefined;
  if (seccomp !== undefined) {
    return seccompFilter(parseSeccompProfile(seccomp), { architecture, capabilities, kernel });
  }
  const hasAppArmor = appArmorProfile !== undefined && appArmorProfile !== "unconfined";
  return defaultSeccomp({ architecture, capabilities, hasAppArmor });
}

function check(request: OciOptions, { maxOpenFiles }: SpecContext): void {
  const refuse = (reason: string) => {
    throw invalid(request.id, reason);
  };
  if (!/^[A-Za-z0-9][A-Za-z0-9_.-]{0,127}$/.test(request.id)) refuse("the id is not a plain name");
  const isCount = (value: number) => Number.isSafeInteger(value) && value > 0;
  if (!isCount(request.milliCpus)) refuse(`${request.milliCpus} is not a valid CPU limit in millicores`);
  if (request.pidsLimit !== undefined && !isCount(request.pidsLimit)) {
    refuse(`${request.pidsLimit} is not a valid process limit`);
  }
  const openFiles = request.ulimits?.find(({ name }) => name === "nofile")?.hard ?? request.openFilesLimit ??
    0;
  if (openFiles > maxOpenFiles) {
    refuse(`a limit of ${openFiles} open files exceeds the agent's own limit of ${maxOpenFiles}`);
  }
  if (!isCount(request.memoryBytes) || request.memoryBytes < MIN_MEMORY_BYTES) {
    refuse(`a memory limit of ${request.memoryBytes} bytes is below the minimum of ${MIN_MEMORY_BYTES}`);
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
  return cannot(`build the spec of "${id.slice(0, 64)}"`, "invalid", reason);
}

/**
 * Merges two lists of environment variables, `KEY=value`. A variable in `over` replaces the one with the same key in `under`, at
 * the same position.
 */
export function mergeEnv(under: readonly string[], over: readonly string[]): string[] {
  const byKey = new Map<string, string>();
  for (const entry of [...under, ...over]) byKey.set(entry.split("=", 1)[0], entry);
  return [...byKey.values()];
}

/** Paths in /proc and /sys that are hidden from containers, because they expose or affect the machine. */
export const MASKED_PATHS: readonly string[] = [
  "/proc/acpi",
  "/proc/asound",
  "/proc/interrupts",
  "/proc/kcore",
  "/proc/keys",
  "/proc/latency_stats",
  "/proc/sched_debug",
  "/proc/scsi",
  "/proc/timer_list",
  "/proc/timer_stats",
  "/sys/devices/virtual/powercap",
  "/sys/firmware",
];

/** Paths in /proc that are read-only in containers. */
export const READONLY_PATHS: readonly string[] = [
  "/proc/bus",
  "/proc/fs",
  "/proc/irq",
  "/proc/sys",
  "/proc/sysrq-trigger",
];

/**
 * Permitted devices: null, zero, full, random, urandom, tty, ptmx, pts/*. These are the devices that the
 * runtime creates in /dev. The device 5:1 is left out because it is the host's console; a container's console
 * is one of pts/*.
 */
export const DEFAULT_DEVICES: SpecResources["devices"] = [
  { allow: false, access: "rwm" },
  ...[[1, 3], [1, 5], [1, 7], [1, 8], [1, 9], [5, 0], [5, 2]].map(([major, minor]) => ({
    allow: true,
    type: "c",
    major,
    minor,
    access: "rwm",
  })),
  { allow: true, type: "c", major: 136, access: "rwm" },
];

/** Permitted devices of a privileged container. */
export const ALL_DEVICES: SpecResources["devices"] = [{ allow: true, access: "rwm" }];

/** The fields of an OCI runtime spec (1.0.2) that containers use, with their JSON names. */
export interface RuntimeSpec {
  ociVersion: string;
  process: SpecProcess;
  root: { path: string; readonly: boolean };
  hostname: string;
  mounts: SpecMount[];
  linux: SpecLinux;
  /** Hooks by the stage of the container's lifecycle, such as `createContainer`. */
  hooks?: Record<string, SpecHook[]>;
}

/** A program that the runtime runs at a stage of the container's lifecycle. */
export interface SpecHook {
  path: string;
  args?: string[];
  env?: string[];
  timeout?: number;
}

/** The container's main process, which runs as PID 1. */
export interface SpecProcess {
  terminal: boolean;
  user: SpecUser;
  args: string[];
  env: string[];
  cwd: string;
  capabilities:
    & Record<"bounding" | "effective" | "permitted", string[]>
    & Partial<Record<"inheritable" | "ambient", string[]>>;
  rlimits: { type: string; hard: number; soft: number }[];
  noNewPrivileges: boolean;
  oomScoreAdj: number;
  apparmorProfile?: string;
}

export interface SpecMount {
  destination: string;
  type: string;
  source: string;
  options: string[];
  /**
   * Set if the mount's source is in the layer of an image. This field is removed before the spec is passed to
   * a runtime.
   */
  isOfImage?: true;
  /** Set if the source is the tmpfs of a volume. Runtimes ignore this field too. */
  isTmpfsVolume?: true;
}

export interface SpecLinux {
  resources: SpecResources;
  cgroupsPath: string;
  namespaces: { type: string; path?: string }[];
  seccomp?: SpecSeccomp;
  sysctl: Record<string, string>;
  maskedPaths: string[];
  readonlyPaths: string[];
  rootfsPropagation?: string;
  devices?: SpecDevice[];
}

/** A device file that the runtime creates in the container. */
export interface SpecDevice {
  path: string;
  type: string;
  major: number;
  minor: number;
  fileMode: number;
  uid: number;
  gid: number;
}

/** Cgroup limits. */
export interface SpecResources {
  devices: { allow: boolean; type?: string; major?: number; minor?: number; access: string }[];
  memory: { limit: number; swap?: number; reservation?: number };
  cpu: { shares: number; quota: number; period: number };
  pids: { limit: number };
  blockIO?: Record<
    "throttleReadBpsDevice" | "throttleWriteBpsDevice",
    { major: number; minor: number; rate: number }[]
  >;
  /** Files of cgroup v2 and their contents. They take precedence over the other limits. */
  unified?: Record<string, string>;
}
