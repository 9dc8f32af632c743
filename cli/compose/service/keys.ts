import { resolve } from "node:path";
import { create } from "@bufbuild/protobuf";
import type { LineError } from "../../../runtime/lib/text_files/decode.ts";
import { MAX_PIDS } from "../../../agent/spec/container_options.ts";
import { MAX_GRACE_MS, MIN_MEMORY_MIB } from "../../../agent/spec/limits.ts";
import { RuntimeSelectionSchema, UlimitSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { UsageError } from "../../exit.ts";
import { printable } from "../../output/mod.ts";
import { parseSecurityOpt, parseUlimit, securityRequest } from "../../parse/container_options.ts";
import { parseDuration } from "../../parse/duration.ts";
import {
  parseBytes,
  parseEnvEntry,
  parseImageRef,
  parseInteger,
  parseMilliCpus,
  parseRestart,
} from "../../parse/values.ts";
import { statOf } from "../local_files.ts";
import { type Lookup, parseRawVariableFile, parseVariableFile } from "../model/variables.ts";
import type { NoteKind } from "../../output/notes.ts";
import type { Notes } from "../notes.ts";
import {
  booleanOf,
  entriesOf,
  entryOf,
  invalid,
  isNull,
  itemsOf,
  parsedBy,
  requiredEntry,
  textOf,
  textsOf,
  type Value,
} from "../value.ts";
import { readLogging } from "./logging.ts";
import { NO_CHOICE_OF_INTERFACE } from "./network_keys.ts";
import { readDeployLabels, readLabels } from "./labels.ts";
import { type KeyReaders, type ServiceDraft, setLimit } from "../service_draft.ts";
import { shellWords } from "./shell_words.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";

const MEBIBYTE = 1_048_576;

/** Maximum number of replicas of a service. */
const MAX_REPLICAS = 1_000;

/** Device name in the Container Device Interface (CDI) that stands for all NVIDIA GPUs of a node. */
const ALL_GPUS = "nvidia.com/gpu=all";

/** Restart policies by the value of `restart` or of `condition` in `deploy.restart_policy`. */
const RESTART_POLICIES: Readonly<Record<string, string>> = {
  any: "always",
  always: "always",
  "unless-stopped": "always",
  "on-failure": "on-failure",
  none: "no",
  no: "no",
};

/** Architectures of nodes, by the names that Docker accepts for them. */
const ARCHITECTURES: ReadonlyMap<string, string> = new Map([
  ...["amd64", "amd64/v1", "x86_64", "x86-64"].map((name) => [name, "amd64"] as const),
  ...["arm64", "arm64/v8", "aarch64"].map((name) => [name, "arm64"] as const),
]);

/** Readers for the Compose keys that configure a service's image and main process. */
export const PROCESS_KEYS: KeyReaders = {
  image(value, { template }) {
    template.imageRef = parsedBy(value, parseImageRef);
  },
  command(value, { project, template }) {
    template.args = wordsOf(value, project.notes);
  },
  entrypoint(value, { project, template }) {
    const words = wordsOf(value, project.notes);
    template.entrypoint = words.length === 0 ? [""] : words;
  },
  environment: readEnvironment,
  env_file(value, draft) {
    if (entryOf(draft.section, "environment") === undefined) readEnvironment(value, draft);
  },
  user(value, { project, template }) {
    const text = textOf(value);
    // Accept an empty user or group, which results from unset variables in "${UID}:${GID}". An empty user
    // means root, and an empty group is dropped.
    template.user = text.replace(/^:/, "0:").replace(/^([^:]+):$/, "$1");
    if (text.startsWith(":")) {
      project.notes.exposure(value, "the user is empty, so the service runs as root, as in Docker");
    }
  },
  group_add(value, { template }) {
    template.groupAdd = textsOf(value);
  },
  working_dir(value, { template }) {
    template.workingDir = textOf(value);
  },
  hostname(value, { project, template }) {
    template.hostname = textOf(value).replace(/^\.|\.$/g, "");
    if (template.hostname !== textOf(value)) project.notes.detail(value, "a dot at either end is left out");
  },
  init(value, { template }) {
    template.init = booleanOf(value);
  },
  tty(value, { template }) {
    template.tty = booleanOf(value);
  },
  stdin_open(value, { template }) {
    template.stdin = booleanOf(value);
  },
  stop_signal(value, { template }) {
    template.stopSignal = textOf(value);
  },
  stop_grace_period(value, { project, template }) {
    const ms = parsedBy(value, (text) => parseDuration(text, { minMs: 0, maxMs: 366 * 86_400_000 }));
    template.stopGraceMs = Math.min(ms, MAX_GRACE_MS);
    if (ms > MAX_GRACE_MS) {
      project.notes.detail(value, `a service gets at most ${MAX_GRACE_MS / 60_000} minutes to stop`);
    }
  },
  restart(value, { section, template }) {
    // Read `false` as "no", because tools that rewrite YAML make that change. Also drop the suffix ":0",
    // because in Docker 0 attempts means no limit.
    const policy = parsedBy(value, (text) => parseRestart(text === "false" ? "no" : text.replace(/:0$/, "")));
    // Use the key `restart` only if `deploy.restart_policy` is absent, which takes precedence as in Docker
    // Compose.
    if (entryOf(entryOf(section, "deploy"), "restart_policy") === undefined) template.restart = policy;
  },
  platform(value, { template }) {
    const name = textOf(value).toLowerCase().replace(/^linux(\/|$)/, "");
    if (name === "") return;
    const architecture = ARCHITECTURES.get(name);
    if (architecture === undefined) {
      throw invalid(value, `"${printable(textOf(value))}" is neither linux/amd64 nor linux/arm64`);
    }
    template.constraints.push(`node.arch=${architecture}`);
  },
  isolation(value) {
    if (textOf(value) !== "default") throw invalid(value, "only services for Linux are supported");
  },
  labels: readLabels,
};

/** Readers for the Compose keys that configure a service's privileges, kernel limits and devices. */
export const SECURITY_KEYS: KeyReaders = {
  cap_add(value, { template }) {
    template.capAdd = textsOf(value);
  },
  cap_drop(value, { template }) {
    template.capDrop = textsOf(value);
  },
  read_only(value, { template }) {
    template.readOnly = booleanOf(value);
  },
  privileged(value, { template }) {
    template.privileged = booleanOf(value);
  },
  userns_mode(value, { template }) {
    if (textOf(value) !== "host") throw invalid(value, 'it can only be "host"');
    template.userns = "host";
  },
  security_opt(value, { project, template }) {
    const options = itemsOf(value).filter((item) => {
      const isLabel = /^label[:=]/.test(textOf(item));
      if (isLabel) project.notes.detail(item, "SELinux labels have no effect");
      return !isLabel;
    });
    const readTextFile = (path: string) =>
      project.reaches.readText(project.reaches.file(resolve(value.source.folder, path), value.path), path);
    try {
      Object.assign(
        template,
        securityRequest(options.map((item) => parsedBy(item, parseSecurityOpt)), { readTextFile }),
      );
    } catch (error) {
      throw invalid(value, error instanceof UsageError ? error.reason : reasonOf(error), { cause: error });
    }
  },
  ulimits(value, { template }) {
    for (const [name, limit] of entriesOf(value)) {
      const [soft, hard] = limit.kind === "mapping"
        ? ["soft", "hard"].map((key) => requiredEntry(limit, key))
        : [limit, limit];
      const text = `${name}=${textOf(soft)}:${textOf(hard)}`;
      template.ulimits.push(
        create(UlimitSchema, parsedBy({ ...limit, kind: "scalar", value: text }, parseUlimit)),
      );
    }
  },
  sysctls(value, { template }) {
    for (const [name, entry] of entriesOf(value)) template.sysctls[name] = isNull(entry) ? "" : textOf(entry);
  },
  devices(value, { template }) {
    for (const item of itemsOf(value)) {
      if (item.kind !== "mapping") template.devices.push(textOf(item).replace(/\/+(?=:|$)/g, ""));
      else {
        const source = textOf(requiredEntry(item, "source"));
        const target = entryOf(item, "target");
        const permissions = entryOf(item, "permissions");
        template.devices.push(
          [
            source,
            target === undefined ? source : textOf(target),
            ...permissions ? [textOf(permissions)] : [],
          ].join(":"),
        );
      }
    }
  },
  gpus(value, { template }) {
    if (value.kind === "scalar") {
      if (textOf(value) !== "all") throw invalid(value, 'it must be "all" or a list');
      template.devices.push(ALL_GPUS);
    } else template.devices.push(...itemsOf(value).flatMap(gpusOf));
  },
  runtime(value, { template }) {
    const name = textOf(value);
    // Treat `runtime: nvidia` as a request for all GPUs. NVIDIA's runtime itself is not needed, because the
    // Container Device Interface (CDI) passes the GPUs to the container.
    if (name === "nvidia") template.devices.push(ALL_GPUS);
    else template.runtime = create(RuntimeSelectionSchema, { name });
  },
};

/** Readers for the Compose keys that configure a service's limits, log and replicas. */
export const RESOURCE_KEYS: KeyReaders = {
  mem_limit: readMemory,
  mem_reservation: readReservation,
  cpus: readCpus,
  pids_limit: readPids,
  shm_size(value, { template }) {
    template.shmSizeBytes = BigInt(sizeOf(value));
  },
  scale: readReplicas,
  logging: readLogging,
  deploy(value, draft) {
    for (const [key, entry] of entriesOf(value)) {
      if (isNull(entry) || key.startsWith("x-")) continue;
      const read = Object.hasOwn(DEPLOY_KEYS, key) ? DEPLOY_KEYS[key] : undefined;
      if (read === undefined) throw invalid(entry, "there is no such key in Compose");
      read(entry, draft);
    }
  },
};

/** Readers for the keys of `deploy`. */
export const DEPLOY_KEYS: KeyReaders = {
  replicas: readReplicas,
  mode(value, { project, service }) {
    const [, mode, job] = /^(replicated|global)(-job)?$/.exec(textOf(value)) ?? [];
    if (mode === undefined) throw invalid(value, "it must be replicated or global");
    service.isGlobal = mode === "global";
    if (job !== undefined) {
      project.notes.action(
        value,
        `it is treated as ${mode}; the restart policy decides whether a replica completes`,
      );
    }
  },
  endpoint_mode() {},
  labels: readDeployLabels,
  resources(value, draft) {
    for (const [key, entry] of entriesOf(entryOf(value, "limits"))) {
      if (key === "memory") readMemory(entry, draft);
      else if (key === "cpus") readCpus(entry, draft);
      else if (key === "pids") readPids(entry, draft);
      else throw invalid(entry, "there is no such limit");
    }
    for (const [key, entry] of entriesOf(entryOf(value, "reservations"))) {
      if (key === "memory") readReservation(entry, draft);
      else if (key === "devices") draft.template.devices.push(...itemsOf(entry).flatMap(gpusOf));
      else draft.project.notes.detail(entry, "only memory and devices can be reserved");
    }
  },
  restart_policy(value, { project, template }) {
    const condition = entryOf(value, "condition");
    const attempts = entryOf(value, "max_attempts");
    const text = condition === undefined ? "any" : textOf(condition);
    if (!Object.hasOwn(RESTART_POLICIES, text)) {
      throw invalid(condition!, `"${printable(text)}" is not valid; use none, on-failure or any`);
    }
    const policy = RESTART_POLICIES[text];
    template.restart = policy;
    if (policy === "on-failure" && attempts !== undefined && textOf(attempts) !== "0") {
      template.restart += `:${parsedBy(attempts, (count) => parseInteger(count, 1, 1_000_000))}`;
    }
    for (const key of ["delay", "window"]) {
      const entry = entryOf(value, key);
      if (entry !== undefined) {
        project.notes.detail(entry, "it has no effect; the time between restarts grows from 1 s to 1 min");
      }
    }
  },
  placement(value, { project, template }) {
    for (const item of itemsOf(entryOf(value, "constraints"))) {
      const constraint = constraintOf(item);
      if (constraint === undefined) {
        project.notes.detail(item, "it has no effect: all nodes run Linux, and none is a manager or worker");
      } else template.constraints.push(constraint);
    }
    for (const item of itemsOf(entryOf(value, "preferences"))) {
      const spread = requiredEntry(item, "spread");
      template.spread = textOf(spread).replace(/^node\.labels\.|^engine\.labels\./, "");
    }
  },
  update_config(value, { project, service }) {
    service.updateParallelism = 1;
    for (const [key, entry] of entriesOf(value)) {
      if (isNull(entry) || key.startsWith("x-")) continue;
      if (key === "order") {
        service.stopFirst = textOf(entry) === "stop-first";
        service.startFirst = textOf(entry) === "start-first";
      } else if (key === "parallelism") {
        service.updateParallelism = parsedBy(entry, (text) => parseInteger(text, 0, 1_000_000));
      } else if (key === "delay") {
        service.updateDelayMs = parsedBy(
          entry,
          (text) => parseDuration(text, { minMs: 0, maxMs: 24 * 3_600_000 }),
        );
      } else if (key !== "failure_action" || textOf(entry) !== "rollback") {
        project.notes.detail(
          entry,
          "it has no effect; an update is rolled back as soon as one new replica fails, unless it may have changed data",
        );
      }
    }
  },
  rollback_config(value, { project }) {
    project.notes.detail(
      value,
      "it has no effect; a failed update is rolled back automatically, unless it may have changed data",
    );
  },
};

/**
 * CPU limits that are ignored, each with a note for the user. The service works without them, but may take
 * CPU time from other services.
 */
const IGNORED_CPU_LIMITS: Readonly<Record<string, string>> = {
  cpu_count: "it has no effect; use cpus to limit CPU time",
  cpu_percent: "it has no effect; use cpus to limit CPU time",
  cpu_quota: "it has no effect; use cpus to limit CPU time",
  cpuset: "it has no effect; use cpus to limit CPU time",
};

/** The Compose service keys that are ignored, each with a note for the user. Services work without them. */
const WITHOUT_EFFECT: Readonly<Record<string, string>> = {
  annotations: "they have no effect",
  attach: "it has no effect; `hypercore logs -f` follows the output",
  blkio_config: "it has no effect",
  cgroup_parent: "it has no effect",
  cpu_period: "it has no effect; use cpus to limit CPU time",
  cpu_rt_period: "it has no effect",
  cpu_rt_runtime: "it has no effect",
  cpu_shares: "it has no effect; use cpus to limit CPU time",
  develop: "it has no effect",
  dns_opt: "they have no effect",
  mem_swappiness: "it has no effect; services do not swap",
  memswap_limit: "it has no effect; services do not swap",
  oom_kill_disable: "it has no effect",
  oom_score_adj: "it has no effect; use mem_reservation to protect a service's memory",
  storage_opt: "it has no effect",
};

/**
 * The Compose service keys that are rejected, each with the reason. If they were ignored, the service would
 * not work as its author expects.
 */
const REFUSED: Readonly<Record<string, string>> = {
  credential_spec: "only services for Linux are supported",
  device_cgroup_rules: "rules for devices are not supported; list the devices or their directory in devices",
  domainname: "it is not supported; write the whole name in hostname, such as mail.example.org",
  label_file: "it is not supported; write the labels in labels",
  mac_address: NO_CHOICE_OF_INTERFACE,
  models: "language models are not supported",
  post_start: "post_start hooks are not supported",
  pre_start: "pre_start hooks are not supported",
  pre_stop: "pre_stop hooks are not supported",
  provider: "only services with an image are supported",
  umask: "it is not supported; run umask in the service's entrypoint",
  use_api_socket: "services cannot access the container engine's API socket",
};

/** Readers for unsupported keys of Compose: they ignore the key with a note, or reject it. */
export const OTHER_KEYS: KeyReaders = {
  ...ignoredKeys("action", IGNORED_CPU_LIMITS),
  ...ignoredKeys("detail", WITHOUT_EFFECT),
  ...Object.fromEntries(
    Object.entries(REFUSED).map(([key, reason]): [string, KeyReaders[string]] => [key, (value) => {
      if (value.kind !== "list" || value.items.length > 0) throw invalid(value, reason);
    }]),
  ),
};

function ignoredKeys(
  kind: Exclude<NoteKind, "problem">,
  texts: Readonly<Record<string, string>>,
): KeyReaders {
  return Object.fromEntries(
    Object.entries(texts).map(([key, text]): [string, KeyReaders[string]] => [
      key,
      (value, { project }) => project.notes[kind](value, text),
    ]),
  );
}

/** Returns the words of a command. A string is split as Docker Compose does; a list is used unchanged. */
function wordsOf(value: Value, notes: Notes): string[] {
  if (value.kind === "list") return value.items.map(textOf);
  const { words, operator } = parsedBy(value, shellWords);
  if (operator !== undefined) {
    notes.action(
      value,
      `the command is cut off at the first "${operator}", as in Docker Compose; quote that, or run a shell: sh -c '…'`,
    );
  }
  return words;
}

/**
 * Matches the variable names that result from `NAME = VALUE`, `NAME: VALUE` or `export NAME=VALUE` in a list. No
 * program reads a variable by such a name, in Docker either.
 */
const MISTYPED_ASSIGNMENT = /^ | $|: |^export |[^\S ]/;

/** Reads `env_file` and `environment`. Variables in `environment` take precedence. */
function readEnvironment(_: Value, { section, project, template }: ServiceDraft): void {
  const variables = new Map<string, string>();
  const own = entriesOf(entryOf(section, "environment"));
  for (const item of itemsOf(entryOf(section, "env_file"))) {
    const lookup: Lookup = (name) => {
      const value = own.get(name);
      return project.variables.get(name, item.path) ?? (value && valueOfVariable(name, value));
    };
    const read = readFile(item, { lookup, before: variables, project });
    for (const [name, text] of read) variables.set(name, text);
  }
  for (const [name, value] of own) {
    if (/\s/.test(name) && (isNull(value) || MISTYPED_ASSIGNMENT.test(name))) {
      project.notes.action(value, "the variable is left out, because its name has a space; write NAME=VALUE");
      continue;
    }
    const text = valueOfVariable(name, value);
    if (text !== undefined) variables.set(name, text);
    else {
      variables.delete(name);
      project.notes.detail(value, "a variable without a value keeps the image's value, if there is one");
    }
    try {
      parseEnvEntry(`${name}=${text ?? ""}`);
    } catch (error) {
      throw invalid(value, (error as Error).message, { cause: error });
    }
  }
  template.env = [...variables].map(([name, text]) => `${name}=${text}`);
}

/** Returns the value of an entry of `environment`. An entry without one takes it from the variables of its file's project. */
function valueOfVariable(name: string, entry: Value): string | undefined {
  return isNull(entry) ? entry.source.variables.get(name, entry.path) : textOf(entry);
}

function readFile(
  item: Value,
  { lookup, before, project: { reaches, variables } }: {
    lookup: Lookup;
    before: ReadonlyMap<string, string>;
    project: ServiceDraft["project"];
  },
): ReadonlyMap<string, string> {
  const isLong = item.kind === "mapping";
  const path = isLong ? entryOf(item, "path") : item;
  if (path === undefined) throw invalid(item, "path is missing");
  const required = isLong ? entryOf(item, "required") : undefined;
  const format = isLong ? entryOf(item, "format") : undefined;
  if (format !== undefined && textOf(format) !== "raw") {
    throw invalid(format, "the format must be raw, or omitted");
  }
  const file = variables.localPath(textOf(path), item);
  if (file !== "/dev/stdin") reaches.source(file); // Record the env file as an input of the deployment even if it is missing, because creating it would change the deployment.
  if (required !== undefined && !booleanOf(required) && statOf(file) === undefined) return new Map();
  let text: string;
  try {
    text = reaches.readText(reaches.file(file, item.path), textOf(path));
  } catch (error) {
    throw invalid(path, (error as Error).message, { cause: error });
  }
  try {
    return format === undefined
      ? parseVariableFile(text, lookup, before)
      : parseRawVariableFile(text, lookup);
  } catch (error) {
    throw new UsageError((error as LineError).messageIn(printable(textOf(path))), { cause: error });
  }
}

/**
 * Returns the CDI device names (Container Device Interface) of the GPUs that a device request selects. Device requests are items of
 * `gpus` or `deploy.resources.reservations.devices`.
 */
function gpusOf(request: Value): string[] {
  const driver = entryOf(request, "driver");
  const capabilities = entryOf(request, "capabilities");
  const isGpu = capabilities === undefined || textsOf(capabilities).includes("gpu");
  if (driver !== undefined && textOf(driver) === "cdi") return textsOf(requiredEntry(request, "device_ids"));
  if (!isGpu || (driver !== undefined && textOf(driver) !== "nvidia")) {
    throw invalid(
      request,
      "only GPUs with the driver nvidia, and devices with the driver cdi, can be reserved",
    );
  }
  const ids = entryOf(request, "device_ids");
  if (ids !== undefined) return textsOf(ids).map((id) => `nvidia.com/gpu=${printable(id)}`);
  const count = entryOf(request, "count");
  const text = count === undefined ? "all" : textOf(count);
  if (text === "all" || text === "-1") return [ALL_GPUS];
  if (!/^[1-9][0-9]?$/.test(text)) throw invalid(count!, "it must be a number or all");
  return Array.from({ length: Number(text) }, (_, index) => `nvidia.com/gpu=${index}`);
}

function readMemory(value: Value, draft: ServiceDraft): void {
  const bytes = textOf(value) === "-1" ? 0 : sizeOf(value);
  if (bytes === 0) return;
  setLimit(draft, "memory", { value, limit: Math.max(MIN_MEMORY_MIB, Math.ceil(bytes / MEBIBYTE)) });
}

function readReservation(value: Value, { template }: ServiceDraft): void {
  template.memoryReservationBytes = BigInt(sizeOf(value));
}

/** Parses a size in bytes. Zero selects the default, as in Docker. */
function sizeOf(value: Value): number {
  return /^0 ?[kmgt]?i?b?$/i.test(textOf(value)) ? 0 : parsedBy(value, parseBytes);
}

function readCpus(value: Value, draft: ServiceDraft): void {
  const text = textOf(value);
  if (/^0(\.0*)?$/.test(text)) return;
  const milliCpus = parsedBy(
    { ...value, kind: "scalar", value: text.replace(/^\./, "0.").replace(/(\.\d{3})\d+$/, "$1") },
    parseMilliCpus,
  );
  setLimit(draft, "cores", { value, limit: Math.ceil(milliCpus / 1000) });
  if (milliCpus % 1000 !== 0) setLimit(draft, "milliCpus", { value, limit: milliCpus });
}

function readPids(value: Value, draft: ServiceDraft): void {
  const text = textOf(value);
  if (text === "-1" || text === "0") return;
  const limit = parsedBy(value, (count) => parseInteger(count, 1, MAX_PIDS));
  setLimit(draft, "pidsLimit", { value, limit });
}

function readReplicas(value: Value, { service }: ServiceDraft): void {
  const count = parsedBy(value, (text) => parseInteger(text, 0, MAX_REPLICAS));
  if (service.replicas !== undefined && service.replicas !== count) {
    throw invalid(value, "scale and deploy.replicas have different values");
  }
  service.replicas = count;
  service.isDisabled = count === 0;
}

/**
 * Converts a Docker Swarm placement constraint to Hypercore's syntax. Returns undefined for a constraint that
 * makes no difference between nodes, such as `node.role`.
 */
function constraintOf(value: Value): string | undefined {
  const [, key, operator, expected] = /^([\w.-]+)\s*(==|!=)\s*(.*)$/.exec(textOf(value).trim()) ?? [];
  if (key === undefined) throw invalid(value, "it must be KEY==VALUE or KEY!=VALUE");
  if (key === "node.role" || `${key}${operator}${expected}` === "node.platform.os==linux") return undefined;
  const names: Record<string, string> = {
    "node.hostname": "node.name",
    "node.id": "node.id",
    "node.platform.arch": "node.arch",
  };
  const name = names[key] ?? /^(?:node|engine)\.labels\.(.+)$/.exec(key)?.[1];
  if (name === undefined) throw invalid(value, `nodes have no ${key}`);
  return `${name}${operator === "==" ? "=" : "!="}${
    name === "node.arch" && ARCHITECTURES.get(expected) || expected
  }`;
}
