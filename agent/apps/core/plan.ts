import { create, type JsonObject, toJson } from "@bufbuild/protobuf";
import { isOneOf } from "../../../runtime/lib/one_of.ts";
import {
  type BackupPolicy,
  HttpRouteSchema,
  type HttpRouting,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type AppRevision,
  type AppRollout,
  type FieldChange,
  FieldChangeSchema,
  type Service,
  type ServiceChange,
  ServiceChangeSchema,
  type ServiceRelease,
  ServiceSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { publishedText } from "../../spec/ports.ts";
import { compareTexts, intervalText } from "../../../runtime/lib/text.ts";
import { isPartial, numberOf } from "../../cluster/core/revision_key.ts";
import { declaredCopies, declaredMinCopies } from "./copies.ts";
import { replicaCount } from "./releases.ts";

/** Maximum length of a setting in a plan, in characters. Longer settings are truncated. */
const MAX_TEXT = 200;
/** Placeholder for redacted settings, which can contain secrets. */
const HIDDEN = "***";
/** Name under which a plan lists that a deployed service without a restart policy is no longer restarted. */
export const AFTER_EXIT_FIELD = "after_exit";

/** Returns the change of each service between two revisions; unchanged services have the action "keep". */
export function changesBetween(
  before: readonly ServiceRelease[],
  after: readonly ServiceRelease[],
): ServiceChange[] {
  const known = new Map(before.map((release) => [release.service.name, release]));
  const changes = after.map((release) => {
    const { name } = release.service;
    const earlier = known.get(name);
    known.delete(name);
    const fields = [
      ...fieldChanges(earlier?.service, release.service),
      ...exitChanges(earlier?.service, release.service),
      ...nodeChanges(earlier, release),
    ];
    return create(ServiceChangeSchema, { service: name, action: actionOf(earlier, release, fields), fields });
  });
  const removed = [...known.keys()].map((service) =>
    create(ServiceChangeSchema, { service, action: "remove" })
  );
  return [...changes, ...removed];
}

function actionOf(
  before: ServiceRelease | undefined,
  after: ServiceRelease,
  fields: readonly FieldChange[],
): ServiceChange["action"] {
  if (before === undefined) return "create";
  const others = fields.filter(({ field }) =>
    ![
      AFTER_EXIT_FIELD,
      "backup",
      "is_listed",
      "nodes",
      "private_labels",
      "public_ports",
      "pull_policy",
      "pull_refresh_seconds",
      "sent_mounts",
      "start_first",
      "stop_first",
      "update_parallelism",
      "update_delay_ms",
    ].includes(field)
  );
  if (others.length > 0) return others.every(({ field }) => field === "replicas") ? "scale" : "update";
  const nodeIds = ({ nodes }: ServiceRelease) => nodes.map(({ id }) => id).join();
  if (after.replicaIds.length !== before.replicaIds.length || nodeIds(after) !== nodeIds(before)) {
    return "scale";
  }
  if (after.replicaIds.some((id) => !before.replicaIds.includes(id))) return "recreate";
  return fields.length > 0 ? "configure" : "keep";
}

function exitChanges(before: Service | undefined, after: Service): FieldChange[] {
  if (before?.template.restart !== "" || before.exitIsFinal || !after.exitIsFinal) return [];
  return [
    create(FieldChangeSchema, { field: AFTER_EXIT_FIELD, before: "restarted", after: "not restarted" }),
  ];
}

function nodeChanges(...releases: [ServiceRelease | undefined, ServiceRelease]): FieldChange[] {
  const [before, after] = releases.map((release) =>
    shown("nodes", release?.nodes.map(({ name }) => name).join(" "))
  );
  return before === after ? [] : [create(FieldChangeSchema, { field: "nodes", before, after })];
}

/** Returns the settings that differ. For a new service, this is only its image. */
function fieldChanges(before: Service | undefined, after: Service): FieldChange[] {
  const [old, new_] = [before, after].map((service) => service === undefined ? {} : settingsOf(service));
  const names = before === undefined
    ? ["image_ref"]
    : [...new Set([...Object.keys(old), ...Object.keys(new_)])];
  // Do not count a missing image digest in the new settings as a change. The digest is resolved from the tag
  // when the first replica starts.
  const isChanged = (field: string) =>
    old[field] !== new_[field] && (field !== "image_digest" || new_[field] !== undefined);
  return names.filter(isChanged).map((field) => {
    const [left, right] = [old, new_].map((settings) => shown(field, settings[field]));
    return create(FieldChangeSchema, { field, before: left, after: right });
  });
}

/** Returns the settings of a service as text, by field name. */
function settingsOf(service: Service): Record<string, string> {
  const { template, ...rest } = toJson(ServiceSchema, service, { useProtoFieldName: true }) as Record<
    string,
    unknown
  >;
  const { env = [], files = [], routing, labels: _, ...fields } = template as Record<string, unknown> & {
    env?: string[];
    files?: { target: string }[];
  };
  const settings: Record<string, string> = {
    replicas: String(replicaCount(service)),
    ...service.template.homeTie && { tied_to: service.template.homeTie.node },
  };
  for (const [name, value] of Object.entries({ ...rest, ...fields })) {
    const isOmitted = ["name", "replicas", "is_disabled", "home_tie", "exit_is_final"].includes(name);
    if (!isOmitted && !name.startsWith("declared_")) settings[name] = textOf(value);
  }
  if (service.template.backup !== undefined) settings.backup = backupText(service.template.backup);
  if (service.schedule !== undefined) {
    const { cron, timeZone, isHeld } = service.schedule;
    settings.schedule = `${cron} ${timeZone || "UTC"}${isHeld ? " (held by a failed update)" : ""}`;
  }
  if ("sent_mounts" in settings) {
    settings.sent_mounts = service.sentMounts.map(({ home, source }) => `${home}:${source}`).join(" ");
  }
  if ("private_labels" in settings) {
    settings.private_labels = JSON.stringify(Object.entries(service.privateLabels).sort());
  }
  if ("publish" in settings) settings.publish = service.template.publish.map(publishedText).join(" ");
  if (routing !== undefined) {
    const { users, headers, routes } = routingTexts(service.template.routing!);
    Object.assign(settings, { routes }, users !== "" && { passwords: users }, headers !== "" && { headers });
  }
  for (const entry of env) settings[`env ${entry.split("=", 1)[0]}`] = entry;
  for (const [name, value] of Object.entries(service.template.labels)) {
    settings[`label ${name}`] = `=${value}`;
  }
  for (const file of files) settings[`file ${file.target}`] = textOf(file);
  return settings;
}

/**
 * Formats the routes of a service for a plan. Users and headers are returned separately, because they can
 * contain secrets.
 */
function routingTexts(
  { port, routes, hasHostPort }: HttpRouting,
): { routes: string; users: string; headers: string } {
  const texts = routes.map((route) => {
    const shown = { ...route, requestHeaders: [], responseHeaders: [] };
    const { domain = "", path = "/", users, ...rest } = toJson(HttpRouteSchema, shown, {
      useProtoFieldName: true,
    }) as JsonObject;
    return [`${domain}${path}`, users && "password", textOf(rest)].filter(Boolean).join(" ");
  });
  const users = routes.map(({ users }) => users);
  const headers = routes.flatMap(({ requestHeaders, responseHeaders }) => [requestHeaders, responseHeaders]);
  return {
    routes: `${texts.join(", ")} to port ${port}${hasHostPort ? ", public" : ""}`,
    users: users.flat().length > 0 ? JSON.stringify(users) : "",
    headers: headers.flat().length > 0 ? JSON.stringify(headers) : "",
  };
}

/** Formats a backup policy in the syntax of `--backup`. */
function backupText({ everySeconds, stores, keep, keepDaily }: BackupPolicy): string {
  const parts = [
    everySeconds > 0 && `every=${intervalText(everySeconds)}`,
    stores > 0 && `stores=${stores}`,
    keep > 0 && `keep=${keep}`,
    keepDaily !== undefined && `keep-daily=${keepDaily}`,
  ];
  return parts.filter(Boolean).join(",");
}

function textOf(value: unknown): string {
  if (typeof value !== "object" || value === null) return String(value);
  if (Array.isArray(value)) return value.map(textOf).join(" ");
  const entries = Object.entries(value).sort(([a], [b]) => compareTexts(a, b));
  return entries.map(([key, each]) => `${key}=${textOf(each)}`).join(" ");
}

/** Returns a setting for output: redacted if it can contain secrets, otherwise truncated. */
function shown(field: string, text = ""): string {
  if (
    text === "" ||
    !/^(env |label |file |args$|entrypoint$|health$|seccomp$|policy_json$|passwords$|headers$|private_labels$)/
      .test(
        field,
      )
  ) {
    return text.slice(0, MAX_TEXT);
  }
  return HIDDEN;
}

/** Reports whether all services are unchanged. */
export function isNoChange(changes: readonly ServiceChange[]): boolean {
  return changes.every(({ action }) => action === "keep");
}

export interface Restoring {
  /**
   * Throws if the client is not allowed to replace the current services with the services of the earlier
   * revision.
   */
  check?: (restored: readonly Service[], present: readonly Service[]) => void;
}

/**
 * Returns the revision that `rollback` restores if no number is given, or undefined if there is none.
 * `revisions` must be ordered newest first. The result is:
 *
 * - if some services have kept the version of a failed update, the revision that served before that update
 * - the serving revision, unless it is already the desired one
 * - otherwise the latest earlier revision that has different settings and no failed rollout
 */
export function earlierRevision(
  revisions: readonly { key: string; value: AppRevision }[],
  { desired, rollout }: { desired: string; rollout: AppRollout | undefined },
): AppRevision | undefined {
  const serving = revisions.find(({ key }) => key === rollout?.serving);
  if (serving !== undefined && isPartial(serving.key)) {
    return revisions.find(({ key }) => key === serving.value.previous)?.value;
  }
  if (serving === undefined || serving.key !== desired) return serving?.value;
  const isFailed = (key: string) =>
    isPartial(key) || rollout?.failures.some(({ revision }) => revision === key);
  return revisions.find(({ key, value }) =>
    numberOf(key) < numberOf(serving.key) && !isFailed(key) &&
    changesBetween(declared(serving.value), declared(value)).some(({ action }) =>
      !isOneOf(action, ["keep", "recreate"])
    )
  )?.value;
}

/**
 * Returns a revision's services without the parts that a rollback does not change: the application-wide
 * backup policy and number of copies, and the nodes.
 */
function declared({ services }: AppRevision): ServiceRelease[] {
  return services.map((release) => {
    const service = release.service;
    const template = {
      ...service.template,
      backup: service.declaredBackup,
      volumeCopies: declaredCopies(service),
      volumeMinCopies: declaredMinCopies(service),
    };
    const settings = { ...service, template, isListed: undefined, exitIsFinal: false, sentMounts: [] };
    return { ...release, replicaIds: [], nodes: [], service: settings };
  });
}
