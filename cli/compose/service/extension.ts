import { create } from "@bufbuild/protobuf";
import { BackupPolicySchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ServiceScheduleSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { checkSchedule } from "../../../agent/apps/validation/schedules.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { parseVmSelection, VM_RUNTIME } from "../../../runtime/vm/selection.ts";
import { parseBackupPolicy } from "../../parse/backup.ts";
import { parseDomainName, parseProxyTimeout, parseSleepAfter } from "../../parse/values.ts";
import { readRoutes } from "./routes/service_routes.ts";
import { readExcludedDirectories, readSharedDirectories } from "./pinned_directories.ts";
import { servePortAtDomains } from "./ports.ts";
import type { KeyReaders, ServiceDraft } from "../service_draft.ts";
import {
  booleanOf,
  entriesOf,
  entryOf,
  invalid,
  isNull,
  itemsOf,
  parsedBy,
  textOf,
  type Value,
} from "../value.ts";

/** Readers for the keys of `x-hypercore`: settings for which Compose has no keys. */
export const EXTENSION_KEYS: KeyReaders = {
  domains(value, draft) {
    draft.template.domains = itemsOf(value).map((item) => parsedBy(item, parseDomainName));
    servePortAtDomains(value, draft);
  },
  routes() {}, // Nothing to do here, because `readExtension` reads `routes` after all other keys.
  backup(value, { template }) {
    // Convert a mapping to the syntax of the `--backup` flag, which has the same keys.
    const text = value.kind === "scalar"
      ? textOf(value)
      : [...entriesOf(value)].map(([key, entry]) => `${key.replaceAll("_", "-")}=${textOf(entry)}`).join(",");
    template.backup = create(
      BackupPolicySchema,
      parsedBy({ ...value, kind: "scalar", value: text }, parseBackupPolicy),
    );
  },
  schedule() {}, // Nothing to do here, because `readSchedule` reads this key and the next one together.
  time_zone() {},
  sticky(value, { service }) {
    service.sticky = booleanOf(value);
  },
  secret_env(value, { template }) {
    for (const [name, entry] of entriesOf(value)) template.secretEnv[name] = textOf(entry);
  },
  response_timeout(value, { template }) {
    template.responseTimeoutMs = parsedBy(value, parseProxyTimeout);
  },
  idle_timeout(value, { template }) {
    template.idleTimeoutMs = parsedBy(value, parseProxyTimeout);
  },
  sleep_after(value, { template }) {
    template.sleepAfterMs = parsedBy(value, parseSleepAfter);
  },
  shared_folders: readSharedDirectories,
  excluded_folders: readExcludedDirectories,
  provider: vmOption("provider"),
  kernel: vmOption("kernel"),
};

/** Reads `x-hypercore` of a service. */
export function readExtension(value: Value, draft: ServiceDraft): void {
  for (const [key, entry] of entriesOf(value)) {
    if (!Object.hasOwn(EXTENSION_KEYS, key)) {
      throw invalid(entry, `it is not one of ${Object.keys(EXTENSION_KEYS).join(", ")}`);
    }
    if (!isNull(entry)) EXTENSION_KEYS[key](entry, draft);
  }
  const routes = entriesOf(value).get("routes");
  if (routes !== undefined) readRoutes(routes, draft);
  readSchedule(value, draft);
}

function readSchedule(extension: Value, { service }: ServiceDraft): void {
  const [cron, zone] = ["schedule", "time_zone"].map((key) => entryOf(extension, key));
  if (cron === undefined && zone !== undefined) {
    throw invalid(zone, 'it needs "schedule"; for the time zone inside the container, set the variable TZ');
  }
  if (cron === undefined) return;
  const timeZone = zone === undefined ? "" : textOf(zone);
  service.schedule = create(ServiceScheduleSchema, { cron: textOf(cron), timeZone });
  try {
    checkSchedule(service, []);
  } catch (error) {
    const field = error instanceof RuntimeError ? error.field : undefined;
    throw invalid(
      field === "time_zone" ? zone! : cron,
      field ? (error as RuntimeError).reason : reasonOf(error),
    );
  }
  // An agent that does not know schedules must not start a replica.
  service.isDisabled = true;
}

/** Returns the reader for an `x-hypercore` key that configures the service's microVM. */
function vmOption(key: string): KeyReaders[string] {
  return (value, { template: { runtime } }) => {
    if (runtime?.name !== VM_RUNTIME) {
      throw invalid(value, `it needs "runtime: ${VM_RUNTIME}" in the service`);
    }
    parsedBy(value, (text) => parseVmSelection({ [key]: text }));
    runtime.options[key] = textOf(value);
  };
}
