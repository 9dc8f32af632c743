import type { MessageInitShape } from "@bufbuild/protobuf";
import { type Command, Option } from "@commander-js/extra-typings";
import { MAX_HEALTH_RETRIES } from "../../../agent/spec/limits.ts";
import type {
  HealthCheckSchema,
  VmSpawnRequestSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { VM_PROVIDERS, VM_RUNTIME } from "../../../runtime/vm/selection.ts";
import { UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import {
  accumulated,
  collected,
  grantOption,
  impliedOption,
  jsonOption,
  type OptionsOf,
  parsed,
  verboseOption,
} from "../../options/mod.ts";
import { mountDataOption } from "../../options/mount_data.ts";
import { onlyFlag } from "../../options/settings.ts";
import { printable } from "../../output/mod.ts";
import { parseBackupPolicy } from "../../parse/backup.ts";
import { type MountData, parseMount, parseTmpfs, parseVolume } from "../../parse/mounts.ts";
import { parseSecret, secretFields } from "../../parse/secrets.ts";
import {
  parseBytes,
  parseDomainName,
  parseEnvEntry,
  parseHealthTime,
  parseImageRef,
  parseInteger,
  parseIpv4Address,
  parseMemoryMib,
  parseMilliCpus,
  parseName,
  parseNetworkName,
  parsePair,
  parsePorts,
  parseProxyTimeout,
  parsePublished,
  parseRestart,
  parseSleepAfter,
  parseStopTimeout,
  parseTtl,
  type PortTarget,
} from "../../parse/values.ts";
import { type HacFile, workloadName } from "./hac.ts";

export type SpawnOptions = Partial<
  & OptionsOf<typeof addImageOptions>
  & OptionsOf<typeof addProgramOptions>
  & OptionsOf<typeof addProcessOptions>
  & OptionsOf<typeof addSecurityOptions>
  & OptionsOf<typeof addKernelOptions>
  & OptionsOf<typeof addPlacementOptions>
  & OptionsOf<typeof addCallOptions>
  & OptionsOf<typeof addResourceOptions>
  & OptionsOf<typeof addRequestOptions>
  & OptionsOf<typeof addHealthOptions>
>;

export type RunOptions =
  & Partial<
    & OptionsOf<typeof addProgramOptions>
    & OptionsOf<typeof addProcessOptions>
    & OptionsOf<typeof addSecurityOptions>
    & OptionsOf<typeof addKernelOptions>
    & OptionsOf<typeof addPlacementOptions>
    & OptionsOf<typeof addResourceOptions>
  >
  & {
    mountData?: MountData[];
    rm?: true;
    build?: true;
    detach?: true;
    pull?: "always" | "missing" | "never";
    deps: boolean;
    yes?: true;
    grant?: string[];
    verbose?: true;
    detachKeys: string;
  };

/** Request to start a workload. */
export type SpawnMessage = MessageInitShape<typeof VmSpawnRequestSchema> & { imageRef: string };

/**
 * Creates a spawn request from flags and a `hac.toml` file; flags take precedence. The caller adds the environment variables.
 * Throws {@linkcode UsageError}.
 */
export function spawnRequest(
  args: readonly string[],
  options: SpawnOptions,
  hac: HacFile,
): SpawnMessage {
  if (options.image !== undefined && options.imageRef !== undefined && options.image !== options.imageRef) {
    throw new UsageError("--image and --image-ref name two images");
  }
  const imageRef = options.imageRef ?? options.image ?? hac.ref;
  if (imageRef === undefined) {
    throw new UsageError("which image? hypercore spawn IMAGE, or a hac.toml with hardware.ref");
  }
  const relative = options.volume?.find(({ source }) => source.startsWith("."));
  if (relative !== undefined) {
    throw new UsageError(
      `--volume: only "run" by root on a node mounts a relative path such as "${
        printable(relative.source)
      }"; ` +
        'give a volume or an absolute path of the node, or copy files with "hypercore cp"',
    );
  }
  const milliCpus = options.cpu ?? (hac.cores === undefined ? undefined : hac.cores * 1000);
  const ports = options.ports ?? new Map();
  return {
    imageRef,
    cores: milliCpus === undefined ? 0 : Math.ceil(milliCpus / 1000),
    milliCpus: milliCpus === undefined || milliCpus % 1000 === 0 ? 0 : milliCpus,
    memory: options.mem ?? hac.memory ?? 0,
    ports: Object.fromEntries([...ports].map(([hostPort, { containerPort }]) => [hostPort, containerPort])),
    http2Ports: [...ports].filter(([, { isHttp2 }]) => isHttp2).map(([hostPort]) => hostPort),
    publish: options.publish,
    name: options.name ?? workloadName(hac),
    ...networkFields(options.network),
    privileged: options.privileged,
    hostNamespaces: Object.entries({
      pid: options.pid,
      ipc: options.ipc,
      uts: options.uts,
      cgroup: options.cgroupns,
    })
      .flatMap(([name, mode]) => mode === "host" ? name : []),
    domains: options.domain,
    responseTimeoutMs: options.responseTimeout,
    idleTimeoutMs: options.idleTimeout,
    sleepAfterMs: options.sleepAfter,
    ttlSeconds: options.ttl,
    labels: labelsOf(options.label ?? []),
    runtime: runtimeOf(options, hac),
    node: options.node,
    constraints: options.constraint,
    spread: options.spread,
    requestId: options.requestId,
    args: [...args],
    tty: options.tty,
    stdin: options.stdin,
    dryRun: options.dryRun,
    pidsLimit: options.pidsLimit,
    connectionsLimit: options.connectionsLimit,
    openFilesLimit: options.openFilesLimit,
    diskBytes: BigInt(options.disk ?? 0),
    diskBytesPerSecond: BigInt(options.diskRate ?? 0),
    restart: options.restart,
    health: healthRequest(options),
    shmSizeBytes: BigInt(options.shmSize ?? 0),
    dns: options.dns,
    dnsSearch: options.dnsSearch,
    mounts: [...(options.volume ?? []), ...(options.mount ?? []), ...(options.tmpfs ?? [])],
    volumeCopies: Math.max(0, ...(options.volume ?? []).map(({ copies = 0 }) => copies)),
    volumeMinCopies: Math.max(0, ...(options.volume ?? []).map(({ minCopies = 0 }) => minCopies)),
    userns: options.userns,
    backup: options.backup,
    ...secretFields(options.secret),
    entrypoint: options.entrypoint === undefined ? [] : [options.entrypoint],
    user: options.user,
    groupAdd: options.groupAdd,
    workingDir: options.workdir,
    init: options.init,
    stopSignal: options.stopSignal,
    stopGraceMs: options.stopTimeout,
    capAdd: options.capAdd,
    capDrop: options.capDrop,
    readOnly: options.readOnly,
    ulimits: options.ulimit,
    sysctls: Object.fromEntries(options.sysctl ?? []),
    hostname: options.hostname,
    extraHosts: options.addHost,
    devices: options.device,
    ...logLimits(options.logOpt),
    memoryReservationBytes: BigInt(options.memoryReservation ?? 0),
  };
}

/** Separates the values of `--network` into private networks and a network mode. Throws {@linkcode UsageError}. */
function networkFields(names?: string[]): Pick<SpawnMessage, "networks" | "networkMode"> {
  const networkMode = names?.find(isNetworkMode);
  if (networkMode === undefined) return { networks: names };
  if (names!.length > 1) {
    throw new UsageError(`--network ${printable(networkMode)} cannot be combined with other networks`);
  }
  return { networkMode };
}

function isNetworkMode(text: string): boolean {
  return /^(host|none|internet-only|container:.+)$/.test(text);
}

function namespaceOption<Flags extends string>(flags: Flags, shared: string) {
  return new Option(flags, `host: share the node's ${shared}`).choices(["host", "private"] as const);
}

/** Adds the options of `hypercore run`. Returns a function that reads their values after parsing. */
export function addRunOptions(command: Command): () => RunOptions {
  addProgramOptions(command);
  addProcessOptions(command);
  addSecurityOptions(command);
  addKernelOptions(command);
  addPlacementOptions(command);
  addResourceOptions(command);
  command.option(
    "-T, --no-tty",
    "do not allocate a terminal (a service gets one by default when run from a terminal)",
  );
  const whole = command.option("--rm", "remove the container when it exits")
    .addOption(onlyFlag(new Option("-d, --detach", "run it in the background, and print its id")))
    .addOption(
      onlyFlag(
        new Option("--pull <policy>", "replaces the pull_policy of a service").choices(
          ["always", "missing", "never"] as const,
        ),
      ),
    )
    .addOption(impliedOption("--quiet-pull"))
    .option("--no-deps", "do not start the services that a service depends on")
    .addOption(mountDataOption())
    .addOption(verboseOption())
    .addOption(onlyFlag(new Option("-y, --yes", "allow access outside the project without asking")))
    .addOption(grantOption())
    .addOption(onlyFlag(new Option("--build", "build the image of a service even if it exists")))
    .option("--detach-keys <keys>", "key sequence that detaches", "ctrl-p,ctrl-q");
  return () => whole.opts();
}

/** Adds the options of `hypercore spawn`. Returns a function that reads their values after parsing. */
export function addSpawnOptions(command: Command): () => SpawnOptions {
  addImageOptions(command);
  addProgramOptions(command);
  addProcessOptions(command);
  addSecurityOptions(command);
  addKernelOptions(command);
  addPlacementOptions(command);
  addCallOptions(command);
  addResourceOptions(command);
  addRequestOptions(command);
  addHealthOptions(command);
  command.addOption(impliedOption("-d, --detach"));
  return () => command.opts();
}

/** Adds the options for the workload's image. */
function addImageOptions(command: Command) {
  return command
    .addOption(
      parsed("--image-ref <ref>", "image, e.g. nginx:1 or registry.example/web@sha256:…", parseImageRef),
    )
    .addOption(parsed("--image <ref>", "the same as --image-ref", parseImageRef))
    .addOption(new Option("--hac <file>", "read a hac.toml; flags override it"));
}

/** Adds the options for the environment, runtime and standard streams. */
function addProgramOptions(command: Command) {
  return command
    .addOption(
      collected(
        "-e, --env <K=V|K>",
        "environment variable; K alone takes its value from your environment",
        parseEnvEntry,
      ),
    )
    .addOption(
      collected("--env-file <file>", "environment variables as in Docker's env files", (path) => path),
    )
    .addOption(
      collected(
        "--secret <name[:/path|=VAR]>",
        "secret as a file, by default /run/secrets/NAME, or as the variable VAR",
        parseSecret,
      ),
    )
    .addOption(
      new Option(
        "--runtime <name>",
        "runc, crun, runsc, vm (a virtual machine) or a containerd runtime",
      ),
    )
    .addOption(collected("--runtime-option <K=V>", "option of the runtime", parsePair))
    .addOption(
      new Option("--provider <name>", `run it in a virtual machine, with one of ${VM_PROVIDERS.join(", ")}`),
    )
    .addOption(
      new Option("--userns <mode>", "host: root in the workload is root on the host, for images that need it")
        .choices(["host"] as const),
    )
    .addOption(new Option("-t, --tty", "allocate a terminal"))
    .addOption(new Option("-i, --stdin", "keep standard input open for attach"));
}

/** Adds the options for the main process, which override the image's configuration. */
function addProcessOptions(command: Command) {
  return command
    .option("--entrypoint <program>", "replaces the image's entrypoint and command; empty for none")
    .option("-u, --user <user[:group]>", "user of the main process, by name in the image or by number")
    .addOption(collected("--group-add <group>", "further group, by name in the image or by number", String))
    .option("-w, --workdir <path>", "working directory of the main process")
    .option("--init", "run an init process that forwards signals and reaps zombies")
    .option("--stop-signal <signal>", "signal that asks the workload to end, e.g. SIGQUIT")
    .addOption(
      parsed("--stop-timeout <duration>", "wait before SIGKILL, e.g. 30s (default: 5s)", parseStopTimeout),
    );
}

/** Adds the options for the privileges of the main process. */
function addSecurityOptions(command: Command) {
  return command
    .addOption(collected("--cap-add <capability>", "adds a capability, e.g. NET_ADMIN", (name) => name))
    .addOption(collected("--cap-drop <capability>", "removes a capability, or ALL", (name) => name))
    .option("--privileged", "give it all capabilities and devices of its node, or of its microVM")
    .addOption(namespaceOption("--pid <mode>", "processes"))
    .addOption(namespaceOption("--ipc <mode>", "shared memory"))
    .addOption(namespaceOption("--uts <mode>", "host name"))
    .addOption(namespaceOption("--cgroupns <mode>", "cgroup namespace"))
    .option("--read-only", "make its root file system read-only; volumes stay writable")
    .addOption(
      collected(
        "--security-opt <key=value>",
        "no-new-privileges=false, seccomp=FILE|unconfined, apparmor=PROFILE|unconfined or systempaths=unconfined",
        parseSecurityOpt,
      ),
    );
}

/** Adds the options for namespaces, devices, kernel limits and the log. */
function addKernelOptions(command: Command) {
  return command
    .addOption(
      collected("--ulimit <name=soft[:hard]>", "limit of each process, e.g. memlock=-1", parseUlimit),
    )
    .addOption(
      collected("--sysctl <K=V>", "kernel parameter of its own network or IPC namespace", parsePair),
    )
    .option("--hostname <name>", "host name (default: its name or id)")
    .addOption(
      collected(
        "--network <name>",
        "private network, whose members reach each other by name; or host, none, internet-only, container:NAME",
        (text) => isNetworkMode(text) ? text : parseNetworkName(text),
      ),
    )
    .addOption(
      collected(
        "--add-host <name=address>",
        "entry in /etc/hosts; the address host-gateway is the node's",
        (entry) => entry,
      ),
    )
    .addOption(
      collected(
        "--device <path[:path][:rw]|name>",
        "device or directory of devices of the node, or CDI name, e.g. nvidia.com/gpu=all",
        (text) => text,
      ),
    )
    .addOption(collected("--log-opt <K=V>", "max-size=10m and max-file=3 limit its log", parsePair))
    .addOption(
      parsed(
        "--memory-reservation <bytes>",
        "memory guaranteed to it when the node runs low, e.g. 256m (default: none)",
        parseBytes,
      ),
    );
}

/** Adds the options for placement, name and labels. */
function addPlacementOptions(command: Command) {
  return command
    .addOption(parsed("--name <name>", "name, usable wherever an id is", parseName))
    .addOption(collected("-l, --label <K=V>", "label that policies select by", parsePair))
    .addOption(
      new Option(
        "--policy <file|name>",
        "policy to apply in addition to the cluster's: a file, or a name on the agent",
      ),
    )
    .addOption(new Option("--node <name>", "run on this node only, by name or id"))
    .addOption(
      collected(
        "--constraint <rule>",
        "key=value, key!=value, key=~regexp or key, over a node's tags",
        (text) => text,
      ),
    )
    .addOption(
      new Option(
        "--spread <tag>",
        'prefer values of this tag (or "node") with the fewest workloads of the image',
      ),
    );
}

/** Adds the options of the spawn call: schedule, request id, dry run, JSON output. */
function addCallOptions(command: Command) {
  return command
    .addOption(
      new Option("--schedule <cron>", 'start a new workload at each due time, e.g. "0 3 * * *" or @daily'),
    )
    .addOption(new Option("--time-zone <name>", "time zone of --schedule, e.g. Europe/Berlin (default: UTC)"))
    .addOption(
      new Option("--request-id <text>", "a repeated request with the same id returns the first workload"),
    )
    .addOption(new Option("--dry-run", "print the node that would run it; start nothing"))
    .addOption(jsonOption());
}

/** Adds the options for resource limits, volumes and backups. */
function addResourceOptions(command: Command) {
  return command
    .addOption(
      parsed("--ttl <duration>", "remove it this long after its start, unless it is extended", parseTtl),
    )
    .addOption(parsed("--cpu <count>", "vCPUs, e.g. 2 or 0.5 (default: 1)", parseMilliCpus))
    .addOption(
      parsed("-m, --mem <MiB>", "memory in MiB or with unit, e.g. 512 or 2g (default: 512)", parseMemoryMib),
    )
    .addOption(
      parsed(
        "--pids-limit <count>",
        "maximum number of processes (default: 512)",
        (text) => parseInteger(text, 1, 4_194_304),
      ),
    )
    .addOption(
      parsed(
        "--connections-limit <count>",
        "maximum number of open outgoing connections (default: a share of the node)",
        (text) => parseInteger(text, 1, 32_768),
      ),
    )
    .addOption(
      parsed(
        "--open-files-limit <count>",
        "maximum number of open files per process (default: 1024, which programs may raise)",
        (text) => parseInteger(text, 1, 1_048_576),
      ),
    )
    .addOption(
      parsed(
        "--disk <bytes>",
        "size of its own file system, and limit of its volumes, e.g. 10g (default: what the node has free)",
        parseBytes,
      ),
    )
    .addOption(
      parsed(
        "--disk-rate <bytes>",
        "maximum bytes read from disk, and written, per second, e.g. 50m (default: unlimited)",
        parseBytes,
      ),
    )
    .addOption(parsed("--shm-size <bytes>", "size of /dev/shm, e.g. 256m (default: 64m)", parseBytes))
    .addOption(
      collected(
        "-v, --volume <name:path[:ro]>",
        "mount a persistent volume; append :copies=2 to mirror it",
        parseVolume,
      ),
    )
    .addOption(
      collected(
        "--mount <type=…,source=…,target=…>",
        "volume, directory of the node (bind) or tmpfs; also readonly and size=…",
        parseMount,
      ),
    )
    .addOption(collected("--tmpfs <path[:options]>", "mount a tmpfs, e.g. /run:exec,size=64m", parseTmpfs))
    .addOption(
      parsed(
        "--backup <every=…,stores=…,keep=…>",
        "back up its volumes to other nodes, e.g. every=15m (stores=1, keep=24)",
        parseBackupPolicy,
      ),
    );
}

/** Adds the options for ports, domains, proxy timeouts and DNS. */
function addRequestOptions(command: Command) {
  return command
    .addOption(
      accumulated(
        "--ports <host:container[/h2c],…>",
        "HTTP ports that workloads share, routed by the host name of their URLs; /h2c for gRPC",
        (text, previous: Map<number, PortTarget> | undefined) => parsePorts(text, previous),
      ),
    )
    .addOption(
      collected(
        "-p, --publish <[ip:]host:port[/udp]>",
        "as in Docker: a TCP or UDP port or range of its own, on every node; /proxy for the PROXY protocol",
        parsePublished,
      ),
    )
    .addOption(
      collected(
        "--domain <name>",
        "additional host name, outside the cluster's base URL",
        parseDomainName,
      ),
    )
    .addOption(
      parsed(
        "--response-timeout <duration>",
        "maximum time until a response begins, e.g. 5m (default: 60s)",
        parseProxyTimeout,
      ),
    )
    .addOption(
      parsed(
        "--idle-timeout <duration>",
        "maximum pause within a response (default: 60s), except for event streams and WebSockets",
        parseProxyTimeout,
      ),
    )
    .addOption(
      parsed(
        "--sleep-after <duration>",
        "stop it after this time without requests; the next request wakes it (default: never)",
        parseSleepAfter,
      ),
    )
    .addOption(
      collected("--dns <address>", "name server of the workload, instead of the node's", parseIpv4Address),
    )
    .addOption(collected("--dns-search <domain>", "search domain, instead of the node's", String));
}

/** Adds the options for restarts and health checks. */
function addHealthOptions(command: Command) {
  return command
    .addOption(
      parsed(
        "--restart <policy>",
        "no, on-failure[:N] or always; only always restarts it after exit code 0 (default: on-failure)",
        parseRestart,
      ),
    )
    .option("--health-cmd <command>", "checks the workload with this shell command; exit code 0 is healthy")
    .option("--health-http <path>", "checks it with a GET request to its first port; 200 to 399 is healthy")
    .addOption(parsed("--health-interval <duration>", "time between checks (default: 30s)", parseHealthTime))
    .addOption(
      parsed("--health-timeout <duration>", "maximum time of a check (default: 30s)", parseHealthTime),
    )
    .addOption(
      parsed(
        "--health-retries <count>",
        "failures in a row that make it unhealthy (default: 3)",
        (text) => parseInteger(text, 1, MAX_HEALTH_RETRIES),
      ),
    )
    .addOption(
      parsed(
        "--health-start-period <duration>",
        "time after the start in which failures do not count (default: one interval)",
        parseHealthTime,
      ),
    )
    .addOption(
      parsed(
        "--health-start-interval <duration>",
        "maximum time between checks until the first success (default: 5s)",
        parseHealthTime,
      ),
    )
    .addOption(
      new Option("--health-on-failure <action>", "restart: restarts it when it is unhealthy (default: none)")
        .choices(["none", "restart"] as const),
    )
    .option("--no-healthcheck", "disable the image's health check");
}

/** Converts Docker's log options. `max-file` includes the current file, whereas `logMaxFiles` counts only rotated files. */
export function logLimits(
  given: readonly (readonly [string, string])[] = [],
): { logMaxBytes: number; logMaxFiles: number } {
  const { "max-size": size, "max-file": files = "1", ...others } = Object.fromEntries(given);
  const [unknown] = Object.keys(others);
  if (unknown !== undefined) {
    throw new UsageError(`--log-opt: "${printable(unknown)}" is neither max-size nor max-file`);
  }
  if (size === undefined) {
    if (given.length > 0) throw new UsageError("--log-opt: max-file needs max-size");
    return { logMaxBytes: 0, logMaxFiles: 0 };
  }
  try {
    return { logMaxBytes: parseBytes(size), logMaxFiles: parseInteger(files, 1, 1_000) - 1 };
  } catch (error) {
    throw new UsageError(`--log-opt: ${(error as Error).message}`, { cause: error });
  }
}

/**
 * Converts the values of `--security-opt` to fields of a spawn request. Reads the file of a seccomp profile. Throws
 * {@linkcode UsageError}.
 */
export function securityRequest(given: readonly SecurityOpt[] = [], io: Pick<Io, "readTextFile">) {
  const request = { newPrivileges: false, seccomp: "", apparmor: "", unconfinedPaths: false };
  for (const option of given) {
    if (option.kind === "no-new-privileges") request.newPrivileges = !option.value;
    else if (option.kind === "systempaths") request.unconfinedPaths = true;
    else if (option.kind === "apparmor") request.apparmor = option.value;
    else request.seccomp = option.value === "unconfined" ? option.value : readProfile(option.value, io);
  }
  return request;
}

function readProfile(path: string, io: Pick<Io, "readTextFile">): string {
  try {
    return io.readTextFile(path);
  } catch (error) {
    throw new UsageError(`--security-opt: Cannot read "${path}": ${(error as Error).message}`, {
      cause: error,
    });
  }
}

/**
 * Converts the flags for health checks to the health check of a spawn request. Returns undefined if none is given. Throws
 * {@linkcode UsageError}.
 */
function healthRequest(
  { healthcheck, ...options }: SpawnOptions,
): MessageInitShape<typeof HealthCheckSchema> | undefined {
  const { healthCmd, healthHttp } = options;
  const isGiven = Object.entries(options).some(([name, value]) =>
    name.startsWith("health") && value !== undefined
  );
  if (healthcheck === false) {
    if (isGiven) throw new UsageError("--no-healthcheck and the --health flags cannot be used together");
    return { test: ["NONE"] };
  }
  if (!isGiven) return undefined;
  if (healthCmd !== undefined && healthHttp !== undefined) {
    throw new UsageError("--health-cmd and --health-http cannot be used together");
  }
  return {
    test: healthCmd === undefined ? [] : ["CMD-SHELL", healthCmd],
    httpPath: healthHttp,
    intervalMs: options.healthInterval,
    timeoutMs: options.healthTimeout,
    retries: options.healthRetries,
    startPeriodMs: options.healthStartPeriod,
    startIntervalMs: options.healthStartInterval,
    onFailure: options.healthOnFailure,
  };
}

/** Parsed value of `--security-opt`. */
export type SecurityOpt =
  | { kind: "no-new-privileges"; value: boolean }
  | { kind: "systempaths"; value: "unconfined" }
  /** `unconfined`, or the path of a profile. */
  | { kind: "seccomp"; value: string }
  /** `unconfined`, or the name of a profile. */
  | { kind: "apparmor"; value: string };

/** Parses a value of `--security-opt` as Docker does: `KEY=VALUE` or `KEY:VALUE`. */
export function parseSecurityOpt(text: string): SecurityOpt {
  const [, kind = "", value = ""] = /^([a-z-]+)(?:[=:](.+))?$/.exec(text) ?? [];
  if (kind === "no-new-privileges" && ["", "true", "false"].includes(value)) {
    return { kind, value: value !== "false" };
  }
  if (kind === "systempaths" && value === "unconfined") return { kind, value };
  if ((kind === "seccomp" || kind === "apparmor") && value !== "") return { kind, value };
  throw new Error(
    `"${
      printable(text)
    }" is not one of no-new-privileges=true|false, seccomp=unconfined|FILE, apparmor=unconfined|PROFILE, systempaths=unconfined`,
  );
}

/** Parses a value of `--ulimit` as Docker does: `NAME=SOFT[:HARD]`, where -1 or `unlimited` means no limit. */
export function parseUlimit(text: string): { name: string; soft: bigint; hard: bigint } {
  const [, name, soft, hard = soft] =
    /^([a-z]+)=(-1|unlimited|\d{1,18})(?::(-1|unlimited|\d{1,18}))?$/.exec(text) ??
      [];
  if (name === undefined) throw new Error(`"${printable(text)}" is not NAME=SOFT or NAME=SOFT:HARD`);
  const limit = (value: string) => BigInt(value === "unlimited" ? -1 : value);
  return { name, soft: limit(soft), hard: limit(hard) };
}

function labelsOf(pairs: readonly (readonly [string, string])[]): Record<string, string> {
  const labels: Record<string, string> = {};
  for (const [key, value] of pairs) {
    if (Object.hasOwn(labels, key)) throw new UsageError(`--label: "${printable(key)}" is given twice`);
    labels[key] = value;
  }
  return labels;
}

/** Returns the workload's runtime. `--provider` and a `hac.toml` file imply a virtual machine, unless the flags name another runtime. */
function runtimeOf(options: SpawnOptions, hac: HacFile) {
  const chosen = Object.fromEntries(options.runtimeOption ?? []);
  const provider = options.provider === undefined ? undefined : parseProvider(options.provider);
  const implied = provider && (provider === "runc" ? provider : VM_RUNTIME);
  const name = options.runtime ?? implied ?? (Object.keys(hac).length > 0 ? VM_RUNTIME : undefined);
  if (implied !== undefined && name !== implied) {
    throw new UsageError(`--provider ${provider} means --runtime ${implied}; omit one of the two flags`);
  }
  if (name === VM_RUNTIME) {
    return {
      name,
      options: { ...hac.kernel && { kernel: hac.kernel }, ...chosen, ...provider && { provider } },
    };
  }
  if (name === undefined && Object.keys(chosen).length === 0) return undefined;
  return { name: name ?? "runc", options: chosen };
}

/** Parses `--provider`, which also takes the original's `cloudhypervisor` and `runc`. */
function parseProvider(text: string): string {
  const known = [...VM_PROVIDERS, "runc"];
  const name = text === "cloudhypervisor" ? "cloud-hypervisor" : text;
  if (known.includes(name)) return name;
  throw new UsageError(`--provider: "${printable(text)}" is not one of ${known.join(", ")}`);
}
