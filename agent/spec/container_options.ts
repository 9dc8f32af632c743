import { isIP, isIPv4 } from "node:net";
import { posix } from "node:path";
import type { RuntimeSelection, VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { hasOwnKernel } from "../../runtime/catalog/plans.ts";
import { signalNumber } from "../../runtime/container/signals.ts";
import type { LogLimits } from "../../runtime/contract/logs.ts";
import type { RuntimeSelection as Runtime } from "../../runtime/contract/runtimes.ts";
import type {
  ContainerSpec,
  DeviceRequest,
  ExtraHost,
  ProcessOptions,
  SecurityOptions,
  Ulimit,
} from "../../runtime/engine.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import { needsHostUsers, selectCapabilities, userNamespaceNeed } from "../../runtime/oci/capabilities.ts";
import { isCdiName } from "../../runtime/oci/cdi.ts";
import { parseSeccompProfile } from "../../runtime/oci/seccomp_profile.ts";
import { DEFAULT_SHM_BYTES, isUlimit } from "../../runtime/oci/spec.ts";
import { hasHostUsers } from "./host/host_privileges.ts";
import { ifSet, inRange, invalid } from "./invalid.ts";
import { hasPrivilegedGuest, isVm } from "./vm.ts";
import { MAX_MEMORY_MIB } from "./limits.ts";
import { requestedMemoryMib, usesIdleCpus } from "./resources.ts";
import { isOwnSysctl, parseHostNamespaces, parseNetworkMode } from "./namespaces.ts";

// Limits and validation of the container options in a spawn request. A request with a field beyond one of
// these limits gets `invalid_argument`.

/** Default process limit of a workload without `exceeds_defaults`. */
export const DEFAULT_PIDS = 512;
/** Maximum process limit of a workload (the kernel's PID_MAX_LIMIT). */
export const MAX_PIDS = 4_194_304;
/**
 * Maximum value of a workload's connection limit: half of the 65,536 entries in the connection tracking table (conntrack) of the
 * smallest machines.
 */
export const MAX_CONNECTIONS = 32_768;
/** Maximum open-file limit per process. */
export const MAX_OPEN_FILES = 1_048_576;
/** Minimum disk limit of a workload, in bytes. The journal of its file system takes 4 MiB. */
export const MIN_DISK_BYTES = 16_777_216;
/** Maximum disk limit of a workload, in bytes (1 PiB). */
export const MAX_DISK_BYTES = 1_125_899_906_842_624;
/**
 * Minimum disk bandwidth limit of a workload, in bytes per second. With less, containers take too long to
 * start.
 */
export const MIN_DISK_RATE = 65_536;
/** Maximum disk bandwidth limit of a workload, in bytes per second (1 TiB). */
export const MAX_DISK_RATE = 1_099_511_627_776;
/** Maximum number of environment variables of a workload or an exec. */
export const MAX_ENV_ENTRIES = 1_024;
/** Maximum size of an environment variable as `KEY=value`, in bytes. */
export const MAX_ENV_ENTRY_BYTES = 131_072;
/** Maximum total size of the environment variables of a workload or an exec, in bytes. */
export const MAX_ENV_BYTES = 262_144;
/** Maximum number of arguments of a workload or an exec. */
export const MAX_ARGS = 1_024;
/** Maximum total size of the arguments of a workload or an exec, in bytes. */
export const MAX_ARGS_BYTES = 131_072;
/** Maximum number of runtime options of a workload. */
export const MAX_RUNTIME_OPTIONS = 32;
/** Maximum length of a runtime option's key or value. */
export const MAX_RUNTIME_OPTION_LENGTH = 1_024;
/** Maximum number of capabilities in each of the fields `cap_add` and `cap_drop`. */
export const MAX_CAPABILITIES = 64;
/** Maximum number of devices in a request. */
export const MAX_DEVICES = 64;
/**
 * Minimum value of `log_max_bytes`, in bytes. The field corresponds to the maximum file size in conventional
 * log rotation.
 */
export const MIN_LOG_PART_BYTES = 65_536;
/** Maximum total size of a workload's log, in bytes (1 GiB). */
export const MAX_LOG_LIMIT_BYTES = 1_073_741_824;
/** Maximum number of sysctls (kernel parameters) of a workload. */
export const MAX_SYSCTLS = 64;
/** Maximum number of /etc/hosts entries that a request can add. */
export const MAX_EXTRA_HOSTS = 64;
/** Maximum number of name servers of a workload. Resolvers ignore further ones (resolv.conf(5), MAXNS). */
export const MAX_DNS_SERVERS = 3;
/** Maximum number of DNS search domains, and of additional groups, of a workload. */
export const MAX_NAMES = 32;

/** The name of a variable. It may have spaces between its words, as the settings of .NET programs do. */
const ENV_KEY = /^(?! )([^\s=\p{Cc}]| ){1,256}(?<! )$/u;
/** `user[:group]`, each by name or number. */
const USER = /^[^\s:\p{Cc}]{1,64}(:[^\s:\p{Cc}]{1,64})?$/u;
const GROUP = /^[^\s:\p{Cc}]{1,64}$/u;
const SEARCH_DOMAIN = /^[\w.-]{1,253}$/;

const utf8 = new TextEncoder();

const PROFILE_NAME = /^[A-Za-z0-9][A-Za-z0-9_./-]{0,127}$/;

/** Name of a host, with up to 63 characters. */
const HOST_NAME = /^[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?$/;

const RUNTIME_NAME = /^[A-Za-z0-9][A-Za-z0-9._/-]{0,127}$/;

const MEBIBYTE = 1_048_576;

/**
 * Validates the options of a request that the container engine implements, and applies defaults. Throws
 * `invalid`. The result is passed to the engine unchanged; {@linkcode ContainerSpec} describes each field.
 */
export function parseContainerOptions(request: VmSpawnRequest) {
  return {
    env: parseEnv(request.env),
    args: parseArgs(request.args),
    process: parseProcess(request),
    groups: parseNames(request.groupAdd, { field: "group_add", pattern: GROUP, kind: "group" }),
    tty: request.tty,
    stdin: request.stdin,
    logLimits: parseLogLimits(request),
    ...request.discardsOutput && { discardsOutput: true },

    usesIdleCpus: usesIdleCpus(request),
    memoryReservationBytes: ifSet(request.memoryReservationBytes, {
      field: "memory_reservation_bytes",
      min: 1,
      max: requestedMemoryMib(request) * MEBIBYTE,
    }),
    shmBytes: ifSet(request.shmSizeBytes, {
      field: "shm_size_bytes",
      min: 1,
      max: MAX_MEMORY_MIB * MEBIBYTE,
      unit: "bytes",
    }) ?? DEFAULT_SHM_BYTES,
    pidsLimit: ifSet(request.pidsLimit, { field: "pids_limit", min: 1, max: MAX_PIDS }) ??
      (request.exceedsDefaults ? undefined : DEFAULT_PIDS),
    hasAllOpenFiles: request.exceedsDefaults,
    connectionsLimit: ifSet(request.connectionsLimit, {
      field: "connections_limit",
      min: 1,
      max: MAX_CONNECTIONS,
    }),
    openFilesLimit: ifSet(request.openFilesLimit, { field: "open_files_limit", min: 1, max: MAX_OPEN_FILES }),
    diskBytes: ifSet(request.diskBytes, { field: "disk_bytes", min: MIN_DISK_BYTES, max: MAX_DISK_BYTES }),
    diskBytesPerSecond: ifSet(request.diskBytesPerSecond, {
      field: "disk_bytes_per_second",
      min: MIN_DISK_RATE,
      max: MAX_DISK_RATE,
    }),
    ulimits: parseUlimits(request),

    runtime: parseRuntime(request.runtime),
    security: parseSecurity(withImplied(request)),
    ...hasPrivilegedGuest(request) && { hasPrivilegedGuest: true },
    hasHostUsers: parseUserns(request),
    networkMode: parseNetworkMode(request),
    hostNamespaces: parseHostNamespaces(request),
    devices: parseDevices(request),
    sysctls: parseSysctls(request),

    hostname: parseHostname(request.hostname),
    extraHosts: parseExtraHosts(request.extraHosts),
    dns: parseDns(request.dns),
    dnsSearch: parseNames(request.dnsSearch, { field: "dns_search", pattern: SEARCH_DOMAIN, kind: "domain" }),
  } satisfies Partial<ContainerSpec>;
}

/** The options of a workload that the container engine implements. */
export type ContainerOptions = ReturnType<typeof parseContainerOptions>;

/** Validates `KEY=value` entries. Errors contain the key and the position, never the value. */
export function parseEnv(env: readonly string[]): string[] {
  if (env.length > MAX_ENV_ENTRIES) {
    throw invalid("env", String(env.length), `at most ${MAX_ENV_ENTRIES} entries`);
  }
  const seen = new Set<string>();
  let total = 0;
  env.forEach((entry, index) => {
    const equals = entry.indexOf("=");
    // An entry without "=" may be a secret value whose key is missing, so the error does not contain it.
    if (equals < 0) throw invalid(`env[${index}]`, "…", "an entry is KEY=value, this one has no =");
    const key = entry.slice(0, equals);
    if (!ENV_KEY.test(key)) {
      throw invalid(
        `env[${index}]`,
        key,
        "a key is 1 to 256 characters without control characters, and without a space at either end",
      );
    }
    if (seen.has(key)) throw invalid(`env[${index}]`, key, "the key is listed twice");
    seen.add(key);
    if (entry.includes("\0")) throw invalid(`env[${index}]`, key, "its value contains a NUL character");
    const bytes = utf8.encode(entry).length;
    if (bytes > MAX_ENV_ENTRY_BYTES) {
      throw invalid(`env[${index}]`, key, `an entry has at most ${MAX_ENV_ENTRY_BYTES} bytes`);
    }
    total += bytes;
  });
  if (total > MAX_ENV_BYTES) {
    throw invalid("env", `${total} bytes`, `at most ${MAX_ENV_BYTES} bytes in all`);
  }
  return [...env];
}

/** Validates the arguments of a command. `field` is the name of the request field, for error messages. */
export function parseArgs(args: readonly string[], field = "args"): string[] {
  if (args.length > MAX_ARGS) {
    throw invalid(field, String(args.length), `at most ${MAX_ARGS} arguments`);
  }
  let bytes = 0;
  for (const arg of args) {
    if (arg.includes("\0")) throw invalid(field, arg, "an argument contains a NUL character");
    bytes += utf8.encode(arg).length + 1;
  }
  if (bytes > MAX_ARGS_BYTES) {
    throw invalid(field, `${bytes} bytes`, `at most ${MAX_ARGS_BYTES} bytes in all`);
  }
  return [...args];
}

/** Validates the settings of a workload's main process that override those of its image. */
function parseProcess(
  { entrypoint, user, workingDir, init, stopSignal }: VmSpawnRequest,
): ProcessOptions {
  if (entrypoint.length > 1 && entrypoint[0] === "") {
    throw invalid("entrypoint", "", "its first element must name the program");
  }
  if (user !== "" && !USER.test(user)) throw invalid("user", user, "it must be user or user:group");
  if (workingDir !== "" && !/^\/[^\p{Cc}]{0,4094}$/u.test(workingDir)) {
    throw invalid("working_dir", workingDir, "it must be an absolute path");
  }
  if (stopSignal !== "" && signalNumber(stopSignal) === undefined) {
    throw invalid("stop_signal", stopSignal, "it is not a Linux signal, such as SIGTERM");
  }
  return {
    ...(entrypoint.length > 0 && { entrypoint: parseArgs(entrypoint, "entrypoint") }),
    ...(user !== "" && { user }),
    ...(workingDir !== "" && { workingDir }),
    ...(stopSignal !== "" && { stopSignal }),
    hasInit: init,
  };
}

/**
 * Validates the size limits of a workload's log. They correspond to conventional log rotation: `logMaxBytes` is the maximum size of
 * a file, and `logMaxFiles` is the number of rotated files.
 */
function parseLogLimits(
  { logMaxBytes: maxBytes, logMaxFiles: maxFiles }: VmSpawnRequest,
): LogLimits | undefined {
  if (maxBytes === 0 && maxFiles === 0) return undefined;
  const max = Math.floor(MAX_LOG_LIMIT_BYTES / (maxFiles + 1));
  inRange(maxBytes, { field: "log_max_bytes", min: MIN_LOG_PART_BYTES, max });
  return { maxBytes, maxFiles };
}

/** Returns a request with the options that `privileged` implies in Docker. */
function withImplied(request: VmSpawnRequest): VmSpawnRequest {
  if (!request.privileged) return request;
  return {
    ...request,
    seccomp: request.seccomp || "unconfined",
    // A privileged container is unconfined by AppArmor. A privileged microVM keeps the default profile,
    // because that profile confines only the VMM and not the guest.
    apparmor: request.apparmor || (isVm(request) ? "" : "unconfined"),
    capAdd: ["ALL"],
    capDrop: [],
    newPrivileges: true,
    unconfinedPaths: true,
  };
}

/**
 * Validates the security options of a workload. `hostPrivileges` determines which of them the node must
 * allow.
 */
function parseSecurity(request: VmSpawnRequest): SecurityOptions {
  const { readOnly, newPrivileges, seccomp, apparmor, runtime } = request;
  if (seccomp !== "" && seccomp !== "unconfined") {
    try {
      parseSeccompProfile(seccomp);
    } catch (error) {
      throw invalid("seccomp", seccomp, reasonOf(error));
    }
  }
  if (apparmor !== "" && !PROFILE_NAME.test(apparmor)) {
    throw invalid("apparmor", apparmor, "it must be unconfined, or the name of a profile");
  }
  const capabilities = parseCapabilities(request);
  const dropsRaw = request.capDrop.some((name) => /^(ALL|(CAP_)?NET_RAW)$/i.test(name));
  const options: SecurityOptions = {
    ...(request.replica !== undefined && !dropsRaw && { hasRawSockets: true }),
    ...(capabilities !== undefined && { capabilities }),
    ...(seccomp !== "" && { seccomp }),
    ...(apparmor !== "" && { appArmor: apparmor }),
    ...(request.unconfinedPaths && { hasUnconfinedPaths: true }),
    isReadOnly: readOnly,
    hasNewPrivileges: newPrivileges,
  };
  if (hasOwnKernel(runtime?.name ?? "")) return options;
  if (hasHostUsers(request)) return { ...options, ...(request.privileged && { isPrivileged: true }) };
  const useless = capabilities?.find(needsHostUsers)?.slice("CAP_".length);
  if (useless !== undefined) {
    throw invalid("cap_add", useless, "it has no effect in a user namespace; use the host's (--userns host)");
  }
  const need = userNamespaceNeed(options);
  if (need === undefined) return options;
  const danger = `the workload would run as the host's root and control the machine with ${need}`;
  // Reject a runtime name with a dot. containerd picks the shim by the last two parts of such a name, so it
  // may resolve to runc and run without a user namespace.
  if (runtime?.name.includes(".")) {
    throw invalid("runtime", runtime.name, `it may run without a user namespace, so ${danger}`);
  }
  return options;
}

function parseCapabilities({ capAdd: add, capDrop: drop }: VmSpawnRequest): string[] | undefined {
  for (const [field, names] of [["cap_add", add], ["cap_drop", drop]] as const) {
    if (names.length > MAX_CAPABILITIES) {
      throw invalid(field, String(names.length), `at most ${MAX_CAPABILITIES} capabilities`);
    }
    for (const name of names) {
      try {
        selectCapabilities({ add: [name], drop: [] });
      } catch (error) {
        throw invalid(field, name, reasonOf(error));
      }
    }
  }
  return selectCapabilities({ add, drop });
}

function parseUlimits({ ulimits, openFilesLimit }: VmSpawnRequest): Ulimit[] {
  const names = new Set<string>(openFilesLimit === 0 ? [] : ["nofile"]);
  return ulimits.map(({ name, soft, hard }) => {
    if (!isUlimit(name)) throw invalid("ulimits", name, "there is no such limit");
    if (names.has(name)) throw invalid("ulimits", name, "there are two values for it");
    names.add(name);
    const [low, high] = [soft, hard].map((value) => value === -1n ? Infinity : Number(value));
    if (low >= 0 && low <= high) return { name, soft: low, hard: high };
    throw invalid("ulimits", `${name}=${soft}:${hard}`, "it must be soft:hard, with soft up to hard, or -1");
  });
}

function parseHostname(hostname: string): string | undefined {
  if (hostname === "") return undefined;
  if (HOST_NAME.test(hostname)) return hostname;
  throw invalid("hostname", hostname, "it must be 1 to 63 letters, digits, ., _ and -");
}

function parseSysctls(request: VmSpawnRequest): Record<string, string> {
  const { sysctls } = request;
  const entries = Object.entries(sysctls);
  if (entries.length > MAX_SYSCTLS) {
    throw invalid("sysctls", String(entries.length), `at most ${MAX_SYSCTLS} sysctls`);
  }
  for (const [name, value] of entries) {
    if (!isOwnSysctl(name, request)) {
      throw invalid("sysctls", name, "it affects the whole machine, not only the workload");
    }
    if (!/^[\x20-\x7e\t]{1,256}$/.test(value)) {
      throw invalid("sysctls", name, "its value is not printable text");
    }
  }
  return { ...sysctls };
}

/** Validates entries of /etc/hosts: `name=address`, or `name:address` as in Docker. */
function parseExtraHosts(entries: readonly string[]): ExtraHost[] {
  if (entries.length > MAX_EXTRA_HOSTS) {
    throw invalid("extra_hosts", String(entries.length), `at most ${MAX_EXTRA_HOSTS} entries`);
  }
  return entries.map((entry) => {
    const [, name = "", given = ""] = /^([^=:]+)[=:](.+)$/.exec(entry) ?? [];
    const address = given.replace(/^\[(.*)\]$/, "$1");
    if (!HOST_NAME.test(name) || (address !== "host-gateway" && isIP(address) === 0)) {
      throw invalid("extra_hosts", entry, "it must be name=address, or name=host-gateway");
    }
    return { name, address };
  });
}

/** Validates the devices of a request, each in Docker's notation `path[:path in the container[:rwm]]` or as a CDI name. */
function parseDevices({ devices, runtime }: VmSpawnRequest): DeviceRequest[] {
  if (devices.length > MAX_DEVICES) {
    throw invalid("devices", String(devices.length), `at most ${MAX_DEVICES} devices`);
  }
  if (devices.length > 0 && hasOwnKernel(runtime?.name ?? "")) {
    throw invalid(
      "devices",
      devices[0],
      `runtime ${runtime?.name} has a kernel of its own, without the node's devices` +
        (isVm({ runtime }) ? "; a privileged one has devices of its own, such as /dev/fuse" : ""),
    );
  }
  return devices.map((text) => {
    if (isCdiName(text)) return { source: text, target: "", access: "rw" };
    const [source, second = source, third = "rw", ...more] = text.split(":");
    const isAccess = /^[rwm]{1,3}$/.test(second);
    const [target, access] = isAccess ? [source, second] : [second, third];
    if (!isPath(source) || !isPath(target) || !target.startsWith("/dev/") || more.length > 0) {
      throw invalid("devices", text, "it must be PATH, PATH:/dev/NAME or a CDI name");
    }
    if (!/^[rwm]{1,3}$/.test(access) || !/[rw]/.test(access)) {
      throw invalid("devices", text, "its permissions must be r, w or rw");
    }
    return { source, target, access: access.replace("m", "") };
  });
}

function isPath(text: string): boolean {
  return text.startsWith("/") && text.length <= 1_024 && !/\p{Cc}/u.test(text) &&
    posix.normalize(text) === text &&
    !text.endsWith("/");
}

/** Validates the syntax of a runtime selection. The values of its options are validated when a container is created. */
function parseRuntime(selection: RuntimeSelection | undefined): Runtime {
  if (selection === undefined) return { name: "runc", options: {} };
  const name = selection.name || "runc";
  if (!RUNTIME_NAME.test(name) || name.includes("..")) {
    throw invalid("runtime", name, "a runtime name is 1 to 128 of letters, digits, ., _, / and -");
  }
  const options = Object.entries(selection.options);
  if (options.length > MAX_RUNTIME_OPTIONS) {
    throw invalid("runtime.options", String(options.length), `at most ${MAX_RUNTIME_OPTIONS} options`);
  }
  for (const [key, value] of options) {
    const isTooLong = Math.max(key.length, value.length) > MAX_RUNTIME_OPTION_LENGTH;
    if (isTooLong || key === "" || `${key}${value}`.includes("\0")) {
      throw invalid("runtime.options", key, `1 to ${MAX_RUNTIME_OPTION_LENGTH} characters, no NUL`);
    }
  }
  return { name, options: { ...selection.options } };
}

function parseUserns(request: VmSpawnRequest): boolean {
  const mode = request.userns;
  if (mode !== "" && mode !== "host") throw invalid("userns", mode, "it must be host, or empty");
  return hasHostUsers(request);
}

function parseDns(servers: readonly string[]): string[] {
  if (servers.length > MAX_DNS_SERVERS) {
    throw invalid("dns", String(servers.length), `at most ${MAX_DNS_SERVERS} name servers`);
  }
  for (const server of servers) {
    if (!isIPv4(server)) throw invalid("dns", server, "a name server is given by its IPv4 address");
  }
  return [...servers];
}

function parseNames(
  names: readonly string[],
  { field, pattern, kind }: { field: string; pattern: RegExp; kind: string },
): string[] {
  if (names.length > MAX_NAMES) throw invalid(field, String(names.length), `at most ${MAX_NAMES} ${kind}s`);
  const wrong = names.find((name) => !pattern.test(name));
  if (wrong !== undefined) throw invalid(field, wrong, `it is not a ${kind}`);
  return [...names];
}
