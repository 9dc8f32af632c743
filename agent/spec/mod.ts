/**
 * The workload spec: what a spawn request may ask for, with its limits and defaults. `parseSpawn` validates a
 * request; the CLI uses it too. Options that the container engine implements are in `container_options.ts`.
 * Options for the agent are here, or in the file for their subject. Nothing in this directory performs I/O or
 * knows the state of a node.
 */

import type { Job, VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { HELPER_MEMORY_BYTES } from "../../runtime/contract/helper.ts";
import type { ContainerMount } from "../../runtime/engine.ts";
import { BUILT_REGISTRY } from "../../runtime/image/reference.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import { excerpt } from "../../runtime/lib/text.ts";
import type { PathRule } from "../proxy/rules/path_rule.ts";
import { type BackupPlan, parseBackup } from "./backup_plan.ts";
import { type ContainerOptions, parseContainerOptions, parseEnv } from "./container_options.ts";
import { parseDomain } from "./domain.ts";
import { writtenDirectories } from "./directories.ts";
import { type HealthSpec, parseHealth } from "./health_check.ts";
import { asRunOn } from "./home/home_paths.ts";
import { ifSet, inRange, invalid } from "./invalid.ts";
import { requestedMemoryMib, reservedBytes, reservedMilliCpus, usesFreeMemory } from "./resources.ts";
import * as limits from "./limits.ts";
import { replicaDockerId } from "./docker/docker_id.ts";
import { checkCopies, checkDockerSocket, checkFileTarget, parseMounts } from "./mounts.ts";
import { INTERNET_ONLY, joinedService } from "./namespaces.ts";
import {
  checkPublicPorts,
  parsePorts,
  parsePublished,
  type PortMapping,
  type PublishedMapping,
} from "./ports.ts";
import { isPoolMember, poolOfMember } from "./pool_members.ts";
import { parseRestart, type RestartPolicy } from "./restart_policy.ts";
import { httpPortsOf, parseRouting } from "./routing.ts";
import {
  type FileSource,
  isSecretName,
  SECRET_NAME_RULE,
  secretNameOf,
  type SecretSources,
} from "./secrets.ts";
import { checkTtl } from "./ttl.ts";
import { checkVm, isVm } from "./vm.ts";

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

/**
 * Maximum length of the reason in an error about an invalid spawn request. The reason can quote names and
 * paths from the request.
 */
const MAX_REASON_LENGTH = 400;

const utf8 = new TextEncoder();

const SERVICE = /^[a-zA-Z0-9][a-zA-Z0-9._-]{0,62}$/;
const SLOT_ID = /^[a-z0-9-]{1,63}\.[\w-]{1,76}\/[\w-]{1,8}$/;
const ALIAS = /^[a-z0-9_]([a-z0-9_.-]{0,251}[a-z0-9_-])?$/;

/** Key of a record with the content of an application's file. */
const CONTENT = /^content\/[a-z0-9][a-z0-9-]{0,62}\/[0-9a-f]{32}$/;
/** Maximum user or group id. The next value is reserved, because chown(2) interprets it as -1 ("no change"). */
const MAX_ID = 0xfffffffe;
const [FILE_MODE, DIRECTORY_MODE] = [0o444, 0o555];

/** A validated spawn request. No field can be misused as a path, a command-line flag or shell code. */
export interface WorkloadSpec extends ContainerOptions {
  image: string;
  /** Digest of the image at the time of the spawn; absent before the first run. */
  imageDigest?: string;
  /** CPU limit, in thousandths of a vCPU. */
  milliCpus: number;
  /**
   * CPU that the node reserves for the workload, in thousandths of a vCPU. Equals `milliCpus` if the user has
   * asked for that much CPU. Zero if `milliCpus` is only the default, or only an upper limit as in Compose.
   */
  reservedMilliCpus: number;
  memoryBytes: number;
  /**
   * Memory that the node reserves for the workload, in bytes. Set only if `memoryBytes` is a ceiling rather
   * than a reservation.
   */
  reservedBytes?: number;
  /** Whether the workload may use more memory than `memoryBytes`: see `memoryLimit`. */
  usesFreeMemory: boolean;
  /** Ports that are exposed through the HTTP proxy, sorted by host port. */
  ports: readonly PortMapping[];
  /** TCP and UDP ports that are published on every node, for any application protocol. */
  published: readonly PublishedMapping[];
  /** Time between the stop signal and SIGKILL, in milliseconds. */
  stopGraceMs: number;
  /** Name of the workload, a DNS label. Absent if the workload has no name. */
  name?: string;
  /** Labels that the selectors and quotas of policies refer to. */
  labels: Readonly<Record<string, string>>;
  restart: RestartPolicy;
  /** Set for a job, a workload whose command runs once. */
  job?: JobSpec;
  health: HealthSpec;
  /** Names of the private networks that the workload belongs to. */
  networks: readonly string[];
  /** Whether the workload can connect only to the members of its networks. */
  isInternal?: boolean;
  /** Whether the workload can connect only to public addresses outside the cluster. */
  isInternetOnly?: boolean;
  /** Custom domains in lower case, in addition to the host name below the cluster's base URL. */
  domains: readonly string[];
  /** The HTTP routes of a service, which then has no other host names. Absent if it has no routes. */
  rules?: readonly PathRule[];
  /** Timeout for the workload's response headers, in milliseconds; absent for the proxy's default. */
  responseTimeoutMs?: number;
  /** Idle timeout of a request or response, in milliseconds; absent for the proxy's default. */
  idleTimeoutMs?: number;
  /** Idle time after which the workload sleeps, in milliseconds; absent if it never sleeps. */
  sleepAfterMs?: number;
  /** Mounts besides the volumes that the image declares. */
  mounts: readonly ContainerMount[];
  /**
   * Paths of the host directories that pin the workload to its node and that it can write to. Absent if there
   * are none.
   */
  writtenDirectories?: readonly string[];
  /** Secrets and file contents that are read at each start. */
  secrets: SecretSources;
  /** Periodic backups of the workload's volumes. Absent if the workload has no periodic backups. */
  backup?: BackupPlan;
  /** Number of copies requested for the workload's volumes. Absent if none is requested. */
  volumeCopies?: number;
  /**
   * Minimum number of in-sync copies for the workload's volumes to confirm a write. Absent if none is
   * requested.
   */
  volumeMinCopies?: number;
  /** Set if the workload belongs to a service of an application. */
  replica?: ReplicaSpec;
  /**
   * Host ports in `ports` that are exclusive to this workload or its service. Requests to these ports are forwarded regardless
   * of their host name.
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
  /**
   * Stable id of the replica's position in its service, in hexadecimal digits. Any replica that replaces this
   * one gets the same id.
   */
  slotId: string;
  /** Whether all requests of a client go to the same replica (sticky sessions). */
  isSticky: boolean;
  /** Other services that may use the replica's volumes and host directories at the same time. */
  sharers: readonly string[];
}

/** Properties of a job, a workload whose command runs once. */
export interface JobSpec {
  /** Whether the first client that attaches receives the output directly instead of through the log. */
  isAttached: boolean;
  /** Whether the agent removes the job automatically a minute after it exits. */
  isTemporary: boolean;
  /**
   * Name of the application that the job belongs to. The job may use the same volumes as that application's
   * replicas.
   */
  application?: string;
  /** Id of the schedule that has started the job. */
  scheduleId?: string;
  /** The volumes that a scheduled job mounts while they may belong to others. */
  borrowedVolumes?: readonly string[];
  /** Name of the pool of which the job is a member. */
  pool?: string;
}

/** Properties of the node that requests are validated against. */
export interface ParseContext {
  /** TCP ports of the agent itself, which the HTTP proxy cannot use. */
  reservedPorts: ReadonlySet<number>;
  /** Name of this node; requests for other nodes are rejected. */
  nodeName: string;
  /** Whether to validate the request as a service's template, even though it has no `replica` field. */
  isService?: boolean;
}

/**
 * Validates a spawn request and applies defaults. Throws `invalid` with the field, the value (except for
 * environment variables) and the reason.
 */
export function parseSpawn(given: VmSpawnRequest, context: ParseContext): WorkloadSpec {
  const request = asRunOn(given, context.nodeName);
  if (request.node !== "" && request.node !== context.nodeName) {
    throw invalid("node", request.node, `this node is "${context.nodeName}"`);
  }
  checkPolicy(request);
  if (joinedService(request) !== undefined && !context.isService && request.replica === undefined) {
    throw invalid(
      "network_mode",
      request.networkMode,
      "only a Compose service can use service:NAME; use container:NAME",
    );
  }
  const rules = parseRouting(request, { isService: context.isService || request.replica !== undefined });
  const ports = parsePorts(
    { ports: httpPortsOf(request), http2Ports: request.http2Ports },
    context.reservedPorts,
  );
  const published = parsePublished({ ports: httpPortsOf(request), publish: request.publish });
  checkPublicPorts(request);
  const mounts = mountsOf(request);
  const directories = writtenDirectories(request);
  checkCopies(request.volumeCopies, request.volumeMinCopies);
  checkTtl(request);
  const spec: WorkloadSpec = {
    image: parseImage(request.imageRef),
    imageDigest: parseImageDigest(request),
    milliCpus: parseCpus(request.cores, request.milliCpus),
    reservedMilliCpus: reservedMilliCpus(request),
    memoryBytes: MEBIBYTE * inRange(requestedMemoryMib(request), {
      field: "memory",
      min: limits.MIN_MEMORY_MIB,
      max: limits.MAX_MEMORY_MIB,
      unit: "MiB",
    }) + (isPoolMember(request) ? HELPER_MEMORY_BYTES : 0),
    reservedBytes: reservedBytes(request),
    usesFreeMemory: usesFreeMemory(request),
    ...parseContainerOptions(request),
    ports,
    published,
    stopGraceMs: inRange(request.stopGraceMs ?? limits.DEFAULT_GRACE_MS, {
      field: "stop_grace_ms",
      min: 0,
      max: limits.MAX_GRACE_MS,
    }),
    name: isPoolMember(request) ? parseMemberName(request) : parseName(request.name),
    labels: parseLabels(request.labels),
    restart: parseRestart(request.restart),
    ...(request.job !== undefined && { job: parseJob(request.job, request.restart) }),
    health: parseHealth(
      request.health,
      (ports[0] ?? published.find(({ protocol }) => protocol === "tcp"))?.containerPort,
    ),
    networks: parseNetworks(request.networks),
    ...(request.internal && { isInternal: true }),
    ...(request.networkMode === INTERNET_ONLY && { isInternetOnly: true }),
    domains: parseDomains(request.domains),
    ...(rules !== undefined && { rules }),
    responseTimeoutMs: parseTimeout("response_timeout_ms", request.responseTimeoutMs),
    idleTimeoutMs: parseTimeout("idle_timeout_ms", request.idleTimeoutMs),
    sleepAfterMs: parseSleep(request),
    mounts,
    ...(directories.length > 0 && { writtenDirectories: directories }),
    secrets: parseSecrets(request),
    backup: parseBackup(request.backup, context.isService || request.replica ? undefined : mounts),
    ...(request.volumeCopies > 0 && { volumeCopies: request.volumeCopies }),
    ...(request.volumeMinCopies > 0 && { volumeMinCopies: request.volumeMinCopies }),
    ...parseReplica(request),
  };
  checkDockerSocket(spec);
  if (isVm(spec)) checkVm(spec);
  return spec;
}

/**
 * Parses the stored spawn request of an existing workload. Unlike {@linkcode parseSpawn}, accepts the request
 * even if the node has since been renamed, or now reserves one of the workload's ports.
 */
export function parseStored(request: VmSpawnRequest): WorkloadSpec {
  return parseSpawn(request, { reservedPorts: new Set(), nodeName: request.node, isService: true });
}

function parseJob(
  { attached, temporary, application, scheduleId, borrowedVolumes, pool }: Job,
  restart: string,
): JobSpec {
  if (attached && restart !== "no") throw invalid("restart", restart, 'it must be "no" for an attached job');
  if (application !== "" && !NAME.test(application)) {
    throw invalid("job", application, "it is not a valid application name");
  }
  return {
    isAttached: attached,
    isTemporary: temporary,
    ...(application !== "" && { application }),
    ...(scheduleId !== "" && { scheduleId }),
    ...(borrowedVolumes.length > 0 && { borrowedVolumes }),
    ...(pool !== "" && { pool }),
  };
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
 * Throws `invalid` if a client selects an image version with `image_digest` but does not name that digest in
 * `image_ref`. Policies check only `image_ref`, so they would approve the tag while a different version runs.
 * Images that were built for the cluster are exempt, because all their versions come from clients anyway.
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
  if (own !== imageDigest) {
    throw invalid("image_digest", imageDigest, `image_ref has a different digest, ${own}`);
  }
  return imageDigest;
}

/** Validates the policy fields of a request. The policy's content is parsed only when the policy is applied. */
function checkPolicy({ policy, policyJson }: VmSpawnRequest): void {
  if (policy !== "" && !POLICY_NAME.test(policy)) {
    throw invalid("policy", policy, "a policy's name is 1 to 128 of letters, digits, ., _ and -");
  }
  if (policy !== "" && policyJson !== "") {
    throw invalid("policy", policy, "it cannot be combined with policy_json");
  }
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
  return ifSet(ms, { field, min: limits.MIN_PROXY_TIMEOUT_MS, max: limits.MAX_PROXY_TIMEOUT_MS, unit: "ms" });
}

function parseName(text: string): string | undefined {
  if (text === "") return undefined;
  if (!NAME.test(text)) {
    throw invalid("name", text, "a name is 1 to 63 of a-z, 0-9 and -, with no - at either end");
  }
  if (ID.test(text)) throw invalid("name", text, "12 hex digits would be mistaken for an id");
  if (text.includes("--")) throw invalid("name", text, "-- is reserved for the host names of services");
  return text;
}

function parseMemberName({ name, job }: VmSpawnRequest): string {
  if (NAME.test(name) && poolOfMember(name) === job?.pool) return name;
  throw invalid("job", job?.pool, "only a pool starts its members");
}

function mountsOf({ mounts, replica }: VmSpawnRequest): WorkloadSpec["mounts"] {
  try {
    return parseMounts(mounts).map((mount) =>
      mount.type === "docker-socket" && replica ? { ...mount, dockerId: replicaDockerId(replica) } : mount
    );
  } catch (error) {
    throw invalid("mounts", undefined, excerpt(reasonOf(error), MAX_REASON_LENGTH));
  }
}

/** Validates the fields of a spawn request that describe a replica of an application. Throws `invalid`. */
function parseReplica(
  { replica, ownPorts, ports, aliases }: VmSpawnRequest,
): Pick<WorkloadSpec, "replica" | "ownPorts" | "aliases"> {
  const other = ownPorts.find((port) => !(port in ports));
  if (other !== undefined) {
    throw invalid("own_ports", String(other), "it is not one of the workload's host ports");
  }
  if (aliases.length > limits.MAX_ALIASES) {
    throw invalid("aliases", String(aliases.length), `at most ${limits.MAX_ALIASES} names`);
  }
  for (const alias of aliases) {
    if (!ALIAS.test(alias)) throw invalid("aliases", alias, "it must be a host name in lower case");
  }
  return { ...(replica !== undefined && { replica: parseSlot(replica) }), ownPorts, aliases };
}

function parseSlot(
  { application, service, slot, slotId, sticky: isSticky, sharers }: NonNullable<VmSpawnRequest["replica"]>,
): ReplicaSpec {
  if (!NAME.test(application)) {
    throw invalid("replica", application, "the name of an application is 1 to 63 of a-z, 0-9 and -");
  }
  if (!SERVICE.test(service)) {
    throw invalid("replica", service, "the name of a service is 1 to 63 of letters, digits, ., _ and -");
  }
  if (!SLOT_ID.test(slotId)) throw invalid("replica", slotId, "a slot id has the form APP.SERVICE/SLOT");
  inRange(slot, { field: "replica", min: 1, max: limits.MAX_REPLICAS, what: "slot" });
  return { application, service, slot, slotId, isSticky, sharers };
}

/**
 * Validates the idle time after which a workload sleeps. Throws `invalid` for jobs, and for workloads that no request could wake.
 * Also rejects published UDP ports, because the datagram that wakes the workload would be lost.
 */
function parseSleep(request: VmSpawnRequest): number | undefined {
  const { sleepAfterMs, publish, networks, job } = request;
  if (sleepAfterMs === 0) return undefined;
  const refuse = (reason: string) => invalid("sleep_after_ms", String(sleepAfterMs), reason);
  if (job !== undefined) throw refuse("a job cannot sleep, because it exits by itself");
  if (publish.some(({ protocol }) => protocol === "udp")) throw refuse("a published UDP port cannot wake it");
  if (Object.keys(httpPortsOf(request)).length + publish.length + networks.length === 0) {
    throw refuse("nothing could wake it, because it has no ports and no private network");
  }
  const bounds = { min: limits.MIN_SLEEP_AFTER_MS, max: limits.MAX_SLEEP_AFTER_MS, unit: "ms" };
  return inRange(sleepAfterMs, { field: "sleep_after_ms", ...bounds });
}

/** Validates the secrets and file contents that a request uses. Throws `invalid`. */
function parseSecrets({ files, secretEnv, env, mounts }: VmSpawnRequest): SecretSources {
  if (files.length > limits.MAX_FILES) {
    throw invalid("files", String(files.length), `at most ${limits.MAX_FILES} files`);
  }
  // An application's file may have the same target as a mount in two cases: it is the initial content of a
  // file in a volume, or it holds the mount options of a network share. A secret may not, because it must
  // never be written to disk.
  const seeded = files.filter(({ record, isDirectory }) => CONTENT.test(record) && !isDirectory).map((
    { target },
  ) => target);
  const targets = new Set(
    mounts.filter((mount) =>
      !((mount.type === "share" || /^[^/]+$/.test(mount.subpath)) && seeded.includes(mount.target))
    )
      .map(({ target }) => target),
  );
  const variables = Object.keys(secretEnv);
  parseEnv([...env, ...variables.map((variable) => `${variable}=`)]);
  for (const name of Object.values(secretEnv)) {
    if (!isSecretName(name)) throw invalid("secret_env", name, SECRET_NAME_RULE);
  }
  return {
    secretEnv: { ...secretEnv },
    files: files.map(({ record, target, uid, gid, mode, isDirectory }): FileSource => {
      if (!isSecretName(secretNameOf(record) ?? "") && !CONTENT.test(record)) {
        throw invalid("files", record, `it names neither a secret nor a stored file; ${SECRET_NAME_RULE}`);
      }
      checkFileTarget(target);
      if (targets.has(target)) throw invalid("files", target, "it is listed twice");
      targets.add(target);
      if (Math.max(uid, gid) > MAX_ID) {
        throw invalid("files", String(Math.max(uid, gid)), "it is not a valid user or group id");
      }
      if (mode > 0o777) throw invalid("files", mode.toString(8), "the permissions are 0 to 777");
      return {
        record,
        target,
        uid,
        gid,
        isDirectory,
        mode: mode || (isDirectory ? DIRECTORY_MODE : FILE_MODE),
      };
    }),
  };
}
