/**
 * Limits and defaults of workloads, except those in `container_options.ts`. Each limit has a test that reaches it. A request
 * with a field beyond its limit gets `invalid_argument`.
 */

/** Default number of vCPUs of a workload. */
export const DEFAULT_CORES = 1;
/** Maximum number of vCPUs of a workload. */
export const MAX_CORES = 4_096;
/** Default memory limit of a workload, MiB. */
export const DEFAULT_MEMORY_MIB = 512;
/** Memory that must be free for the start of a service that states no reservation, MiB. */
export const DEFAULT_RESERVATION_MIB = 8;
/** Memory that a service without a limit or reservation counts for in quotas and in the ranking of nodes, MiB. */
export const ASSUMED_MEMORY_MIB = 64;
/** Minimum memory limit of a workload, MiB. Containers cannot start with less. */
export const MIN_MEMORY_MIB = 4;
/** Maximum memory limit of a workload, MiB (16 TiB). */
export const MAX_MEMORY_MIB = 16_777_216;
/** Maximum number of HTTP proxy ports of a workload. The same limit applies to its published ports, of which a range is one. */
export const MAX_PORTS = 64;
/**
 * Maximum length of a published range for which the proxy listens too. Longer ones are only forwarded by the kernel. They are
 * refused if they need the relay.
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
/** Maximum number of domains of a workload. It bounds the size of the state that a node publishes about the workload. */
export const MAX_DOMAINS = 10;
/** Maximum number of routes of a service. */
export const MAX_ROUTES = 64;
/** Maximum number of users of a route, of its allowed networks and origins, of its excluded paths, and of its prefixes to strip. */
export const MAX_ROUTE_ENTRIES = 64;
/** Maximum number of header fields that a route changes in requests, and in responses. */
export const MAX_ROUTE_HEADERS = 32;
/** Maximum size of their names and values together, of a route's settings of CORS, and of its cookie. */
export const MAX_ROUTE_HEADER_BYTES = 8_192;
/** Maximum number of patterns for the origins that a route allows. */
export const MAX_ORIGIN_PATTERNS = 8;
/** Maximum number of redirects of a route. */
export const MAX_ROUTE_REDIRECTS = 8;
/** Maximum length of a route's path, and of the pattern and the location of a redirect. */
export const MAX_ROUTE_TEXT_LENGTH = 256;
/** Minimum value of a workload's response and idle timeouts in the proxy, milliseconds. */
export const MIN_PROXY_TIMEOUT_MS = 1_000;

/** Maximum value of a workload's response and idle timeouts in the proxy, milliseconds. */
export const MAX_PROXY_TIMEOUT_MS = 86_400_000;
/** Minimum idle time before a workload sleeps, in milliseconds. */
export const MIN_SLEEP_AFTER_MS = 1_000;
/** Maximum idle time before a workload sleeps, in milliseconds (a week). */
export const MAX_SLEEP_AFTER_MS = 604_800_000;
/** Maximum time to live, and maximum extension, in seconds (a year). */
export const MAX_TTL_SECONDS = 365 * 86_400;
/** Maximum size of the policy in a spawn request, bytes. */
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
 * Maximum boot timeout of virtual machines, milliseconds. Shorter than the timeout of a rescheduling. With a longer one, the
 * agent does not start.
 */
export const MAX_BOOT_MS = 600_000;
/** Maximum grace period of a stop, milliseconds. */
export const MAX_GRACE_MS = 600_000;
/**
 * Timeout for draining in-flight requests before a workload's process receives the stop signal, in milliseconds. New requests may be
 * waiting meanwhile, and need the other half of their time for the stop and the next start.
 */
export const MAX_DRAIN_MS = 15_000;
/** Default grace period of a stop, milliseconds. */
export const DEFAULT_GRACE_MS = 5_000;
/** Maximum time for which a backup can pause a workload, milliseconds. A backup that needs longer fails. */
export const MAX_PAUSE_MS = 30_000;
/** Maximum number of workloads per node. Beyond the limit, a spawn is refused. */
export const MAX_WORKLOADS = 4_096;
/** Maximum number of distinct host ports per node. Beyond the limit, a spawn is refused. */
export const MAX_HOST_PORTS = 1_024;
/** Maximum number of pending operations per workload, such as stops and restarts. Further ones get `resource_exhausted`. */
export const MAX_QUEUED_PER_WORKLOAD = 64;
/** Maximum number of concurrent spawns and restarts per node. As many virtual machines may start besides. Further ones wait. */
export const MAX_CONCURRENT_STARTS = 16;
/** Default interval and timeout of health checks, milliseconds, as in Docker. */
export const DEFAULT_HEALTH_MS = 30_000;
/** Default interval of health checks until the first success, milliseconds, as in Docker. */
export const DEFAULT_HEALTH_START_MS = 5_000;
/** Default number of consecutive failures after which a workload is unhealthy, as in Docker. */
export const DEFAULT_HEALTH_RETRIES = 3;
/** Minimum value of each duration of a health check, milliseconds. */
export const MIN_HEALTH_MS = 1_000;
/** Maximum value of each duration of a health check, milliseconds. */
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
 * Maximum number of shells for health checks that start at the same time, apart from those of workloads that are starting.
 * Further ones wait.
 */
export const MAX_CONCURRENT_SHELL_STARTS = 4;

/** Delay after which the agent removes a completed temporary job, in milliseconds. Usually the client removes the job earlier. */
export const TEMPORARY_MS = 60_000;
/** Uptime after which a new replica or a moved workload counts as ready if it has no health check, in milliseconds. */
export const MIN_UPTIME_MS = 10_000;

/** How much is used of something that can run out. `hypercore check` warns from {@linkcode WARNING_SHARE} on. */
export interface LimitUse {
  /** What is counted, such as `vCPUs` or `MiB of memory`. */
  name: string;
  used: number;
  max: number;
  /** What an operator does to get more, with the flag if there is one. */
  remedy: string;
  /** Whether all nodes share the limit. Otherwise it is that of the node which reports it. */
  isOfCluster?: boolean;
}

/** Share of a limit from which its use is reported. */
export const WARNING_SHARE = 0.8;

/** Reports whether at least {@linkcode WARNING_SHARE} of a limit is used. */
export function isNearlyUsedUp({ used, max }: LimitUse): boolean {
  return used > 0 && used / max >= WARNING_SHARE;
}

/** What an operator does if a resource of a node runs out. */
export const REMEDIES = {
  milliCpus: "lower --cpu or a microVM's cpus, or raise the agent's --vcpu-limit",
  memoryBytes:
    "stop something, lower mem_reservation, --mem or a microVM's mem_limit, or add memory or a node",
  workloads: "remove workloads that have exited, or add a node",
  hostPorts: "publish fewer ports, or reach services by domains on one port",
} as const;
