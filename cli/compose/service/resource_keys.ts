import { MAX_PIDS } from "../../../agent/spec/container_options.ts";
import { MIN_MEMORY_MIB } from "../../../agent/spec/limits.ts";
import { logLimits } from "../../commands/workloads/spawn_options.ts";
import { printable } from "../../output/mod.ts";
import { parseBytes, parseInteger, parseMilliCpus } from "../../parse/values.ts";
import {
  entriesOf,
  entryOf,
  invalid,
  isNull,
  itemsOf,
  parsedBy,
  requiredEntry,
  textOf,
  type Value,
} from "../value.ts";
import { gpusOf } from "./security_keys.ts";
import { type KeyReaders, type ServiceDraft, setLimit } from "./service_draft.ts";

const MEBIBYTE = 1_048_576;
/** Maximum number of replicas of a service. */
const MAX_REPLICAS = 1_000;

/** Restart policies by the value of `restart` or of `condition` in `deploy.restart_policy`. */
const RESTART_POLICIES: Readonly<Record<string, string>> = {
  any: "always",
  always: "always",
  "unless-stopped": "always",
  "on-failure": "on-failure",
  none: "no",
  no: "no",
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
  logging(value, { project, template }) {
    const driver = entryOf(value, "driver");
    const options = entriesOf(entryOf(value, "options"));
    const isFile = driver === undefined || ["json-file", "local"].includes(textOf(driver));
    if (!isFile) {
      project.notes.add(
        value,
        `the nodes keep the log instead of ${textOf(driver!)}; \`hypercore logs\` prints it`,
      );
    }
    const limits = [...options].filter(([key]) => ["max-size", "max-file"].includes(key));
    const others = [...options.keys()].filter((key) => !["max-size", "max-file"].includes(key));
    if (isFile && others.length > 0) project.notes.add(value, `${others.join(" and ")} have no effect`);
    // Without max-size Docker ignores max-file.
    if (!options.has("max-size")) return;
    try {
      Object.assign(template, logLimits(limits.map(([key, entry]) => [key, textOf(entry)])));
    } catch (error) {
      throw invalid(value, (error as Error).message.replace(/^--log-opt: /, ""), { cause: error });
    }
  },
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
  mode(value) {
    if (textOf(value) !== "replicated") {
      throw invalid(value, "only services with a number of replicas are supported, not one per node");
    }
  },
  endpoint_mode() {},
  labels(value, { project }) {
    project.notes.add(value, "they have no effect; policies select by the service's own labels");
  },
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
      else draft.project.notes.add(entry, "only memory and devices can be reserved");
    }
  },
  restart_policy(value, { project, template }) {
    const condition = entryOf(value, "condition");
    const attempts = entryOf(value, "max_attempts");
    const text = condition === undefined ? "any" : textOf(condition);
    if (!Object.hasOwn(RESTART_POLICIES, text)) {
      throw invalid(condition!, `"${printable(text)}" is none of none, on-failure and any`);
    }
    const policy = RESTART_POLICIES[text];
    template.restart = policy;
    if (policy === "on-failure" && attempts !== undefined) {
      template.restart += `:${parsedBy(attempts, (count) => parseInteger(count, 1, 1_000_000))}`;
    }
    for (const key of ["delay", "window"]) {
      const entry = entryOf(value, key);
      if (entry !== undefined) project.notes.add(entry, "the time between restarts grows from 1 s to 5 min");
    }
  },
  placement(value, { project, template }) {
    for (const item of itemsOf(entryOf(value, "constraints"))) {
      const constraint = constraintOf(item);
      if (constraint === undefined) project.notes.add(item, "it has no effect, because all nodes are equal");
      else template.constraints.push(constraint);
    }
    for (const item of itemsOf(entryOf(value, "preferences"))) {
      const spread = requiredEntry(item, "spread");
      template.spread = textOf(spread).replace(/^node\.labels\.|^engine\.labels\./, "");
    }
  },
  update_config(value, { project, service }) {
    for (const [key, entry] of entriesOf(value)) {
      if (key === "order") service.stopFirst = textOf(entry) === "stop-first";
      else {project.notes.add(
          entry,
          "updates start all new replicas, and switch to them when all are healthy",
        );}
    }
  },
  rollback_config(value, { project }) {
    project.notes.add(value, "a failed update leaves the earlier version running");
  },
};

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
  return /^0[kmgt]?b?$/i.test(textOf(value)) ? 0 : parsedBy(value, parseBytes);
}

function readCpus(value: Value, draft: ServiceDraft): void {
  const text = textOf(value);
  if (/^0(\.0*)?$/.test(text)) return;
  const milliCpus = parsedBy(
    { ...value, kind: "scalar", value: text.replace(/(\.\d{3})\d+$/, "$1") },
    parseMilliCpus,
  );
  setLimit(draft, "cores", { value, limit: Math.ceil(milliCpus / 1000) });
  if (milliCpus % 1000 !== 0) setLimit(draft, "milliCpus", { value, limit: milliCpus });
}

function readPids(value: Value, draft: ServiceDraft): void {
  const text = textOf(value);
  const limit = text === "-1" || text === "0"
    ? MAX_PIDS
    : parsedBy(value, (count) => parseInteger(count, 1, MAX_PIDS));
  setLimit(draft, "pidsLimit", { value, limit });
}

function readReplicas(value: Value, { service }: ServiceDraft): void {
  const count = parsedBy(value, (text) => parseInteger(text, 0, MAX_REPLICAS));
  if (service.replicas !== 0 && service.replicas !== count) {
    throw invalid(value, "scale and deploy.replicas have different values");
  }
  service.replicas = count;
  service.isDisabled = count === 0;
}

/**
 * Converts a placement constraint of Docker Swarm to this cluster's syntax. Returns undefined for `node.role`, because nodes have
 * no roles.
 */
function constraintOf(value: Value): string | undefined {
  const [, key, operator, expected] = /^([\w.-]+)\s*(==|!=)\s*(.*)$/.exec(textOf(value).trim()) ?? [];
  if (key === undefined) throw invalid(value, "it must be KEY==VALUE or KEY!=VALUE");
  if (key === "node.role") return undefined;
  const names: Record<string, string> = {
    "node.hostname": "node.name",
    "node.id": "node.id",
    "node.platform.arch": "node.arch",
  };
  const name = names[key] ?? /^(?:node|engine)\.labels\.(.+)$/.exec(key)?.[1];
  if (name === undefined) throw invalid(value, `nodes have no ${key}`);
  return `${name}${operator === "==" ? "=" : "!="}${expected === "x86_64" ? "amd64" : expected}`;
}
