/**
 * Limits and defaults of workloads, except those in `container_options.ts`. Each limit has a test that reaches it. A request
 * with a field beyond its limit gets `invalid_argument`.
 */

/** Default number of vCPUs of a workload. */
export const DEFAULT_CORES = 1;
/** Maximum number of vCPUs of a workload. */
export const MAX_CORES = 4_096;
/** Default memory limit of a workload, in MiB. */
export const DEFAULT_MEMORY_MIB = 512;
/** Memory that must be free to start a service without a memory reservation, in MiB. */
export const DEFAULT_RESERVATION_MIB = 8;
/**
 * Memory assumed for a service without a limit or reservation when checking quotas and ranking nodes, in MiB.
 */
export const ASSUMED_MEMORY_MIB = 64;
/** Minimum memory limit of a workload, in MiB. Containers cannot start with less. */
export const MIN_MEMORY_MIB = 4;
/** Maximum memory limit of a workload, in MiB (16 TiB). */
export const MAX_MEMORY_MIB = 16_777_216;
/**
 * Maximum number of HTTP proxy ports of a workload. The same limit applies to its published ports, where a
 * range counts as one.
 */
export const MAX_PORTS = 64;
/**
 * Maximum length of a published port range on which the proxy also listens. Longer ranges are forwarded only
 * by the kernel, and are rejected if they need the proxy's relay.
 */
export const MAX_RELAYED_RANGE = 128;
/** Maximum length of an image reference. */
export const MAX_IMAGE_REF_LENGTH = 512;
/** Maximum number of labels of a workload. */
export const MAX_LABELS = 64;
/** Maximum length of a label's key. */
export const MAX_LABEL_KEY_LENGTH = 128;
/** Maximum length of a label's value. */
export const MAX_LABEL_VALUE_LENGTH = 256;
/** Maximum number of domains of a workload. Its node publishes all of them in its state. */
export const MAX_DOMAINS = 100;
/** Maximum number of routes of a service. */
export const MAX_ROUTES = 64;
/**
 * Maximum length of each of a route's lists: users, allowed networks, allowed origins, excluded paths, and
 * prefixes to strip.
 */
export const MAX_ROUTE_ENTRIES = 64;
/** Maximum number of header fields that a route changes in requests, and in responses. */
export const MAX_ROUTE_HEADERS = 32;
/**
 * Maximum total size of a route's header names and values, in bytes. The same limit applies to its CORS
 * settings and its cookie.
 */
export const MAX_ROUTE_HEADER_BYTES = 8_192;
/** Maximum number of patterns for the origins that a route allows. */
export const MAX_ORIGIN_PATTERNS = 8;
/** Maximum number of redirects of a route. */
export const MAX_ROUTE_REDIRECTS = 8;
/** Maximum length of a route's path, and of the pattern and the location of a redirect. */
export const MAX_ROUTE_TEXT_LENGTH = 256;
/** Minimum value of a workload's response and idle timeouts in the proxy, in milliseconds. */
export const MIN_PROXY_TIMEOUT_MS = 1_000;

/** Maximum value of a workload's response and idle timeouts in the proxy, in milliseconds. */
export const MAX_PROXY_TIMEOUT_MS = 86_400_000;
/** Minimum idle time before a workload sleeps, in milliseconds. */
export const MIN_SLEEP_AFTER_MS = 1_000;
/** Maximum idle time before a workload sleeps, in milliseconds (a week). */
export const MAX_SLEEP_AFTER_MS = 604_800_000;
/** Maximum time to live, and maximum extension, in seconds (a year). */
export const MAX_TTL_SECONDS = 365 * 86_400;
/** Maximum size of the policy in a spawn request, in bytes. */
export const MAX_SPAWN_POLICY_BYTES = 65_536;
/** Maximum number of replicas of a service. */
export const MAX_REPLICAS = 1_000;
/** Maximum number of aliases of a workload in its private networks. */
export const MAX_ALIASES = 32;
/** Maximum number of private networks of a workload. */
export const MAX_NETWORKS = 16;
/** Maximum number of files that a request can add to a workload from secrets and other records. */
export const MAX_FILES = 64;
/** Maximum of N in the restart policy `on-failure:N`. */
export const MAX_RESTART_LIMIT = 1_000_000;
/**
 * Maximum boot timeout of microVMs, in milliseconds. It is shorter than the timeout for rescheduling a
 * workload. The agent refuses to start with a longer boot timeout.
 */
export const MAX_BOOT_MS = 600_000;
/** Maximum grace period of a stop, in milliseconds. */
export const MAX_GRACE_MS = 600_000;
/**
 * Timeout for draining in-flight requests before a workload's process receives the stop signal, in
 * milliseconds. It is half of the time for which the proxy holds new requests during a restart. The other
 * half remains for stopping and starting the process.
 */
export const MAX_DRAIN_MS = 15_000;
/** Default grace period of a stop, in milliseconds. */
export const DEFAULT_GRACE_MS = 5_000;
/**
 * Maximum time for which a backup can pause a workload, in milliseconds. A backup that needs longer fails.
 */
export const MAX_PAUSE_MS = 30_000;
/** Maximum number of workloads per node. Beyond the limit, a spawn is refused. */
export const MAX_WORKLOADS = 4_096;
/** Maximum number of a pool's ready members on one node. */
export const MAX_POOL_SIZE = 1_000;
/** Maximum number of distinct host ports per node. Beyond the limit, a spawn is refused. */
export const MAX_HOST_PORTS = 1_024;
/** Maximum number of pending operations per workload, such as stops and restarts. Further ones get `resource_exhausted`. */
export const MAX_QUEUED_PER_WORKLOAD = 64;
/**
 * Maximum number of concurrent container spawns and restarts per node. MicroVMs have a separate limit of the
 * same size. Further starts wait.
 */
export const MAX_CONCURRENT_STARTS = 16;
/** Default interval and timeout of health checks, in milliseconds, as in Docker. */
export const DEFAULT_HEALTH_MS = 30_000;
/** Default interval of health checks until the first success, in milliseconds, as in Docker. */
export const DEFAULT_HEALTH_START_MS = 5_000;
/** Default number of consecutive failures after which a workload is unhealthy, as in Docker. */
export const DEFAULT_HEALTH_RETRIES = 3;
/** Minimum value of each duration of a health check, in milliseconds. */
export const MIN_HEALTH_MS = 1_000;
/** Maximum value of each duration of a health check, in milliseconds. */
export const MAX_HEALTH_MS = 86_400_000;
/** Maximum failure threshold of a health check. */
export const MAX_HEALTH_RETRIES = 1_000;
/** Maximum length of a health check's command. */
export const MAX_HEALTH_COMMAND_LENGTH = 16_384;
/** Maximum length of a health check's HTTP path. */
export const MAX_HEALTH_PATH_LENGTH = 1_024;
/** Maximum number of concurrent health checks per node. Further ones wait. */
export const MAX_CONCURRENT_CHECKS = 64;
/**
 * Maximum number of the long-lived shells that run health checks in containers which may be starting at once.
 * Further ones wait. Workloads that are still starting are exempt.
 */
export const MAX_CONCURRENT_SHELL_STARTS = 4;

/** Delay after which the agent removes a completed temporary job, in milliseconds. Usually the client removes the job earlier. */
export const TEMPORARY_MS = 60_000;
/** Uptime after which a new replica or a moved workload counts as ready if it has no health check, in milliseconds. */
export const MIN_UPTIME_MS = 10_000;

/** The usage of a limited resource. `hypercore check` warns once it reaches {@linkcode WARNING_SHARE}. */
export interface LimitUse {
  /** What is counted, such as `vCPUs` or `MiB of memory`. */
  name: string;
  used: number;
  max: number;
  /** How an operator can get more of the resource, including the flag if there is one. */
  remedy: string;
  /** Whether the limit applies to the whole cluster, rather than to the reporting node. */
  isOfCluster?: boolean;
}

/** Fraction of a limit at which `hypercore check` starts to warn. */
export const WARNING_SHARE = 0.8;

/** Reports whether at least {@linkcode WARNING_SHARE} of a limit is used. */
export function isNearlyUsedUp({ used, max }: LimitUse): boolean {
  return used > 0 && used / max >= WARNING_SHARE;
}

/** The remedy to suggest for each node resource that can run out. */
export const REMEDIES = {
  milliCpus: "lower --cpu or a microVM's cpus, or raise the agent's --vcpu-limit",
  memoryBytes:
    "stop something, lower mem_reservation, --mem or a microVM's mem_limit, or add memory or a node",
  workloads: "remove workloads that have exited, or add a node",
  hostPorts: "publish fewer ports, or reach services by domains on one port",
} as const;
