import type {
  HostNamespace,
  NetworkMode,
  ProcessOptions,
  SecurityOptions,
  Ulimit,
} from "./container_options.ts";

/** The options of a container that take effect in its OCI runtime spec. `ContainerSpec` adds the others. */
export interface OciOptions {
  mounts?: readonly { type: string; dockerId?: string }[];
  id: string;
  hostname: string;
  /** Environment variables as `KEY=value`. They override variables of the image with the same name. */
  env: readonly string[];
  /** Arguments that replace the image's Cmd. If empty, the image's Cmd is used. */
  args: readonly string[];
  /** Whether the container runs no command. Its first process only reaps orphans, until it is stopped. */
  isIdle?: boolean;
  process?: ProcessOptions;
  security?: SecurityOptions;
  tty: boolean;
  /** CPU allocation, in thousandths of a CPU. */
  milliCpus: number;
  /** Whether the container may use more CPU time than `milliCpus` while CPUs are idle. */
  usesIdleCpus?: boolean;
  memoryBytes: number;
  /**
   * Memory usage in bytes below which the kernel reclaims the container's memory only as a last resort. By
   * default, no memory is protected.
   */
  memoryReservationBytes?: number;
  /**
   * The container's memory reservation, as a fraction of the memory of all containers. By default, it has
   * none. When memory runs out, the kernel kills the largest process. The reserved amount is subtracted from
   * the size of this container's processes for that choice.
   */
  reservedMemoryShare?: number;
  /** Size of /dev/shm, in bytes; `DEFAULT_SHM_BYTES` by default. */
  shmBytes?: number;
  /** Limit of processes and threads; `SpecContext.pidsShare` by default. */
  pidsLimit?: number;
  /** Whether the soft limit of open files defaults to the hard limit, as in Docker. */
  hasAllOpenFiles?: boolean;
  /**
   * Soft and hard limit of open files per process. By default, the soft limit is 1,024, and programs can raise it to
   * `SpecContext.maxOpenFiles`.
   */
  openFilesLimit?: number;
  /** Disk throughput limit for reads and for writes, bytes per second; unlimited by default. */
  diskBytesPerSecond?: number;
  /** Resource limits of each process. `nofile` overrides `openFilesLimit`. */
  ulimits?: readonly Ulimit[];
  /** Kernel parameters (sysctls) of the container's namespaces, in addition to the default ones. */
  sysctls?: Readonly<Record<string, string>>;
  /**
   * Set if the container does not get its own network. A container on the host's network must not have a user
   * namespace.
   */
  networkMode?: NetworkMode;
  /**
   * Namespaces that the container shares with the host. A container that shares any must not have a user
   * namespace.
   */
  hostNamespaces?: readonly HostNamespace[];
}
