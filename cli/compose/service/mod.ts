/**
 * Converts one service of the Compose model to a `Service` with its spawn request.
 * Each key has a reader in `SERVICE_KEYS`, grouped by subject in the other files; the readers fill in a `ServiceDraft`.
 * The result is validated by the rules of the agents, and errors name the position of the key.
 */

import { create } from "@bufbuild/protobuf";
import { parseSpawn } from "../../../agent/spec/mod.ts";
import { takesOnlyCopies } from "../../../agent/spec/vm.ts";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ServiceSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { printable } from "../../output/mod.ts";
import { CONTENT_KEYS } from "./content_keys.ts";
import { readDependencies } from "../dependencies.ts";
import { addDockerNames } from "./docker_names.ts";
import { readExtension } from "./extension.ts";
import { readHealthCheck } from "./health.ts";
import { completeNamespaces, NAMESPACE_KEYS } from "./namespace_keys.ts";
import { completeNetworks, NETWORK_KEYS } from "./network_keys.ts";
import { OTHER_KEYS, PROCESS_KEYS, RESOURCE_KEYS, SECURITY_KEYS } from "./keys.ts";
import { completeDirectories } from "./pinned_directories.ts";
import { PULL_KEYS } from "./pull_policy.ts";
import type { KeyReaders, Project, ServiceDraft } from "../service_draft.ts";
import { entriesOf, entryOf, invalid, isNull, type Value } from "../value.ts";
import { readTmpfs } from "./volume_entry.ts";
import { readVolumes } from "./volumes.ts";
import { inheritVolumes } from "./volumes_from.ts";
import { serviceNameOf } from "../../parse/values.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";

/** Readers for the keys of a service in Compose. */
export const SERVICE_KEYS: KeyReaders = {
  ...PROCESS_KEYS,
  ...SECURITY_KEYS,
  ...RESOURCE_KEYS,
  ...NETWORK_KEYS,
  ...NAMESPACE_KEYS,
  ...CONTENT_KEYS,
  ...PULL_KEYS,
  ...OTHER_KEYS,
  healthcheck: readHealthCheck,
  volumes: readVolumes,
  volumes_from() {}, // Nothing to do here: `inheritVolumes` handles this Compose key later.
  tmpfs: readTmpfs,
  depends_on: readDependencies,
  build() {}, // Nothing to do here: `readApplication` handles this Compose key later.
  profiles() {},
};

/** Docker's default grace period between the stop signal and SIGKILL, in milliseconds. */
const DOCKER_GRACE_MS = 10_000;

/** Converts a service of the Compose files. Throws an error with the position of the first invalid key. */
export function readService(key: string, { section, project }: { section: Value; project: Project }) {
  const name = parseServiceName(key, section);
  const template = create(VmSpawnRequestSchema, { stopGraceMs: DOCKER_GRACE_MS, exceedsDefaults: true });
  const service = create(ServiceSchema, { name, template });
  const draft: ServiceDraft = { project, section, service, template };
  for (const [entryKey, value] of entriesOf(section)) {
    if (entryKey.startsWith("x-") || isNull(value)) continue;
    const read = Object.hasOwn(SERVICE_KEYS, entryKey) ? SERVICE_KEYS[entryKey] : undefined;
    if (read === undefined) throw invalid(value, "there is no such key in Compose");
    read(value, draft);
  }
  inheritVolumes(draft, parseServiceName);
  const extension = entryOf(section, "x-hypercore");
  if (extension !== undefined) readExtension(extension, draft);
  completeNetworks(draft, key);
  addDockerNames(draft, key);
  completeNamespaces(draft);
  completeDirectories(draft);
  if (template.imageRef === "" && entryOf(section, "build") === undefined) {
    throw invalid(section, "it has neither image nor build");
  }
  template.imageRef ||= `${project.name}-${name}`;
  checkTemplate(draft);
  return service;
}

/** Validates a service's name, and converts it to a DNS label. */
function parseServiceName(key: string, section: Value): string {
  const name = serviceNameOf(key);
  if (/^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$/.test(name)) return name;
  throw invalid(section, `"${printable(key)}" is not a valid service name; use letters, digits, - and _`);
}

/** Maps fields of a spawn request to Compose keys, where the names differ. */
const KEYS_OF_FIELDS: Readonly<Record<string, string>> = {
  args: "command",
  backup: "x-hypercore",
  domains: "x-hypercore",
  env: "environment",
  health: "healthcheck",
  image_ref: "image",
  mounts: "volumes",
  publish: "ports",
  routing: "x-hypercore",
  seccomp: "security_opt",
  apparmor: "security_opt",
};

/**
 * Validates the spawn request by the same rules as the nodes. Errors report the position of the Compose key that sets the invalid
 * field.
 */
function checkTemplate({ section, template }: ServiceDraft): void {
  // Do not validate read-only bind mounts yet if the deployment may replace them with copies of their files.
  // Any that remain bind mounts are validated later by the agent.
  const mounts = template.mounts.filter(({ type, readOnly }) =>
    !(type === "bind" && readOnly && takesOnlyCopies(template))
  )
    // Do not validate a volume mount's `pinned` flag, which comes from listing it in `shared_folders`. That
    // is allowed only for a network share, and whether an external volume is one is not known yet.
    .map((mount) => mount.type === "volume" ? { ...mount, pinned: undefined } : mount);
  try {
    parseSpawn({ ...template, mounts }, { reservedPorts: new Set(), nodeName: "", isService: true });
  } catch (error) {
    if (!(error instanceof RuntimeError) || error.field === undefined) {
      throw invalid(section, reasonOf(error), { cause: error });
    }
    const [field] = error.field.split(/[.[]/);
    const reason = error.value === undefined ? error.reason : `"${error.value}": ${error.reason}`;
    throw invalid(entryOf(section, KEYS_OF_FIELDS[field] ?? field) ?? section, reason, { cause: error });
  }
}
