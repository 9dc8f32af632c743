import { isIPv4 } from "node:net";
import type { Job, VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { DEFAULT_CONNECTIONS } from "../../runtime/network/connection_limits.ts";
import { reasonOf, RuntimeError } from "../../runtime/lib/errors.ts";
import { BUILT_REGISTRY } from "../../runtime/image/reference.ts";
import { parseBackup } from "./backup_plan.ts";
import { parseDomain } from "./domain.ts";
import { parseDevices } from "./parse_devices.ts";
import { parseHealth } from "./parse_health.ts";
import { inRange, invalid } from "./invalid.ts";
import * as limits from "./limits.ts";
import { reservedMemoryMib } from "./memory_limit.ts";
import { writtenFolders } from "./folders.ts";
import { parseMounts } from "./mounts.ts";
import { parseArgs, parseEnv, parseProcess } from "./container_options.ts";
import { parseKernel } from "./parse_kernel.ts";
import { parseReplica } from "./parse_replica.ts";
import { parseRuntime } from "./parse_runtime.ts";
import { parseSecrets } from "./parse_secrets.ts";
import { parseSecurity } from "./parse_security.ts";
import { parseSleep } from "./parse_sleep.ts";
import type { JobSpec, PortMapping, PublishedMapping, RestartPolicy, WorkloadSpec } from "./spec.ts";

const MEBIBYTE = 1_048_576;
const ID = /^[0-9a-f]{12}$/;
const NAME = /^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$/;
/** Name of a private network. Underscores are allowed, because Docker Compose uses them in network names. */
const NETWORK_NAME = /^[a-z0-9]([a-z0-9_-]{0,61}[a-z0-9])?$/;
const LABEL_KEY = /^[A-Za-z0-9](?:[A-Za-z0-9._/-]*[A-Za-z0-9])?$/;
const POLICY_NAME = /^[A-Za-z0-9](?:[A-Za-z0-9_-]|\.(?!\.)){0,127}$/;
/** Image reference: `[host[:port]/]path[:tag][@algorithm:hex]`, according to the grammar of the distribution spec. */
const IMAGE_REF = new RegExp(
  "^(?:(?:[A-Za-z0-9](?:[A-Za-z0-9.-]*[A-Za-z0-9])?|\\[[0-9a-fA-F:]+\\])(?::[0-9]{1,5})?/)?" +
    "[a-z0-9]+(?:(?:\\.|_|__|-+)[a-z0-9]+)*(?:/[a-z0-9]+(?:(?:\\.|_|__|-+)[a-z0-9]+)*)*" +
    "(?::[A-Za-z0-9_][A-Za-z0-9._-]{0,127})?(?:@[a-z0-9]+(?:[.+_-][a-z0-9]+)*:[0-9a-fA-F]{32,128})?$",
);
const IMAGE_DIGEST = /^sha256:[0-9a-f]{64}$/;

/** Maximum length of an error's reason, which can quote names and paths of the request. */
const MAX_REASON_LENGTH = 400;

const utf8 = new TextEncoder();

/** Properties of the node that requests are validated against. */
export interface ParseContext {
  /** Ports of the agent itself, which workloads cannot use. */
  reservedPorts: ReadonlySet<number>;
  /** Name of this node; requests for other nodes are rejected. */
  nodeName: string;
  /** Whether the request can be that of a service, although it names no replica. */
  isService?: boolean;
}

/** Like {@linkcode parseSpawn}, for a workload that exists: it is accepted even if the node was renamed or now reserves its port. */
export function parseStored(request: VmSpawnRequest): WorkloadSpec {
  return parseSpawn(request, { reservedPorts: new Set(), nodeName: request.node, isService: true });
}

/**
 * Validates a spawn request and applies defaults. Throws `invalid` with the field, the value (except for
 * environment variables) and the reason.
 */
export function parseSpawn(request: VmSpawnRequest, context: ParseContext): WorkloadSpec {
  if (request.node !== "" && request.node !== context.nodeName) {
    throw invalid("node", request.node, `this node is "${context.nodeName}"`);
  }
  checkPolicy(request);
  const ports = parsePorts(request, context.reservedPorts);
  const mounts = mountsOf(request);
  const folders = writtenFolders(request);
  return {
    image: parseImage(request.imageRef),
    imageDigest: parseImageDigest(request),
    milliCpus: parseCpus(request.cores, request.milliCpus),
    memoryBytes: MEBIBYTE * inRange(reservedMemoryMib(request), {
      field: "memory",
      min: limits.MIN_MEMORY_MIB,
      max: limits.MAX_MEMORY_MIB,
      unit: "MiB",
    }),
    usesIdleCpus: request.exceedsDefaults && request.cores === 0 && request.milliCpus === 0,
    usesFreeMemory: request.exceedsDefaults && request.memory === 0,
    pidsLimit: inRange(request.pidsLimit || limits.DEFAULT_PIDS, {
      field: "pids_limit",
      min: 1,
      max: limits.MAX_PIDS,
    }),
    ...parseBounds(request),
    ports,
    published: parsePublished(request, context.reservedPorts),
    env: parseEnv(request.env),
    args: parseArgs(request.args),
    process: parseProcess(request),
    security: parseSecurity(request),
    ...parseKernel(request),
    devices: parseDevices(request),
    ...parseLogLimits(request),
    stopGraceMs: inRange(request.stopGraceMs ?? limits.DEFAULT_GRACE_MS, {
      field: "stop_grace_ms",
      min: 0,
      max: limits.MAX_GRACE_MS,
    }),
    tty: request.tty,
    stdin: request.stdin,
    name: parseName(request.name),
    runtime: parseRuntime(request.runtime),
    labels: parseLabels(request.labels),
    restart: parseRestart(request.restart),
    ...(request.job !== undefined && { job: parseJob(request.job, request.restart) }),
    health: parseHealth(request.health, ports[0]?.containerPort),
    shmBytes: parseShm(request.shmSizeBytes),
    hasHostUsers: parseUserns(request.userns),
    dns: parseDns(request.dns),
    networks: parseNetworks(request.networks),
    domains: parseDomains(request.domains),
    responseTimeoutMs: parseTimeout("response_timeout_ms", request.responseTimeoutMs),
    idleTimeoutMs: parseTimeout("idle_timeout_ms", request.idleTimeoutMs),
    ...parseSleep(request),
    mounts,
    ...(folders.length > 0 && { writtenFolders: folders }),
    secrets: parseSecrets(request),
    backup: parseBackup(request.backup, context.isService || request.replica ? undefined : mounts),
    ...parseReplica(request),
  };
}

/** Parses a restart policy in Docker's notation; empty means `on-failure`. Throws `invalid`. */
export function parseRestart(text: string): RestartPolicy {
  const [, mode, count] =
    /^(no|on-failure|always|unless-stopped)(?::([0-9]{1,7}))?$/.exec(text || "on-failure") ?? [];
  if (mode === undefined || (count !== undefined && mode !== "on-failure")) {
    throw invalid("restart", text, "it must be no, on-failure, on-failure:N, always or unless-stopped");
  }
  if (mode === "no") return { mode };
  if (mode !== "on-failure") return { mode: "always" };
  if (count === undefined) return { mode };
  const maxRestarts = inRange(Number(count), { field: "restart", min: 1, max: limits.MAX_RESTART_LIMIT });
  return { mode, maxRestarts };
}

function parseJob({ attached, temporary }: Job, restart: string): JobSpec {
  if (attached && restart !== "no") throw invalid("restart", restart, 'it must be "no" for an attached job');
  return { isAttached: attached, isTemporary: temporary };
}

/** Validates the labels of a workload. */
export function parseLabels(labels: Readonly<Record<string, string>>): Record<string, string> {
  const entries = Object.entries(labels);
  if (entries.length > limits.MAX_LABELS) {
    throw invalid("labels", String(entries.length), `at most ${limits.MAX_LABELS} labels`);
  }
  for (const [key, value] of entries) {
    if (key.length > limits.MAX_LABEL_KEY_LENGTH || !LABEL_KEY.test(key)) {
      throw invalid(
        "labels",
        key,
        `a key is 1 to ${limits.MAX_LABEL_KEY_LENGTH} of letters, digits, ., _, / and -, a letter or digit at each end`,
      );
    }
    if (value.length > limits.MAX_LABEL_VALUE_LENGTH || /\p{Cc}/u.test(value)) {
      throw invalid(
        "labels",
        key,
        `its value has more than ${limits.MAX_LABEL_VALUE_LENGTH} characters, or a control character`,
      );
    }
  }
  return { ...labels };
}

/** Reports whether a text is a workload's id rather than its name. */
export function isWorkloadId(text: string): boolean {
  return ID.test(text);
}

/** Reports whether a text can be the name of a workload. */
export function isWorkloadName(text: string): boolean {
  return NAME.test(text) && !ID.test(text) && !text.includes("--");
}

/** Validates the id or name of a workload. Throws `invalid`. */
export function parseIdOrName(text: string): string {
  if (ID.test(text) || NAME.test(text)) return text;
  throw invalid("id", text, "an id is 12 hex digits, a name 1 to 63 of a-z, 0-9 and -");
}

/** Validates the syntax of an image reference. The registry client parses it into its parts. */
export function parseImage(text: string): string {
  if (text === "") throw invalid("image_ref", text, "it is empty");
  if (text.length > limits.MAX_IMAGE_REF_LENGTH) {
    throw invalid("image_ref", text, `at most ${limits.MAX_IMAGE_REF_LENGTH} characters`);
  }
  if (!IMAGE_REF.test(text)) {
    throw invalid("image_ref", text, "an image reference is [registry/]repository[:tag][@digest]");
  }
  return text;
}

/**
 * Throws `invalid` if a client has chosen the version of an image by `image_digest` alone: policies judge `image_ref`, and would take it
 * for the version of its tag. Built images have no other versions than those that clients send.
 */
export function checkClientDigest({ imageRef, imageDigest }: VmSpawnRequest): void {
  if (imageDigest === "" || imageRef.includes("@") || imageRef.startsWith(`${BUILT_REGISTRY}/`)) return;
  throw invalid("image_digest", imageDigest, "give it in image_ref, as NAME@DIGEST");
}

function parseImageDigest({ imageRef, imageDigest }: VmSpawnRequest): string | undefined {
  if (imageDigest === "") return undefined;
  if (!IMAGE_DIGEST.test(imageDigest)) {
    throw invalid("image_digest", imageDigest, "a digest is sha256: and 64 lower-case hex digits");
  }
  const [, own = imageDigest] = imageRef.split("@");
  if (own !== imageDigest) throw invalid("image_digest", imageDigest, `image_ref has another, ${own}`);
  return imageDigest;
}

/** Validates the policy fields of a request. The policy's content is parsed only when the policy is applied. */
function checkPolicy({ policy, policyJson }: VmSpawnRequest): void {
  if (policy !== "" && !POLICY_NAME.test(policy)) {
    throw invalid("policy", policy, "a policy's name is 1 to 128 of letters, digits, ., _ and -");
  }
  if (policy !== "" && policyJson !== "") throw invalid("policy", policy, "there is a policy_json too");
  const bytes = utf8.encode(policyJson).length;
  if (bytes > limits.MAX_SPAWN_POLICY_BYTES) {
    throw invalid("policy_json", `${bytes} bytes`, `at most ${limits.MAX_SPAWN_POLICY_BYTES} bytes`);
  }
}

function parseCpus(cores: number, milliCpus: number): number {
  inRange(cores, { field: "cores", min: 0, max: limits.MAX_CORES });
  if (milliCpus === 0) return (cores || limits.DEFAULT_CORES) * 1000;
  const max = (cores || limits.MAX_CORES) * 1000;
  return inRange(milliCpus, { field: "milli_cpus", min: 1, max });
}

/** Validates a workload's limits for connections, open files and disk usage, and its memory reservation. */
function parseBounds(
  request: VmSpawnRequest,
): Pick<
  WorkloadSpec,
  "connectionsLimit" | "openFilesLimit" | "diskBytes" | "diskBytesPerSecond" | "memoryReservationBytes"
> {
  const { connectionsLimit, openFilesLimit, diskBytes, diskBytesPerSecond, memoryReservationBytes } = request;
  return {
    ...(memoryReservationBytes !== 0n && {
      memoryReservationBytes: inRange(Number(memoryReservationBytes), {
        field: "memory_reservation_bytes",
        min: 1,
        max: reservedMemoryMib(request) * MEBIBYTE,
      }),
    }),
    connectionsLimit: inRange(connectionsLimit || DEFAULT_CONNECTIONS, {
      field: "connections_limit",
      min: 1,
      max: limits.MAX_CONNECTIONS,
    }),
    ...(openFilesLimit !== 0 && {
      openFilesLimit: inRange(openFilesLimit, {
        field: "open_files_limit",
        min: 1,
        max: limits.MAX_OPEN_FILES,
      }),
    }),
    ...(diskBytes !== 0n && {
      diskBytes: inRange(Number(diskBytes), {
        field: "disk_bytes",
        min: limits.MIN_DISK_BYTES,
        max: limits.MAX_DISK_BYTES,
      }),
    }),
    ...(diskBytesPerSecond !== 0n && {
      diskBytesPerSecond: inRange(Number(diskBytesPerSecond), {
        field: "disk_bytes_per_second",
        min: limits.MIN_DISK_RATE,
        max: limits.MAX_DISK_RATE,
      }),
    }),
  };
}

function parsePorts(
  { ports, http2Ports }: Pick<VmSpawnRequest, "ports" | "http2Ports">,
  reserved: ReadonlySet<number>,
): PortMapping[] {
  const other = http2Ports.find((port) => !(port in ports));
  if (other !== undefined) throw invalid("http2_ports", String(other), "it is none of the host ports");
  const mappings = Object.entries(ports).map(([host, containerPort]): PortMapping => {
    const hostPort = Number(host);
    return { hostPort, containerPort, ...(http2Ports.includes(hostPort) && { isHttp2: true }) };
  });
  return checkPorts("ports", mappings, reserved).sort((a, b) => a.hostPort - b.hostPort);
}

function parsePublished(
  { publish, ports }: VmSpawnRequest,
  reserved: ReadonlySet<number>,
): PublishedMapping[] {
  const seen = new Set(Object.keys(ports).map((port) => `${port}/tcp`));
  const mappings = publish.map(({ hostPort, port, protocol: text }): PublishedMapping => {
    const protocol = text === "" ? "tcp" : text;
    if (protocol !== "tcp" && protocol !== "udp") {
      throw invalid("publish", protocol, "the protocol must be tcp or udp");
    }
    const key = `${hostPort}/${protocol}`;
    if (seen.has(key)) throw invalid("publish", key, "the host port is listed twice");
    seen.add(key);
    return { hostPort, containerPort: port, protocol };
  });
  return checkPorts("publish", mappings, reserved);
}

function checkPorts<T extends PortMapping>(field: string, mappings: T[], reserved: ReadonlySet<number>): T[] {
  if (mappings.length > limits.MAX_PORTS) {
    throw invalid(field, String(mappings.length), `at most ${limits.MAX_PORTS} ports`);
  }
  for (const { hostPort, containerPort } of mappings) {
    inRange(hostPort, { field, min: 1, max: 65_535, what: "host port" });
    inRange(containerPort, { field, min: 1, max: 65_535, what: "container port" });
    if (reserved.has(hostPort)) {
      throw invalid(field, String(hostPort), "the agent itself listens on this host port");
    }
  }
  return mappings;
}

/**
 * Validates the size limits of a workload's log. They correspond to conventional log rotation: `logMaxBytes` is the maximum size of
 * a file, and `logMaxFiles` is the number of rotated files.
 */
function parseLogLimits(
  { logMaxBytes: maxBytes, logMaxFiles: maxFiles }: VmSpawnRequest,
): Pick<WorkloadSpec, "logLimits"> {
  if (maxBytes === 0 && maxFiles === 0) return {};
  const max = Math.floor(limits.MAX_LOG_LIMIT_BYTES / (maxFiles + 1));
  inRange(maxBytes, { field: "log_max_bytes", min: limits.MIN_LOG_PART_BYTES, max });
  return { logLimits: { maxBytes, maxFiles } };
}

function parseShm(bytes: bigint): number {
  const size = Number(bytes) || limits.DEFAULT_SHM_BYTES;
  return inRange(size, {
    field: "shm_size_bytes",
    min: 1,
    max: limits.MAX_MEMORY_MIB * MEBIBYTE,
    unit: "bytes",
  });
}

function parseUserns(mode: string): boolean {
  if (mode !== "" && mode !== "host") throw invalid("userns", mode, "it must be host, or empty");
  return mode === "host";
}

function parseDns(servers: readonly string[]): string[] {
  if (servers.length > limits.MAX_DNS_SERVERS) {
    throw invalid("dns", String(servers.length), `at most ${limits.MAX_DNS_SERVERS} name servers`);
  }
  for (const server of servers) {
    if (!isIPv4(server)) throw invalid("dns", server, "a name server is given by its IPv4 address");
  }
  return [...servers];
}

function parseNetworks(names: readonly string[]): string[] {
  if (names.length > limits.MAX_NETWORKS) {
    throw invalid("networks", String(names.length), `at most ${limits.MAX_NETWORKS} networks`);
  }
  for (const name of names) {
    if (!NETWORK_NAME.test(name)) {
      throw invalid(
        "networks",
        name,
        "a name is 1 to 63 of a-z, 0-9, - and _, the last two not at either end",
      );
    }
  }
  return [...new Set(names)];
}

function parseDomains(texts: readonly string[]): string[] {
  if (texts.length > limits.MAX_DOMAINS) {
    throw invalid("domains", String(texts.length), `at most ${limits.MAX_DOMAINS} domains`);
  }
  const domains = texts.map((text) => {
    try {
      return parseDomain(text);
    } catch (error) {
      throw invalid("domains", text, reasonOf(error));
    }
  });
  return [...new Set(domains)];
}

function parseTimeout(field: string, ms: number): number | undefined {
  if (ms === 0) return undefined;
  return inRange(ms, {
    field,
    min: limits.MIN_PROXY_TIMEOUT_MS,
    max: limits.MAX_PROXY_TIMEOUT_MS,
    unit: "ms",
  });
}

function parseName(text: string): string | undefined {
  if (text === "") return undefined;
  if (!NAME.test(text)) {
    throw invalid("name", text, "a name is 1 to 63 of a-z, 0-9 and -, with no - at either end");
  }
  if (ID.test(text)) throw invalid("name", text, "12 hex digits would be taken for an id");
  if (text.includes("--")) throw invalid("name", text, "only host names of services contain --");
  return text;
}

function mountsOf({ mounts }: VmSpawnRequest): WorkloadSpec["mounts"] {
  try {
    return parseMounts(mounts);
  } catch (error) {
    const reason = reasonOf(error).slice(0, MAX_REASON_LENGTH).replace(/\p{Cc}/gu, "?");
    throw new RuntimeError("invalid", `Cannot accept mounts: ${reason}`);
  }
}
