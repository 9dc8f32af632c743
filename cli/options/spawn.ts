import type { MessageInitShape } from "@bufbuild/protobuf";
import { type Command, Option } from "@commander-js/extra-typings";
import { MAX_HEALTH_RETRIES, MAX_POOL_SIZE } from "../../agent/spec/limits.ts";
import { hostPortsOf, hostPortsText } from "../../agent/spec/ports.ts";
import type {
  HealthCheckSchema,
  VmSpawnRequestSchema,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { VM_PROVIDERS } from "../../runtime/contract/runtimes.ts";
import { commandLine } from "../../runtime/lib/wording/command_line.ts";
import { VM_RUNTIME } from "../../runtime/vm/selection.ts";
import { UsageError } from "../exit.ts";
import { logLimits, parseSecurityOpt, parseUlimit } from "../parse/container_options.ts";
import {
  accumulated,
  collected,
  detachKeysOption,
  envOption,
  grantOption,
  impliedOption,
  jsonOption,
  type OptionsOf,
  parsed,
  switchOption,
  verboseOption,
} from "./mod.ts";
import { mountDataOption } from "./mount_data.ts";
import { onlyFlag } from "./settings.ts";
import { printable } from "../output/mod.ts";
import { parseBackupPolicy } from "../parse/backup.ts";
import { type MountData, parseMount, parseTmpfs, parseVolume } from "../parse/mounts.ts";
import { parseSecret, secretFields } from "../parse/secrets.ts";
import {
  parseBytes,
  parseDomainName,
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
} from "../parse/values.ts";
import { type HacFile, workloadName } from "../parse/hac.ts";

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
  if (options.public && !options.publish?.length) {
    throw new UsageError("--public: it applies to the ports of --publish, and none is given");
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
    publicPorts: options.public ? options.publish?.map((port) => hostPortsText(hostPortsOf(port))) : [],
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
    throw new UsageError(
      `${commandLine`--network ${printable(networkMode)}`} cannot be combined with other networks`,
    );
  }
  return { networkMode };
}

function isNetworkMode(text: string): boolean {
  return /^(host|none|internet-only|container:.+)$/.test(text);
}

function namespaceOption<Flags extends string>(flags: Flags, shared: string) {
  return new Option(flags, `"host" shares the node's ${shared} with the workload`).choices(
    ["host", "private"] as const,
  );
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
    .addOption(switchOption("-d, --detach", "run the container in the background, and print its id"))
    .addOption(
      onlyFlag(
        new Option("--pull <policy>", "when to pull the image; overrides the service's pull_policy").choices(
          ["always", "missing", "never"] as const,
        ),
      ),
    )
    .addOption(impliedOption("--quiet-pull"))
    .option("--no-deps", "do not start the service's dependencies")
    .addOption(mountDataOption())
    .addOption(verboseOption())
    .addOption(
      switchOption(
        "-y, --yes",
        "grant the container the access that it needs outside the project, such as host paths, without asking",
      ),
    )
    .addOption(grantOption())
    .addOption(switchOption("--build", "rebuild the service's image even if it already exists"))
    .addOption(detachKeysOption());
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
      parsed(
        "--image-ref <ref>",
        "image to run, e.g. nginx:1 or registry.example/web@sha256:…",
        parseImageRef,
      ),
    )
    .addOption(parsed("--image <ref>", "the same as --image-ref", parseImageRef))
    .option(
      "--hac <file>",
      "read the image and resources of a microVM from a hac.toml file; flags override the file",
    );
}

/** Adds the command-line options for a workload's environment variables, runtime and standard streams. */
function addProgramOptions(command: Command) {
  return command
    .addOption(envOption())
    .addOption(
      collected(
        "--env-file <file>",
        "read environment variables from this file, as docker run --env-file does",
        (path) => path,
      ),
    )
    .addOption(
      collected(
        "--secret <name[:/path|=VAR]>",
        "give the workload a secret, as a file (default: /run/secrets/NAME) or as the environment variable VAR",
        parseSecret,
      ),
    )
    .option(
      "--runtime <name>",
      "container runtime: runc, crun, runsc (gVisor), vm (a microVM), or the name of a containerd runtime (default: runc)",
    )
    .addOption(
      collected(
        "--runtime-option <K=V>",
        "option for the runtime; vm takes provider=NAME, kernel=PATH, and accelerator=kvm, which forbids emulation",
        parsePair,
      ),
    )
    .addOption(
      new Option(
        "--provider <name>",
        `run the workload in a microVM with this hypervisor: ${
          VM_PROVIDERS.join(", ")
        } (default for --runtime vm: qemu)`,
      ),
    )
    .addOption(
      new Option(
        "--userns <mode>",
        '"host" turns off the user namespace, so that root in the workload is root on the node',
      )
        .choices(["host"] as const),
    )
    .option("-t, --tty", "allocate a terminal")
    .option("-i, --stdin", "keep standard input open for attach");
}

/** Adds the options for the main process, which override the image's configuration. */
function addProcessOptions(command: Command) {
  return command
    .option(
      "--entrypoint <program>",
      "run this program instead of the image's entrypoint and command; an empty value clears the entrypoint",
    )
    .option("-u, --user <user[:group]>", "user to run as: a name from the image, or a uid")
    .addOption(
      collected(
        "--group-add <group>",
        "additional group of the user: a name from the image, or a gid",
        String,
      ),
    )
    .option("-w, --workdir <path>", "working directory of the main process")
    .option(
      "--init",
      "run an init process that forwards signals and reaps zombies; the node needs catatonit or tini",
    )
    .option(
      "--stop-signal <signal>",
      "signal that asks the workload to stop, e.g. SIGQUIT (default: the image's stop signal, or SIGTERM)",
    )
    .addOption(
      parsed(
        "--stop-timeout <duration>",
        "how long to wait for the workload to stop before killing it, e.g. 30s (default: 5s)",
        parseStopTimeout,
      ),
    );
}

/** Adds the options for the privileges of the main process. */
function addSecurityOptions(command: Command) {
  return command
    .addOption(collected("--cap-add <capability>", "add a Linux capability, e.g. NET_ADMIN", (name) => name))
    .addOption(collected("--cap-drop <capability>", "drop a Linux capability, or ALL", (name) => name))
    .option(
      "--privileged",
      "give the workload all capabilities and all devices of the node (in a microVM: of the microVM)",
    )
    .addOption(namespaceOption("--pid <mode>", "process namespace"))
    .addOption(namespaceOption("--ipc <mode>", "shared memory"))
    .addOption(namespaceOption("--uts <mode>", "host name"))
    .addOption(namespaceOption("--cgroupns <mode>", "cgroup namespace"))
    .option("--read-only", "make the root file system read-only; volumes stay writable")
    .addOption(
      collected(
        "--security-opt <key=value>",
        "security option: no-new-privileges=false, seccomp=FILE|unconfined, apparmor=PROFILE|unconfined or systempaths=unconfined",
        parseSecurityOpt,
      ),
    );
}

/** Adds the options for namespaces, devices, kernel limits and the log. */
function addKernelOptions(command: Command) {
  return command
    .addOption(
      collected(
        "--ulimit <name=soft[:hard]>",
        "resource limit (ulimit) for each process, e.g. memlock=-1 for no limit",
        parseUlimit,
      ),
    )
    .addOption(
      collected(
        "--sysctl <K=V>",
        "set a kernel parameter in the workload's network or IPC namespace",
        parsePair,
      ),
    )
    .option("--hostname <name>", "host name inside the workload (default: the workload's name or id)")
    .addOption(
      collected(
        "--network <name>",
        "join this private network, in which workloads reach each other by name; or use the mode host, none, internet-only or container:NAME",
        (text) => isNetworkMode(text) ? text : parseNetworkName(text),
      ),
    )
    .addOption(
      collected(
        "--add-host <name=address>",
        "add an entry to /etc/hosts; host-gateway stands for the node's address",
        (entry) => entry,
      ),
    )
    .addOption(
      collected(
        "--device <path[:path][:rw]|name>",
        "give the workload a device of the node: a path, a directory of devices, or a CDI name such as nvidia.com/gpu=all",
        (text) => text,
      ),
    )
    .addOption(
      collected(
        "--log-opt <K=V>",
        "limit the workload's log files, e.g. max-size=10m and max-file=3 (default: the agent's limits)",
        parsePair,
      ),
    )
    .addOption(
      parsed(
        "--memory-reservation <bytes>",
        "memory that the workload keeps even when the node runs low, e.g. 256m (default: none)",
        parseBytes,
      ),
    );
}

/** Adds the options for placement, name and labels. */
function addPlacementOptions(command: Command) {
  return command
    .addOption(
      parsed(
        "--name <name>",
        "name of the workload, unique in the cluster; commands accept it in place of the id",
        parseName,
      ),
    )
    .addOption(collected("-l, --label <K=V>", "label of the workload, which policies can match", parsePair))
    .option(
      "--policy <file|name>",
      "placement policy to apply in addition to the cluster's policy: a file, or the name of a policy in the agent's --policy-dir",
    )
    .option("--node <name>", "run only on the node with this name or id, and never fail over")
    .addOption(
      collected(
        "--constraint <rule>",
        "run only on nodes that match key=value, key!=value, key=~regexp, or key alone; the key is a tag, node.name, node.id or node.arch",
        (text) => text,
      ),
    )
    .option(
      "--spread <tag>",
      'spread workloads of this image evenly over the values of a node tag, such as zone; "node" spreads them over nodes',
    );
}

/**
 * Adds the flags `--pool`, `--schedule`, `--time-zone`, `--yes`, `--request-id`, `--dry-run` and `--json` to a command that
 * starts a workload.
 */
function addCallOptions(command: Command) {
  return command
    .addOption(
      parsed(
        "--pool <count>",
        "keep this many unused sandboxes ready on each node; by default, each is a microVM that reaches only the internet and has a disk of 1 GiB",
        (text) => parseInteger(text, 1, MAX_POOL_SIZE),
      ),
    )
    .option("--schedule <cron>", 'run the workload on a cron schedule, e.g. "0 3 * * *" or @daily')
    .option("--time-zone <name>", "time zone of --schedule, e.g. Europe/Berlin (default: UTC)")
    .option("-y, --yes", "let the runs of --schedule write to the volumes of others, without asking")
    .option(
      "--request-id <text>",
      "idempotency key: repeating the command with the same key returns the existing workload instead of starting another",
    )
    .option("--dry-run", "show which node would run the workload, without starting it")
    .addOption(jsonOption());
}

/** Adds the options for resource limits, volumes and backups. */
function addResourceOptions(command: Command) {
  return command
    .addOption(
      parsed(
        "--ttl <duration>",
        "remove the workload this long after it starts; `extend` postpones that",
        parseTtl,
      ),
    )
    .addOption(
      parsed(
        "--cpu <count>",
        "CPU limit in vCPUs, e.g. 2 or 0.5 (default: 1); they are reserved only if you give this flag",
        parseMilliCpus,
      ),
    )
    .addOption(
      parsed(
        "-m, --mem <MiB>",
        "memory limit in MiB or with a unit, e.g. 512 or 2g (default: 512)",
        parseMemoryMib,
      ),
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
        "maximum number of open outgoing connections (default: set by the agent's --connection-share)",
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
        "size limit of the workload's root file system and of its volumes, at least 16m, e.g. 10g (default: the node's free space)",
        parseBytes,
      ),
    )
    .addOption(
      parsed(
        "--disk-rate <bytes>",
        "limit disk reads and writes to this many bytes per second, e.g. 50m (default: unlimited)",
        parseBytes,
      ),
    )
    .addOption(parsed("--shm-size <bytes>", "size of /dev/shm, e.g. 256m (default: 64m)", parseBytes))
    .addOption(
      collected(
        "-v, --volume <name:path[:ro]>",
        "mount a persistent volume; append :copies=2 to mirror it on other nodes",
        parseVolume,
      ),
    )
    .addOption(
      collected(
        "--mount <type=…,source=…,target=…>",
        "mount a volume, a host path (bind) or a tmpfs, as with docker run --mount; also takes readonly and size=…",
        parseMount,
      ),
    )
    .addOption(
      collected(
        "--tmpfs <path[:options]>",
        "mount a tmpfs, e.g. /run:exec,size=64m (default options: noexec,nosuid,nodev)",
        parseTmpfs,
      ),
    )
    .addOption(
      parsed(
        "--backup <every=…,stores=…,keep=…>",
        "back up the workload's volumes to other nodes, e.g. every=15m; stores is the number of nodes (default: 1), keep the number of backups (default: 24)",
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
        "serve HTTP through the proxy, which routes by host name, so workloads can share a host port; append /h2c for gRPC",
        (text, previous: Map<number, PortTarget> | undefined) => parsePorts(text, previous),
      ),
    )
    .addOption(
      collected(
        "-p, --publish <[ip:]host:port[/udp]>",
        "publish a TCP or UDP port or port range on every node; append /proxy to send the PROXY protocol header",
        parsePublished,
      ),
    )
    .option(
      "--public",
      "serve the ports of --publish to public addresses on other nodes, even if the workload's node closes them",
    )
    .addOption(
      collected(
        "--domain <name>",
        "also route HTTP requests for this domain to the workload",
        parseDomainName,
      ),
    )
    .addOption(
      parsed(
        "--response-timeout <duration>",
        "how long the proxy waits for the workload to begin a response, e.g. 5m (default: 60s)",
        parseProxyTimeout,
      ),
    )
    .addOption(
      parsed(
        "--idle-timeout <duration>",
        "how long the proxy waits for more data in the middle of a response (default: 60s); not for event streams and WebSockets",
        parseProxyTimeout,
      ),
    )
    .addOption(
      parsed(
        "--sleep-after <duration>",
        "stop the workload after this long without requests; the next request starts it again (default: never)",
        parseSleepAfter,
      ),
    )
    .addOption(
      collected("--dns <address>", "DNS server for the workload (default: the node's)", parseIpv4Address),
    )
    .addOption(
      collected("--dns-search <domain>", "DNS search domain for the workload (default: the node's)", String),
    );
}

/** Adds the options for restarts and health checks. */
function addHealthOptions(command: Command) {
  return command
    .addOption(
      parsed(
        "--restart <policy>",
        "when to restart the workload after it exits: no, on-failure[:N] or always (default: on-failure)",
        parseRestart,
      ),
    )
    .option(
      "--health-cmd <command>",
      "shell command that checks the workload's health; exit code 0 means healthy",
    )
    .option(
      "--health-http <path>",
      "check the workload's health with a GET request for this path on its first port; status 200 to 399 means healthy",
    )
    .addOption(
      parsed("--health-interval <duration>", "time between health checks (default: 30s)", parseHealthTime),
    )
    .addOption(
      parsed(
        "--health-timeout <duration>",
        "how long one health check may take (default: 30s)",
        parseHealthTime,
      ),
    )
    .addOption(
      parsed(
        "--health-retries <count>",
        "number of failed health checks in a row that make the workload unhealthy (default: 3)",
        (text) => parseInteger(text, 1, MAX_HEALTH_RETRIES),
      ),
    )
    .addOption(
      parsed(
        "--health-start-period <duration>",
        "time after the start during which failed health checks do not count (default: one --health-interval)",
        parseHealthTime,
      ),
    )
    .addOption(
      parsed(
        "--health-start-interval <duration>",
        "maximum time between health checks until the first one succeeds (default: 5s)",
        parseHealthTime,
      ),
    )
    .addOption(
      new Option(
        "--health-on-failure <action>",
        "what to do when the workload becomes unhealthy (default: none)",
      )
        .choices(["none", "restart"] as const),
    )
    .option("--no-healthcheck", "disable the image's health check");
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
  if (provider && implied && name !== implied) {
    throw new UsageError(
      `${commandLine`--provider ${provider}`} means ${commandLine`--runtime ${implied}`}; omit one of the two flags`,
    );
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

/** Parses `--provider`. Also accepts the upstream program's values `cloudhypervisor` and `runc`. */
function parseProvider(text: string): string {
  const known = [...VM_PROVIDERS, "runc"];
  const name = text === "cloudhypervisor" ? "cloud-hypervisor" : text;
  if (known.includes(name)) return name;
  throw new UsageError(`--provider: "${printable(text)}" is not one of ${known.join(", ")}`);
}
