import { isDeepStrictEqual } from "node:util";
import { type DescField, type DescMessage, isFieldSet, type Message, type MessageShape } from "@bufbuild/protobuf";
import * as api from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import * as apps from "../../proto/gen/hypercore/v1/app_pb.ts";
import { MoveRequestSchema } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { ReadHistoryRequestSchema } from "../../proto/gen/hypercore/v1/dashboard_pb.ts";
import * as files from "../../proto/gen/hypercore/v1/files_pb.ts";
import { CheckRequestSchema } from "../../proto/gen/hypercore/v1/loss_pb.ts";
import * as proofs from "../../proto/gen/hypercore/v1/proof_pb.ts";
import { ReadStatsRequestSchema } from "../../proto/gen/hypercore/v1/stats_pb.ts";
import * as workloads from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { denied, type Scope } from "../api/scope.ts";
import type { PolicyFile } from "../policy/convert.ts";
import { type Privileges, weakerContainment } from "./weaker_containment.ts";

/**
 * What a field means for a token with a scope:
 *
 * - `free`: any value concerns only the caller's own workloads or response. Policies limit resources.
 * - `nested`: it contains messages, whose fields have rules too.
 * - `refused`: it must not be set.
 * - a function, which throws if the field exceeds the scope, and may rewrite it. It is also called if the field is not set.
 */
type Rule<M> = "free" | "nested" | "refused" | ((message: M, scope: Scope, isNested: boolean) => void);

/** Rules by the names of fields in TypeScript. */
type Rules<M> = Readonly<Record<string, Rule<M>>>;

/**
 * Rules for all fields that tokens with a scope can send, by the type name of their message. A field without a rule is refused, and
 * `scope_fields_test.ts` fails for it.
 */
export const SCOPE_FIELDS: ReadonlyMap<string, Rules<never>> = new Map([
  rules(api.VmSpawnRequestSchema, {
    name({ name }, scope, isTemplate) {
      if (!isTemplate || name !== "") scope.requireName("spawn workload", name);
    },
    // The prefix prevents collisions with the request ids of other scopes, and of schedules.
    requestId(request, scope) {
      if (request.requestId !== "") request.requestId = `scope/${scope.name}/${request.requestId}`;
    },
    imageRef: ({ imageRef }, scope) => scope.requireImage(imageRef),
    domains: (request, scope) => scope.requireDomains(request),
    ports({ ports }, scope) {
      for (const port of Object.keys(ports)) scope.requirePort(Number(port), { isShared: true });
    },
    ownPorts: ({ ownPorts }, scope) =>
      ownPorts.forEach((port) => scope.requirePort(port, { isShared: false })),
    networks: ({ networks }, scope) => networks.forEach((name) => scope.requireResource("network", name)),
    secretEnv({ secretEnv }, scope) {
      for (const name of Object.values(secretEnv)) scope.requireResource("secret", name);
    },
    devices({ devices }) {
      if (devices.length > 0) throw denied("use device", devices[0], "no devices can be used");
    },
    ...contained("userns", "seccomp", "apparmor", "newPrivileges", "capAdd", "ulimits", "runtime", "dns"),
    ...all("nested", "health mounts publish job backup files"),
    // Set by nodes, and after builds.
    ...all("refused", "imageDigest workloadId replica"),
    ...all("free", "cores memory milliCpus pidsLimit shmSizeBytes connectionsLimit openFilesLimit"),
    ...all(
      "free",
      "diskBytes diskBytesPerSecond memoryReservationBytes exceedsDefaults logMaxBytes logMaxFiles",
    ),
    ...all("free", "env args entrypoint user workingDir init tty stdin stopSignal stopGraceMs restart"),
    ...all("free", "dryRun node constraints spread onePerNode labels"),
    ...all("free", "responseTimeoutMs idleTimeoutMs sleepAfterMs http2Ports"),
    policyJson({ policyJson }) {
      const key = policyJson === "" ? undefined : keyAboutOthers(policyJson);
      if (key !== undefined) {
        throw denied("use policy key", key, "a policy can have no rules about other workloads");
      }
    },
    // These only restrict the workload further.
    ...all("free", "policy capDrop readOnly"),
    // These apply within its own namespaces and private networks.
    ...all("free", "sysctls hostname extraHosts aliases"),
  }),
  rules(api.MountSchema, {
    source({ type, source }, scope) {
      if (type === "volume") scope.requireResource("volume", source);
      else if (type !== "tmpfs") throw denied("mount", source, "no directories of a node can be used");
    },
    ...all("free", "type target readOnly sizeBytes pinned"),
  }),
  rules(api.PublishedPortSchema, {
    hostPort: ({ hostPort }, scope) => scope.requirePort(hostPort, { isShared: false }),
    ...all("free", "port protocol"),
  }),
  rules(api.ContentFileSchema, {
    record: ({ record }, scope) => scope.requireResource("secret", record.split("/")[1] ?? ""),
    ...all("free", "target uid gid mode isDirectory"),
  }),
  // A job with the id of a schedule would count as one of its runs.
  rules(api.JobSchema, { ...all("refused", "scheduleId dueMs"), ...all("free", "attached temporary") }),
  rules(api.BackupPolicySchema, all("free", "everySeconds copies keep restoreAfterSeconds")),
  rules(api.HealthCheckSchema, {
    ...all("free", "test httpPath intervalMs timeoutMs retries startPeriodMs startIntervalMs onFailure"),
  }),
  rules(api.UlimitSchema, all("free", "name soft hard")),
  // Options select files of the node, such as a configuration of Kata.
  rules(api.RuntimeSelectionSchema, { name: "free", ...all("refused", "options microVm") }),
  rules(api.VmStopRequestSchema, { id, ...all("free", "graceMs removeVolumes") }),
  rules(api.VmLogsRequestSchema, { id, tail: "free" }),

  rules(workloads.InspectRequestSchema, { id }),
  rules(workloads.RestartRequestSchema, { id, graceMs: "free" }),
  rules(workloads.StreamLogsRequestSchema, {
    id,
    ...all("free", "follow tail after sinceMs untilMs timestamps"),
  }),
  rules(workloads.WatchEventsRequestSchema, { id }),
  ...[workloads.ExecRequestSchema, workloads.AttachRequestSchema].map((schema) =>
    rules(schema, { ...all("nested", "start resize"), ...all("free", "stdin stdinClosed signal detach") })
  ),
  rules(workloads.ExecStartSchema, {
    id,
    window: "nested",
    ...all("free", "args env workingDirectory user tty stdin"),
  }),
  rules(workloads.AttachStartSchema, { id, window: "nested", ...all("free", "stdin tail") }),
  rules(workloads.WindowSizeSchema, all("free", "columns rows")),
  rules(MoveRequestSchema, { id, ...all("free", "to minUptimeMs") }),
  rules(files.StatFileRequestSchema, { id, path: "free" }),
  rules(files.ReadFilesRequestSchema, { id, path: "free" }),
  rules(files.WriteFilesRequestSchema, { start: "nested", data: "free" }),
  rules(files.WriteFilesStartSchema, { id, path: "free" }),
  rules(proofs.ShowProofRequestSchema, { id, count: "free" }),
  rules(proofs.VerifyProofRequestSchema, { id, proofHash: "free" }),
  rules(proofs.ExportProofRequestSchema, { id }),
  rules(ReadStatsRequestSchema, {
    ids(request, scope) {
      request.ids = request.ids.map((id) => scope.workload(id));
    },
  }),
  // The service omits the ids of others.
  rules(ReadHistoryRequestSchema, { ids: "free" }),

  rules(apps.DeployRequestSchema, { ...all("nested", "application backup"), dryRun: "free" }),
  rules(apps.ApplicationSchema, {
    name: ({ name }, scope) => scope.requireName("use application", name),
    ...all("nested", "services contents"),
  }),
  rules(apps.ServiceSchema, {
    ...all("nested", "template dependsOn declaredBackup"),
    ...all("free", "name replicas isDisabled stopFirst sticky externalVolumes"),
  }),
  rules(apps.DependencySchema, all("free", "service condition restart optional")),
  rules(apps.ContentSchema, all("free", "digest data")),
  rules(apps.RollbackRequestSchema, { application, revision: "free" }),
  rules(apps.ScaleRequestSchema, { application, replicas: "free" }),
  rules(apps.RestartAppRequestSchema, { application, service: "free" }),
  rules(apps.RemoveAppRequestSchema, { application, removeVolumes: "free" }),
  rules(apps.UpdateImageRequestSchema, {
    id,
    imageRef: ({ imageRef }, scope) => scope.requireImage(imageRef),
  }),
  rules(apps.ListAppsRequestSchema, {
    application(request, scope) {
      if (request.application !== "") application(request, scope);
    },
  }),
  rules(CheckRequestSchema, { application }),
]);

/**
 * Applies {@linkcode SCOPE_FIELDS} to a request, in which names of workloads become ids. Throws `denied` or `not-found` if it exceeds
 * the scope. Does nothing for a client without a scope. Fields that have the same value in `present` are not checked.
 */
export function limitRequest(
  message: Message,
  { schema, scope, isNested = false, present }: {
    schema: DescMessage;
    scope: Scope;
    isNested?: boolean;
    present?: Message;
  },
): void {
  if (scope.name === undefined) return;
  // A node of a later version would act on a field that this one only passes on.
  const unknown = message.$unknown?.[0];
  if (unknown !== undefined) {
    throw denied("set field", `${schema.name}.${unknown.no}`, "it must be known to the agent");
  }
  for (const field of schema.fields) {
    const valueIn = (each: Message) => Reflect.get(each, field.oneof?.localName ?? field.localName);
    if (present !== undefined && isDeepStrictEqual(valueIn(message), valueIn(present))) continue;
    const rule = SCOPE_FIELDS.get(schema.typeName)?.[field.localName] ?? "refused";
    if (typeof rule === "function") rule(message as never, scope, isNested);
    if (rule === "free" || !isFieldSet(message, field)) continue;
    if (rule === "refused") throw denied("set field", field.name, "it must be empty");
    for (const inner of messagesIn(message, field)) {
      limitRequest(inner, { schema: field.message!, scope, isNested: true });
    }
  }
}

/**
 * Throws `denied` if a rollback would give a service a setting that exceeds the scope and that it does not have at present. Another
 * token may have deployed it, and withdrawn it since.
 */
export function limitRollback(
  restored: readonly apps.Service[],
  { present, scope }: { present: readonly apps.Service[]; scope: Scope },
): void {
  for (const { name, template } of restored) {
    // The digest was set by nodes, or after a build.
    const request: api.VmSpawnRequest = { ...template!, imageDigest: "" };
    const kept = present.find((each) => each.name === name)?.template;
    limitRequest(request, { schema: api.VmSpawnRequestSchema, scope, isNested: true, present: kept });
  }
}

/** Returns the messages that a set field contains. */
function messagesIn(message: Message, field: DescField): Message[] {
  if (field.message === undefined) return [];
  const values = message as unknown as Record<string, never>;
  if (field.oneof !== undefined) return [values[field.oneof.localName]["value"]];
  const value = values[field.localName];
  return field.fieldKind === "message" ? [value] : Object.values(value);
}

function rules<S extends DescMessage>(schema: S, fields: Rules<MessageShape<S>>): [string, Rules<never>] {
  return [schema.typeName, fields];
}

/** Returns the same rule for all fields in `names`, which are separated by spaces. */
function all(rule: "free" | "nested" | "refused", names: string): Rules<unknown> {
  return Object.fromEntries(names.split(" ").map((name) => [name, rule]));
}

/** Returns rules that refuse values which weaken the containment of a workload, from which it could then reach others. */
function contained(...fields: (keyof Privileges)[]): Rules<Privileges> {
  return Object.fromEntries(fields.map((field) => [field, (request: Privileges) => {
    const option = weakerContainment({ [field]: request[field] });
    if (option === undefined) return;
    throw new RuntimeError(
      "denied",
      `Cannot use ${option}: with this token workloads must keep their containment; use a token without a scope`,
    );
  }]));
}

/**
 * Returns the first key of a policy whose evaluation tells the names, images, labels or resources of other workloads. Throws `invalid`
 * if the text is no JSON.
 */
function keyAboutOthers(policyJson: string): string | undefined {
  let file: Partial<PolicyFile> | null;
  try {
    file = JSON.parse(policyJson);
  } catch (cause) {
    throw new RuntimeError("invalid", "Cannot accept policy_json: it is no JSON", { cause });
  }
  const keys = ["beside", "not_beside", "prefer_beside", "prefer_not_beside", "spread"] as const;
  return keys.find((key) => file?.rules?.[key] !== undefined) ??
    (file?.permissions?.quotas === undefined ? undefined : "quotas");
}

function id(request: { id: string }, scope: Scope): void {
  request.id = scope.workload(request.id);
}

function application(request: { application: string }, scope: Scope): void {
  scope.requireName("use application", request.application);
}
