/** A volume, path of the host or tmpfs that is mounted into a container at the path `target`. */
export type ContainerMount = VolumeMount | BindMount | TmpfsMount | ImageMount;

interface MountPoint {
  target: string;
  isReadOnly: boolean;
}

/** Mount of a volume, which must exist; see `VolumeStore`. */
export interface VolumeMount extends MountPoint {
  type: "volume";
  name: string;
  /**
   * Relative path of the part that is mounted; a missing one becomes a folder. If the container has a {@linkcode RamFile} with the
   * same target, the part is a file that begins with that content.
   */
  subpath?: string;
  /** Whether the container must not start while that part is missing. The caller checks that. */
  awaitsSubpath?: boolean;
  /** Whether it stays empty instead of being filled with the image's files. */
  isNoCopy?: boolean;
  /** Its least size, if it is a disk image. */
  sizeBytes?: number;
  /** Whether it should be a disk image even without mirrors. */
  hasSnapshots?: boolean;
}

/** Read-only mount of the `IMAGE_ENTRY` in the top layer of an image. */
export interface ImageMount extends MountPoint {
  type: "image";
  image: string;
  digest: string;
}

/** Mount of a directory, file or socket of the host. The path `source` must not contain symbolic links. */
export interface BindMount extends MountPoint {
  type: "bind";
  source: string;
  /** Whether a missing source is created as a folder. Never at a restart: its disk may just not be mounted yet. */
  createsSource?: boolean;
  /** See mount_namespaces(7); none by default. */
  propagation?: "rslave" | "rshared";
}

/** Mount of a tmpfs. Its files count as the container's memory. */
export interface TmpfsMount extends MountPoint {
  type: "tmpfs";
  sizeBytes?: number;
  /** Options as for mount(8). */
  options?: readonly string[];
}

/**
 * Read-only file for a container, held in memory and never written to a disk. If `isDirectory` is set, `data` is a tar archive with
 * the directory's content. The engine does not store `data`, so it must be passed again at each restart.
 */
export interface RamFile {
  /** Absolute path in the container. */
  target: string;
  data: Uint8Array<ArrayBuffer>;
  /** The owner's user id in the container. Applies to the content of a directory too. */
  uid: number;
  gid: number;
  mode: number;
  isDirectory: boolean;
}

/** Overrides of the image's settings for a container's main process. */
export interface ProcessOptions {
  /** Replaces the image's Entrypoint and Cmd; a single empty string removes both. */
  entrypoint?: readonly string[];
  /** User that runs the process, as `user[:group]` by name or number. */
  user?: string;
  /** Absolute path of the working directory in the container. */
  workingDir?: string;
  /** Whether an init program runs as PID 1. It starts the container's command, forwards signals to it and reaps zombies. */
  hasInit?: boolean;
  /** Name or number of the signal that asks the process to stop. If the process does not exit in time, SIGKILL follows. */
  stopSignal?: string;
}

/** Overrides of a container's default privileges. */
export interface SecurityOptions {
  /** Capabilities such as `CAP_CHOWN`. They replace the default set. */
  capabilities?: readonly string[];
  /** Whether root has NET_RAW besides, as by default in Docker. Unlike with `capabilities`, other users do not get it. */
  hasRawSockets?: boolean;
  /** Whether the root file system is read-only. */
  isReadOnly?: boolean;
  /** Whether processes can gain privileges through setuid programs. */
  hasNewPrivileges?: boolean;
  /** `unconfined`, or a seccomp profile in Docker's format. */
  seccomp?: string;
  /** `unconfined`, or the name of an AppArmor profile that is loaded. */
  appArmor?: string;
  /** Whether no paths in /proc and /sys are hidden, and none in /proc are read-only. */
  hasUnconfinedPaths?: boolean;
  /** Whether it has all devices of the host, and can write to /sys. Its capabilities are then for root only. */
  isPrivileged?: boolean;
}

/** Namespaces that a container can share with the host, besides those of the network and the users. */
export const HOST_NAMESPACES = ["pid", "ipc", "uts", "cgroup"] as const;
export type HostNamespace = typeof HOST_NAMESPACES[number];

/** What a container has instead of a network of its own: the host's, only a loopback interface, or that of the container `id`. */
export type NetworkMode = { type: "host" } | { type: "none" } | { type: "container"; id: string };

/** Resource limit of each process of a container, as in setrlimit(2); Infinity means unlimited. */
export interface Ulimit {
  /** Name in lower case without `RLIMIT_`, such as `nofile`. */
  name: string;
  soft: number;
  hard: number;
}

/** Placeholder for the host's address in the name servers and /etc/hosts entries of a container. */
export const HOST_GATEWAY = "host-gateway";

/** An entry of a container's /etc/hosts. The address can be {@linkcode HOST_GATEWAY}. */
export interface ExtraHost {
  name: string;
  address: string;
}

/** A device of the host that a container can use. */
export interface DeviceRequest {
  /** Path of a device or of a directory with devices, or a CDI name such as `nvidia.com/gpu=all`. */
  source: string;
  /** Path in the container; empty for a CDI name. */
  target: string;
  /** Permitted access: `r` (read), `w` (write) or both. */
  access: string;
}
