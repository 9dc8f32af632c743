import { dirname } from "node:path";
import type { ProcessSpec } from "../io/process_spec.ts";
import { type Architecture, defaultSeccomp } from "../oci/seccomp.ts";
import {
  DEFAULT_DEVICES,
  MASKED_PATHS,
  OOM_SCORE_ADJ,
  READONLY_PATHS,
  type RuntimeSpec,
  type SpecMount,
  type SpecProcess,
} from "../oci/spec.ts";
import { VMM_PATHS } from "./drivers.ts";
import { withGuestPrivileges } from "./privileged.ts";
import { vmMemory } from "./selection.ts";

/** Path at which a container in a guest sees the guest's own programs, which are used to copy files. */
export const GUEST_TOOLS = "/dev/.hypercore";

/** Path of the container's root file system, both in the VMM's container and in the guest. */
export const SHARED_ROOT = "/share/rootfs";

/**
 * Capabilities of the supervisor script. virtiofsd needs them to act as any user of the guest. The VMM itself
 * gets none.
 */
const CAPABILITIES = "CHOWN DAC_OVERRIDE FOWNER FSETID KILL SETGID SETPCAP SETUID SYS_CHROOT".split(" ")
  .map((name) => `CAP_${name}`);

/** Maximum number of processes and threads in the VMM's container. */
const VMM_PIDS = 512;
/** Maximum number of virtual CPUs. This is Firecracker's limit. */
const MAX_CPUS = 32;
/** Minimum number of virtual CPUs of a container without a CPU limit. */
const UNLIMITED_CPUS = 2;
/** Flag of unshare(2) with which each thread of virtiofsd gets a working directory of its own. */
const CLONE_FS = 0x200;

/**
 * Returns the OCI spec with which crun runs a container in the guest. The guest limits memory and processes,
 * and the host enforces all other limits.
 */
export function guestSpec(spec: RuntimeSpec, { isPrivileged = false } = {}): Record<string, unknown> {
  const { resources: { memory, pids }, seccomp, sysctl, maskedPaths, readonlyPaths } = spec.linux;
  const mounts = spec.mounts.map((mount, index) =>
    mount.type === "bind" ? { ...mount, source: sharedPath(index) } : mount
  );
  const guest = {
    ociVersion: spec.ociVersion,
    hostname: spec.hostname,
    process: guestProcess({ ...spec.process, oomScoreAdj: OOM_SCORE_ADJ }),
    root: { ...spec.root, path: SHARED_ROOT },
    mounts: [...mounts, bindMount("/bin", GUEST_TOOLS, "ro")],
    linux: {
      // Run the container in a child cgroup. crun removes it when the container exits, but the parent cgroup
      // remains, so that its counters can still be read.
      cgroupsPath: "/workload/main",
      resources: { memory: { limit: memory.limit }, pids },
      namespaces: [
        ...["pid", "ipc", "uts", "mount", "cgroup"].map((type) => ({ type })),
        { type: "network", path: "/run/net" },
      ],
      seccomp,
      sysctl,
      maskedPaths,
      readonlyPaths,
    },
  };
  return isPrivileged ? withGuestPrivileges(guest) : guest;
}

/**
 * Returns the spec of a process for the guest. Removes the AppArmor profile, because the guest does not have
 * the host's profiles.
 */
export function guestProcess({ apparmorProfile: _, ...process }: ProcessSpec): ProcessSpec {
  return process;
}

export interface VmmOptions {
  architecture: Architecture;
  /**
   * Host directory that becomes the root of the VMM's container. It contains little more than mount points.
   */
  rootDir: string;
  devices: readonly { major: number; minor: number }[];
  /** Limit of open files. virtiofsd keeps each file open that the guest has in its cache. */
  maxOpenFiles: number;
  /** Whether to add the mounts and the capability that suspend.sh needs. */
  canSuspend?: boolean;
}

/**
 * Returns the OCI spec of the container in which the VMM runs. That container has the namespaces, cgroup and
 * bind mounts of `spec`, but a fixed set of privileges. The caller adds the mounts of programs, devices and
 * the root file system.
 */
export function vmmSpec(spec: RuntimeSpec, options: VmmOptions): RuntimeSpec {
  const { architecture, rootDir, devices, maxOpenFiles, canSuspend } = options;
  const { resources, cgroupsPath, namespaces } = spec.linux;
  const limit = vmMemory(resources.memory.limit).totalBytes;
  const seccomp = defaultSeccomp({ architecture, capabilities: CAPABILITIES, hasAppArmor: false });
  seccomp.syscalls.push({
    names: ["unshare"],
    action: "SCMP_ACT_ALLOW",
    args: [{ index: 0, op: "SCMP_CMP_EQ", value: CLONE_FS }],
  });
  const mount = (destination: string, type: string, flags: string): SpecMount => (
    { destination, type, source: type, options: ["nosuid", "noexec", ...flags.split(",")] }
  );
  // suspend.sh needs CAP_SYS_PTRACE to see which files virtiofsd has open. virtiofsd drops this capability
  // itself.
  const own = [...CAPABILITIES, ...canSuspend ? ["CAP_SYS_PTRACE"] : []];
  return {
    ociVersion: spec.ociVersion,
    hostname: spec.hostname,
    process: {
      ...supervisorProcess({ ...spec.process }, ["main"]),
      capabilities: { bounding: own, effective: own, permitted: own },
      rlimits: [{ type: "RLIMIT_NOFILE", soft: maxOpenFiles, hard: maxOpenFiles }],
    },
    root: { path: rootDir, readonly: true },
    mounts: [
      mount("/proc", "proc", "nodev"),
      mount("/sys", "sysfs", "nodev,ro"),
      mount("/dev", "tmpfs", "mode=755,size=64k"),
      mount("/dev/pts", "devpts", "newinstance,ptmxmode=0666,mode=0620"),
      mount("/run", "tmpfs", "nodev,mode=755,size=1m"),
      ...canSuspend
        ? [
          mount(dirname(VMM_PATHS.ram), "tmpfs", `nodev,mode=711,size=${limit}`),
          mount(dirname(VMM_PATHS.key), "ramfs", "nodev,mode=700"),
        ]
        : [],
      // Mount the bind mounts' sources at fixed paths in the VMM's container, and leave it to the guest to
      // mount them at their real targets. Otherwise a symbolic link in the image could redirect a mount over
      // the VMM's own files.
      ...spec.mounts.flatMap((each, index) =>
        each.type === "bind" ? [{ ...each, destination: sharedPath(index) }] : []
      ),
    ],
    linux: {
      cgroupsPath,
      namespaces,
      maskedPaths: [...MASKED_PATHS],
      readonlyPaths: [...READONLY_PATHS],
      seccomp,
      sysctl: { "net.ipv4.ip_forward": "0" },
      resources: {
        ...resources,
        devices: [
          ...DEFAULT_DEVICES,
          ...devices.map(({ major, minor }) => ({ allow: true, type: "c", major, minor, access: "rw" })),
        ],
        memory: { ...resources.memory, limit, ...resources.memory.swap !== undefined && { swap: limit } },
        pids: { limit: VMM_PIDS },
      },
    },
  };
}

/**
 * Returns the spec of a process that runs supervisor.sh in the VMM's container. That process stands in for a
 * process inside the guest, and forwards its streams, signals and exit code. `args` are the arguments of
 * supervisor.sh.
 */
export function supervisorProcess(process: ProcessSpec, args: readonly string[]): SpecProcess {
  const { terminal, consoleSize, oomScoreAdj, apparmorProfile } = process as ProcessSpec & SpecProcess;
  return {
    terminal,
    ...consoleSize && { consoleSize },
    oomScoreAdj,
    apparmorProfile,
    user: { uid: 0, gid: 0, additionalGids: [] },
    args: ["bash", "/supervisor.sh", ...args],
    env: ["PATH=/usr/bin:/usr/sbin", "LC_ALL=C"],
    cwd: "/",
    capabilities: { bounding: CAPABILITIES, effective: CAPABILITIES, permitted: CAPABILITIES },
    rlimits: [],
    noNewPrivileges: true,
  };
}

/**
 * Returns the number of virtual CPUs that a guest needs to use all of its container's CPU time, on a node
 * with `nodeCpus` CPUs.
 */
export function virtualCpus(spec: RuntimeSpec, nodeCpus: number): number {
  const { quota, period, shares } = spec.linux.resources.cpu;
  const wanted = quota > 0 ? quota / period : Math.max(shares / 1024, UNLIMITED_CPUS);
  return Math.min(Math.ceil(wanted), nodeCpus, MAX_CPUS);
}

/** Returns a bind mount, which includes the mounts below `source`. */
export function bindMount(source: string, destination: string, ...options: string[]): SpecMount {
  return { type: "bind", source, destination, options: ["rbind", ...options] };
}

/** Directory of the VMM's container that has the sources of a container's mounts. */
export const SHARED_MOUNTS = "/share/mounts";

/** Returns the path of the source of a container's mount, both in the VMM's container and in the guest. */
export function sharedPath(index: number): string {
  return `${SHARED_MOUNTS}/${index}`;
}
