/** The limits of one workload or service. */

import { MAX_BACKUP_SECONDS, MAX_BACKUP_STORES, MAX_KEPT_BACKUPS } from "../../agent/spec/backup_plan.ts";
import * as options from "../../agent/spec/container_options.ts";
import * as spec from "../../agent/spec/limits.ts";
import { MAX_COPIES, MAX_VOLUME_BYTES } from "../../agent/spec/mounts.ts";
import { MAX_PRIVATE_LABELS_LENGTH } from "../../agent/apps/core/limits.ts";
import { MAX_SECCOMP_BYTES } from "../../runtime/oci/seccomp_profile.ts";
import { MAX_MOUNTS } from "../../runtime/volumes/names.ts";
import { deployments, type Input, type Limit, service, times, workloads } from "./limit.ts";

const VOLUME = { type: "volume", source: "data", target: "/data" };

const text = (length: number): string => "x".repeat(length);
const backedUp = (backup: object): Input[] => workloads({ mounts: [VOLUME], backup });
const routed = (routes: object[]): Input[] =>
  deployments({ services: [service("web", { routing: { port: 80, routes } })] });

/** Returns a limit on the length of a list in a request. */
function list(what: string, value: number, items: Record<string, (at: number) => unknown>): Limit {
  const inputs = (size: number) =>
    Object.entries(items).flatMap(([field, item]) => workloads({ [field]: times(size, item) }));
  return { what, value, inputs };
}

function entries<T>(size: number, entry: (at: number) => [string | number, T]): Record<string, T> {
  return Object.fromEntries(times(size, entry));
}

export const WORKLOAD_LIMITS: Limit[] = [
  list("variables", options.MAX_ENV_ENTRIES, { env: (at) => `V${at}=1` }),
  {
    what: "one variable, with its name",
    value: options.MAX_ENV_ENTRY_BYTES,
    unit: "bytes",
    inputs: (size) => workloads({ env: [`V=${text(size)}`] }),
  },
  {
    what: "all variables",
    value: options.MAX_ENV_BYTES,
    unit: "bytes",
    inputs: (size) => workloads({ env: times(100, (at) => `V${at}=${text(size / 100)}`) }),
  },
  list("words of the command, and of the entrypoint", options.MAX_ARGS, {
    args: () => "x",
    entrypoint: () => "x",
  }),
  {
    what: "size of the command, and of the entrypoint",
    value: options.MAX_ARGS_BYTES,
    unit: "bytes",
    inputs: (size) => workloads({ args: [text(size)] }),
  },
  {
    what: "characters of the image's name",
    value: spec.MAX_IMAGE_REF_LENGTH,
    inputs: (size) => workloads({ imageRef: text(size) }),
  },
  {
    what: "labels that policies and `inspect` see",
    value: spec.MAX_LABELS,
    inputs: (size) => workloads({ labels: entries(size, (at) => [`l${at}`, ""]) }),
  },
  {
    what: "characters of such a label's name",
    value: spec.MAX_LABEL_KEY_LENGTH,
    inputs: (size) => workloads({ labels: { [text(size)]: "" } }),
  },
  {
    what: "characters of such a label's value",
    value: spec.MAX_LABEL_VALUE_LENGTH,
    inputs: (size) => workloads({ labels: { l: text(size) } }),
  },
  {
    what: "characters of a service's other labels",
    value: MAX_PRIVATE_LABELS_LENGTH,
    inputs: (size) => deployments({ services: [{ ...service("web"), privateLabels: { l: text(size) } }] }),
  },
  list("mounts", MAX_MOUNTS, { mounts: (at) => ({ ...VOLUME, target: `/m${at}` }) }),
  list("files from secrets, configs and the project", spec.MAX_FILES, {
    files: (at) => ({ record: "secret/key", target: `/f${at}` }),
  }),
  list("devices", options.MAX_DEVICES, { devices: (at) => `/dev/d${at}` }),
  {
    what: "HTTP ports, and published ports or ranges",
    value: spec.MAX_PORTS,
    inputs: (size) => [
      ...workloads({ ports: entries(size, (at) => [20_000 + at, 80]) }),
      ...workloads({ publish: times(size, (at) => ({ hostPort: 20_000 + at, port: 80, protocol: "tcp" })) }),
    ],
  },
  {
    what: "ports of a range that the proxy relays",
    value: spec.MAX_RELAYED_RANGE,
    inputs: (count) =>
      workloads({ publish: [{ hostPort: 20_000, port: 80, protocol: "tcp", count, proxyProtocol: true }] }),
  },
  list("domains", spec.MAX_DOMAINS, { domains: (at) => `d${at}.example.org` }),
  {
    what: "routes",
    value: spec.MAX_ROUTES,
    inputs: (size) => routed(times(size, (at) => ({ path: `/${at}` }))),
  },
  {
    what: "users, allowed networks, origins, excluded paths and stripped prefixes of a route, each",
    value: spec.MAX_ROUTE_ENTRIES,
    inputs: (size) => routed([{ allow: times(size, () => "192.0.2.0/24") }]),
  },
  {
    what: "headers that a route changes in requests, and in responses",
    value: spec.MAX_ROUTE_HEADERS,
    inputs: (size) => routed([{ responseHeaders: times(size, (at) => ({ name: `x-${at}` })) }]),
  },
  {
    what: "size of these headers",
    value: spec.MAX_ROUTE_HEADER_BYTES,
    unit: "bytes",
    inputs: (size) => routed([{ responseHeaders: [{ name: "x-a", value: text(size) }] }]),
  },
  {
    what: "redirects of a route",
    value: spec.MAX_ROUTE_REDIRECTS,
    inputs: (size) => routed([{ redirects: times(size, () => ({ location: "/" })) }]),
  },
  {
    what: "patterns of a route's origins",
    value: spec.MAX_ORIGIN_PATTERNS,
    inputs: (size) => routed([{ cors: { originPatterns: times(size, () => "a") } }]),
  },
  {
    what: "a route's path, and a redirect's pattern or location",
    value: spec.MAX_ROUTE_TEXT_LENGTH,
    unit: "bytes",
    inputs: (size) => routed([{ path: `/${text(size)}` }]),
  },
  list("networks", spec.MAX_NETWORKS, { networks: (at) => `n${at}` }),
  list("aliases", spec.MAX_ALIASES, { aliases: (at) => `a${at}` }),
  list("`extra_hosts`", options.MAX_EXTRA_HOSTS, { extraHosts: (at) => `h${at}:192.0.2.1` }),
  list("`dns` servers", options.MAX_DNS_SERVERS, { dns: () => "192.0.2.1" }),
  list("`dns_search` domains, and `group_add` groups", options.MAX_NAMES, {
    dnsSearch: (at) => `d${at}.example.org`,
    groupAdd: (at) => `${at}`,
  }),
  {
    what: "`sysctls`",
    value: options.MAX_SYSCTLS,
    inputs: (size) => workloads({ sysctls: entries(size, (at) => [`net.a${at}`, "1"]) }),
  },
  {
    what: "seccomp profile",
    value: MAX_SECCOMP_BYTES,
    unit: "bytes",
    inputs: (size) => workloads({ seccomp: JSON.stringify({ comment: text(size) }) }),
  },
  {
    what: "policy in a request",
    value: spec.MAX_SPAWN_POLICY_BYTES,
    unit: "bytes",
    inputs: (size) => workloads({ policyJson: text(size) }),
  },
  {
    what: "characters of the health check's command",
    value: spec.MAX_HEALTH_COMMAND_LENGTH,
    inputs: (size) => workloads({ health: { test: ["CMD", text(size)] } }),
  },
  { what: "vCPUs", value: spec.MAX_CORES, inputs: (cores) => workloads({ cores }) },
  {
    what: "memory",
    value: spec.MAX_MEMORY_MIB * 2 ** 20,
    unit: "bytes",
    inputs: (size) => workloads({ memory: size / 2 ** 20 }),
    error: /16777216/,
  },
  {
    what: "connections",
    value: options.MAX_CONNECTIONS,
    inputs: (connectionsLimit) => workloads({ connectionsLimit }),
  },
  {
    what: "open files",
    value: options.MAX_OPEN_FILES,
    inputs: (openFilesLimit) => workloads({ openFilesLimit }),
  },
  {
    what: "log, as `max-size` times `max-file`",
    value: options.MAX_LOG_LIMIT_BYTES,
    unit: "bytes",
    inputs: (size) => workloads({ logMaxBytes: size / 5, logMaxFiles: 4 }),
    error: /log_max_bytes/,
  },
  {
    what: "time to stop",
    value: spec.MAX_GRACE_MS,
    unit: "ms",
    inputs: (stopGraceMs) => workloads({ stopGraceMs }),
  },
  {
    what: "response timeout, and idle timeout",
    value: spec.MAX_PROXY_TIMEOUT_MS,
    unit: "ms",
    inputs: (ms) => [...workloads({ responseTimeoutMs: ms }), ...workloads({ idleTimeoutMs: ms })],
  },
  {
    what: "idle time before sleep",
    value: spec.MAX_SLEEP_AFTER_MS,
    unit: "ms",
    // The field has 32 bits.
    inputs: (ms) => workloads({ ports: { 80: 80 }, sleepAfterMs: Math.min(ms, 2 ** 32 - 1) }),
  },
  {
    what: "time to live",
    value: spec.MAX_TTL_SECONDS * 1_000,
    unit: "ms",
    inputs: (ms) => workloads({ ttlSeconds: ms / 1_000 }).slice(2),
    error: /31536000/,
  },
  {
    what: "copies of a volume",
    value: MAX_COPIES,
    inputs: (volumeCopies) => workloads({ mounts: [VOLUME], volumeCopies }),
  },
  {
    what: "size of a mirrored volume",
    value: MAX_VOLUME_BYTES,
    unit: "bytes",
    inputs: (size) => workloads({ mounts: [{ ...VOLUME, sizeBytes: `${size}` }], volumeCopies: 2 }),
    error: /8 ?T/,
  },
  {
    what: "interval of backups",
    value: MAX_BACKUP_SECONDS * 1_000,
    unit: "ms",
    inputs: (ms) => backedUp({ everySeconds: ms / 1_000 }),
    error: /2592000/,
  },
  {
    what: "nodes that store the backups",
    value: MAX_BACKUP_STORES,
    inputs: (stores) => backedUp({ stores }),
  },
  {
    what: "`keep`, and `keep-daily`",
    value: MAX_KEPT_BACKUPS,
    inputs: (size) => [...backedUp({ keep: size }), ...backedUp({ keepDaily: size })],
  },
];
