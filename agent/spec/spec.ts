import type { RuntimeSelection } from "../../runtime/catalog/mod.ts";
import type { HealthSpec } from "./health_check.ts";
import type { SecretSources } from "../secrets/workload_secrets.ts";
import type { BackupPlan } from "./backup_plan.ts";
import type {
  ContainerMount,
  DeviceRequest,
  ExtraHost,
  ProcessOptions,
  SecurityOptions,
  Ulimit,
} from "../../runtime/engine.ts";

import type { LogLimits } from "../../runtime/io/mod.ts";

/** A validated spawn request. No field can be misused as a path, a command-line flag or shell code. */
export interface WorkloadSpec {
  image: string;
  /** Digest of the image at the time of the spawn; absent before the first run. */
  imageDigest?: string;
  /** CPU allocation, thousandths of a vCPU. */
  milliCpus: number;
  memoryBytes: number;
  /** Whether the workload may use more CPU time than `milliCpus` while CPUs are idle. */
  usesIdleCpus: boolean;
  /** Whether the workload may use more memory than `memoryBytes`: see {@linkcode memoryLimit}. */
  usesFreeMemory: boolean;
  /** Memory reservation, bytes: the kernel reclaims this part of the memory only as a last resort. Absent for none. */
  memoryReservationBytes?: number;
  pidsLimit: number;
  /** Maximum number of open outgoing connections. */
  connectionsLimit: number;
  /** Maximum number of open files per process; absent for the default of the runtime. */
  openFilesLimit?: number;
  /** Maximum size of the workload's files, bytes; absent for no limit. */
  diskBytes?: number;
  /** Maximum disk bandwidth, bytes per second, separately for reads and for writes; absent for no limit. */
  diskBytesPerSecond?: number;
  /** Ports that are exposed through the HTTP proxy, sorted by host port. */
  ports: readonly PortMapping[];
  /** TCP and UDP ports that are published on every node, for any application protocol. */
  published: readonly PublishedMapping[];
  /** Environment variables as `KEY=value`. */
  env: readonly string[];
  args: readonly string[];
  process: ProcessOptions;
  security: SecurityOptions;
  ulimits: readonly Ulimit[];
  /** Kernel parameters of the container's namespaces. */
  sysctls: Readonly<Record<string, string>>;
  /** Host name in the container; by default the workload's name, or else its id. */
  hostname?: string;
  extraHosts: readonly ExtraHost[];
  devices: readonly DeviceRequest[];
  /** Size limits of the workload's log; absent for the node's defaults. */
  logLimits?: LogLimits;
  /** Time between the stop signal and SIGKILL, milliseconds. */
  stopGraceMs: number;
  tty: boolean;
  stdin: boolean;
  /** Name of the workload, a DNS label; absent for none. */
  name?: string;
  runtime: RuntimeSelection;
  /** Labels that the selectors and quotas of policies refer to. */
  labels: Readonly<Record<string, string>>;
  restart: RestartPolicy;
  /** Set for a job, a workload whose command runs once. */
  job?: JobSpec;
  health: HealthSpec;
  /** Size of /dev/shm, bytes. */
  shmBytes: number;
  /** Whether the container shares the host's user namespace. Otherwise it gets its own, on nodes that support user namespaces. */
  hasHostUsers: boolean;
  /** Addresses of the workload's name servers; empty to use the node's name servers. */
  dns: readonly string[];
  /** Names of the private networks that the workload belongs to. */
  networks: readonly string[];
  /** Custom domains in lower case, in addition to the host name below the cluster's base URL. */
  domains: readonly string[];
  /** Timeout for the workload's response headers, in milliseconds; absent for the proxy's default. */
  responseTimeoutMs?: number;
  /** Idle timeout of a request or response, milliseconds; absent for the proxy's default. */
  idleTimeoutMs?: number;
  /** Idle time after which the workload sleeps, milliseconds; absent if it never sleeps. */
  sleepAfterMs?: number;
  /** Mounts besides the volumes that the image declares. */
  mounts: readonly ContainerMount[];
  /** Paths of the pinned folders to which it can write; absent if there are none. */
  writtenFolders?: readonly string[];
  /** Secrets and file contents that are read at each start. */
  secrets: SecretSources;
  /** Periodic backups of the workload's volumes; absent for none. */
  backup?: BackupPlan;
  /** Set if the workload belongs to a service of an application. */
  replica?: ReplicaSpec;
  /**
   * Host ports in `ports` that are exclusive to this workload or its service. Connections to these ports are forwarded regardless
   * of host name and protocol.
   */
  ownPorts: readonly number[];
  /** Additional names of the workload in its private networks. */
  aliases: readonly string[];
}

/** Position of a workload in its application: the service and the slot. */
export interface ReplicaSpec {
  application: string;
  service: string;
  /** Index of the replica within its service, starting at 1. */
  slot: number;
  /** Id of the slot, in hexadecimal digits. A replica's successors keep this id. */
  slotId: string;
  /** Whether all requests of a client go to the same replica (sticky sessions). */
  isSticky: boolean;
  /** Other services that may use its volumes and folders at the same time. */
  sharers: readonly string[];
}

/** Properties of a job, a workload whose command runs once. */
export interface JobSpec {
  /** Whether the first client that attaches receives the output directly instead of through the log. */
  isAttached: boolean;
  /** Whether the agent removes the job automatically a minute after its end. */
  isTemporary: boolean;
}

/** Restart policy of a workload. After exit code 0, the workload restarts only in the mode `always`. */
export interface RestartPolicy {
  mode: "no" | "on-failure" | "always";
  /** Maximum number of consecutive restarts with `on-failure`; absent for no limit. */
  maxRestarts?: number;
}

/** Maps a TCP or UDP port of every node to a port of the container. */
export interface PublishedMapping extends PortMapping {
  protocol: "tcp" | "udp";
}

/** Maps a port of the HTTP proxy to a port of the container. */
export interface PortMapping {
  hostPort: number;
  containerPort: number;
  /** Whether the workload expects HTTP/2 without TLS (h2c) on this port. */
  isHttp2?: boolean;
}
