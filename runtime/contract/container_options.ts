/** A volume, host path, tmpfs or image that is mounted into a container at the path `target`. */
export type ContainerMount =
  | VolumeMount
  | BindMount
  | TmpfsMount
  | ImageMount
  | ShareMount
  | DockerSocketMount;

interface MountPoint {
  target: string;
  isReadOnly: boolean;
}

/** Mount of the socket at which the agent serves Docker's API; see `DockerSockets`. */
export interface DockerSocketMount extends MountPoint {
  type: "docker-socket";
  /** The id with which the socket lists this container. Absent if the container is not a replica. */
  dockerId?: string;
}

/** Mount of a volume, which must exist; see `VolumeStore`. */
export interface VolumeMount extends MountPoint {
  type: "volume";
  name: string;
  /** If set, the volume's files are in a tmpfs with these options as for mount(8), and never on the disk. */
  tmpfsOptions?: readonly string[];
  /**
   * Relative path inside the volume to mount instead of the whole volume. If the path is missing, it is
   * created as a directory. If the container has a {@linkcode RamFile} with the same target, the path is
   * created as a file with that initial content.
   */
  subpath?: string;
  /**
   * Whether the container must not start while `subpath` does not exist in the volume. The code that starts
   * the container enforces this.
   */
  awaitsSubpath?: boolean;
  /**
   * Whether an empty volume stays empty, instead of being seeded with the image's files at the mount target.
   */
  isNoCopy?: boolean;
  /** Minimum size of the volume, in bytes. Applies only if the volume is a disk image. */
  sizeBytes?: number;
  /** Whether the volume should be a disk image, which supports snapshots, even if it has no mirrors. */
  hasSnapshots?: boolean;
}

/**
 * Read-only mount of a file or directory that is delivered in an OCI image. The content is at the path
 * `IMAGE_ENTRY` in the image's top layer.
 */
export interface ImageMount extends MountPoint {
  type: "image";
  image: string;
  digest: string;
}

/** Mount of a directory, file or socket of the host. The path `source` must not contain symbolic links. */
export interface BindMount extends MountPoint {
  type: "bind";
  source: string;
  /**
   * Whether a missing source is created as a directory. This never happens at a restart, because the source
   * may be on a disk that is not mounted yet.
   */
  createsSource?: boolean;
  /** Mount propagation; see mount_namespaces(7). By default, mounts do not propagate. */
  propagation?: "rslave" | "rshared";
}

/**
 * Mount of an NFS or CIFS share. The mount options are passed separately, as an in-memory file ({@linkcode
 * RamFile}) with the same target.
 */
export interface ShareMount extends MountPoint {
  type: "share";
  /** Address of the share, such as `nfs://10.0.0.5/export`. */
  source: string;
  /** Whether an empty share stays empty, instead of being seeded with the image's files at the mount target. */
  isNoCopy?: boolean;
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
  /** User id of the file's owner in the container. For a directory, it also applies to the content. */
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
  /**
   * Whether the container's root user has the capability NET_RAW, as by default in Docker. Other users in the
   * container do not get NET_RAW from this option, whereas they do get the capabilities in `capabilities`.
   */
  hasRawSockets?: boolean;
  /** Whether the root file system is read-only. */
  isReadOnly?: boolean;
  /** Whether processes can gain privileges through setuid programs. */
  hasNewPrivileges?: boolean;
  /** `unconfined`, or a seccomp profile in Docker's format. */
  seccomp?: string;
  /** `unconfined`, or the name of an AppArmor profile that is loaded. */
  appArmor?: string;
  /**
   * Whether to skip the default protections of /proc and /sys: hidden paths in both, and read-only paths in
   * /proc.
   */
  hasUnconfinedPaths?: boolean;
  /**
   * Whether the container has all devices of the host and can write to /sys. In a privileged container, only
   * root gets the capabilities.
   */
  isPrivileged?: boolean;
}

/**
 * Namespaces that a container can share with the host. The network and user namespaces have separate options.
 */
export const HOST_NAMESPACES = ["pid", "ipc", "uts", "cgroup"] as const;
export type HostNamespace = typeof HOST_NAMESPACES[number];

/**
 * Alternatives to a container's own network: the host's network, only a loopback interface, or the network of
 * the container `id`.
 */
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
  /** Path of the device in the container. Empty if `source` is a Container Device Interface (CDI) name. */
  target: string;
  /** Permitted access: `r` (read), `w` (write) or both. */
  access: string;
}
