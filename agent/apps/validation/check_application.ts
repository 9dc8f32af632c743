import { compileRegExp } from "../../../gossip/regexp.ts";
import type { Application, Content, Service, TakeOver } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { parseReference } from "../../../runtime/image/reference.ts";
import { sha256Hex } from "../../../runtime/lib/digests.ts";
import { cannot, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { numberOf } from "../../cluster/core/revision_key.ts";
import { ownerOfImage } from "../../storage/images/built_images.ts";
import { parseConstraints } from "../../cluster/state/constraints.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { hasOwnNetwork, joinedService, joinedWorkload } from "../../spec/namespaces.ts";
import { MAX_VALUE_BYTES } from "../../cluster/records/core/limits.ts";
import type { WorkloadSecrets } from "../../cluster/secrets/workload_secrets.ts";
import { checkClientDigest, isWorkloadName } from "../../spec/mod.ts";
import { hasRole, type Principal } from "../../rpc/principal.ts";
import { checkNoTtl } from "../../spec/ttl.ts";
import { isVm } from "../../spec/vm.ts";
import { MAX_APP_REPLICAS, MAX_CONTENTS, MAX_PRIVATE_LABELS_LENGTH, MAX_SERVICES } from "../core/limits.ts";
import { inOrder, replicaCount } from "../core/releases.ts";
import { takeOverProblem } from "./take_over.ts";
import { imagesOf } from "../../spec/mounted_images.ts";
import { fieldProblem, invalid } from "../../spec/invalid.ts";
import { specOf } from "../core/addresses.ts";
import { checkSchedule } from "./schedules.ts";

const SERVICE_NAME = /^[A-Za-z0-9][A-Za-z0-9_.-]{0,62}$/;
const CONDITIONS = ["started", "healthy", "completed"];

/**
 * Validates an application and returns its services. Throws `invalid` with the message "Cannot <action>: …", which names the
 * service.
 */
export function checkApplication(
  application: Pick<Application, "name" | "services" | "contents">,
  action: string,
): Service[] {
  const { name, services, contents } = application;
  const refuse = (reason: string) => cannot(action, "invalid", reason);
  checkAppName(name, action);
  if (services.length === 0) throw refuse("it has no services");
  if (services.length > MAX_SERVICES) throw refuse(`it has more than ${MAX_SERVICES} services`);
  if (contents.length > MAX_CONTENTS) throw refuse(`it has more than ${MAX_CONTENTS} configs and files`);
  const replicas = services.reduce((sum, service) => sum + replicaCount(service), 0);
  if (replicas > MAX_APP_REPLICAS) {
    throw refuse(`${replicas} replicas are requested, the limit is ${MAX_APP_REPLICAS}`);
  }
  checkContents(contents, refuse);
  const names = new Set<string>();
  for (const service of services) {
    if (!SERVICE_NAME.test(service.name)) {
      throw refuse(
        `"${service.name.slice(0, 64)}" is not a valid service name: use 1 to 63 letters, digits, ` +
          "_ . and -",
      );
    }
    if (names.has(service.name)) throw refuse(`two services have the name "${service.name}"`);
    names.add(service.name);
  }
  for (const service of services) {
    try {
      checkService(service, names);
      checkSchedule(service, services);
      checkNetworkOwner(service, services);
      if (service.isGlobal) checkGlobal(service, services);
      checkPullPolicy(service.pullPolicy);
    } catch (error) {
      throw refuse(`service "${service.name}": ${fieldProblem(error)}`);
    }
  }
  try {
    inOrder(services);
  } catch (error) {
    throw refuse(reasonOf(error));
  }
  return [...services];
}

/** Throws `invalid` unless an application can have this name. */
export function checkAppName(name: string, action: string): void {
  if (isWorkloadName(name)) return;
  throw cannot(
    action,
    "invalid",
    "a name is 1 to 63 of a-z, 0-9 and -, with no - at either end and no --, and not 12 hexadecimal digits",
  );
}

/** Throws `invalid` for an unknown pull policy. */
export function checkPullPolicy(policy: string): void {
  if (["", "always", "missing", "never", "refresh"].includes(policy)) return;
  throw invalid("pull_policy", policy.slice(0, 64), "it must be always, missing, never or refresh");
}

/**
 * Throws `denied` if a service uses an image that another application has built. Also throws the errors of
 * {@linkcode checkClientDigest}.
 */
export function checkImages({ name, services }: Application, action: string): void {
  for (const { name: service, template } of services) {
    checkClientDigest(template);
    const owner = imagesOf(template).map(({ imageRef }) => ownerOfImage(parseReference(imageRef)) ?? name)
      .find((each) => each !== name);
    if (owner === undefined) continue;
    const reason = `the image of service "${service}" belongs to application "${owner}"; ` +
      'build it here too, or send it with "hypercore image push"';
    throw cannot(action, "denied", reason);
  }
}

/**
 * Validates a migration from Docker. Throws `invalid` if the application cannot be migrated as requested, and
 * `denied` if a client without the admin role specifies image digests.
 */
export function checkTakeOver(
  application: Application,
  { takeOver, client, action }: { takeOver: TakeOver; client?: Principal; action: string },
): void {
  if (takeOver.opensWith !== "") checkAppName(takeOver.opensWith, action);
  const problem = takeOverProblem(application, takeOver);
  if (problem !== undefined) throw cannot(action, "invalid", problem);
  if (Object.keys(takeOver.imageDigests).length === 0 || client === undefined || hasRole(client, "admin")) {
    return;
  }
  throw cannot(action, "denied", "keeping the versions of its images needs a token with the role admin");
}

/** Throws `invalid` if a service refers to a secret or file content that does not exist. */
export async function checkSecrets(
  { name, services, contents }: Application,
  { workloadSecrets, action, signal }: {
    workloadSecrets: Pick<WorkloadSecrets, "check">;
    action: string;
    signal?: AbortSignal;
  },
): Promise<void> {
  const given = new Set(contents.map(({ digest }) => `content/${name}/${digest}`));
  for (const service of services) {
    const { files, secretEnv } = specOf(service).secrets;
    try {
      const stored = files.filter(({ record }) => !given.has(record));
      await workloadSecrets.check({ files: stored, secretEnv }, signal);
    } catch (error) {
      if (!(error instanceof RuntimeError) || error.code !== "invalid") throw error;
      throw cannot(action, "invalid", `service "${service.name}": ${error.reason}`);
    }
  }
}

function checkService(service: Service, names: ReadonlySet<string>): void {
  const { template, dependsOn } = service;
  if (template === undefined) throw new Error("it has no template");
  if (
    template.name !== "" || template.requestId !== "" || template.replica !== undefined || template.dryRun
  ) {
    throw new Error("its template has a name, a request id or a replica");
  }
  checkNoTtl(template);
  if (Object.entries(service.privateLabels).flat().join("").length > MAX_PRIVATE_LABELS_LENGTH) {
    throw new Error(`its labels have more than ${MAX_PRIVATE_LABELS_LENGTH} characters; remove some`);
  }
  for (const { redirects, cors } of specOf(service).rules ?? []) {
    for (const { pattern } of redirects) checkPattern(pattern, "a redirect");
    for (const pattern of cors?.originPatterns ?? []) checkPattern(pattern, "an origin");
  }
  for (const { service: name, condition, optional } of dependsOn) {
    if (!CONDITIONS.includes(condition)) {
      throw new Error(`the condition "${condition.slice(0, 64)}" is not one of ${CONDITIONS.join(", ")}`);
    }
    if (!names.has(name) && !optional) {
      throw new Error(`it depends on "${name.slice(0, 64)}", which does not exist`);
    }
  }
}

function checkPattern(pattern: string, what: string): void {
  try {
    compileRegExp(pattern);
  } catch (cause) {
    throw new Error(`the pattern of ${what} is invalid: ${reasonOf(cause)}`, { cause });
  }
}

function checkNetworkOwner({ template, dependsOn, isGlobal }: Service, services: readonly Service[]): void {
  if (joinedWorkload(template) !== undefined) throw new Error("it can join only the network of a service");
  const name = joinedService(template);
  if (name === undefined) return;
  const refuse = (reason: string) => new Error(`it cannot join the network of "${name}": ${reason}`);
  const owner = services.find((each) => each.name === name);
  if (owner?.template === undefined) throw refuse("there is no such service");
  if (!dependsOn.some(({ service, condition }) => service === name && condition !== "completed")) {
    throw refuse("it needs depends_on for that service, with service_started or service_healthy");
  }
  if (!hasOwnNetwork(owner.template)) {
    throw refuse("that service has no network of its own");
  }
  if (isVm(owner.template) || owner.template.sleepAfterMs > 0) {
    throw refuse("that service is a virtual machine, or sleeps when idle");
  }
  if (owner.isGlobal !== isGlobal) throw refuse("only one of them is global");
}

function checkGlobal({ template, replicas = 1 }: Service, services: readonly Service[]): void {
  if (replicas > 1) throw new Error("it is global, so replicas must be 1 (one on each node) or 0");
  if (template.node !== "") throw new Error("it is global; choose its nodes by constraints");
  parseConstraints(template.constraints);
  for (const { name, template: other, isGlobal } of services) {
    const volume = other &&
      requestedVolumes(other).find((each) => requestedVolumes(template).includes(each));
    if (isGlobal || volume === undefined) continue;
    throw new Error(
      `it has a volume "${volume}" on each node, which "${name}" cannot share; give both services a bind mount instead`,
    );
  }
}

function checkContents(contents: readonly Content[], refuse: (reason: string) => Error): void {
  for (const { digest, data } of contents) {
    const actual = sha256Hex(data).slice(0, 32);
    if (digest !== actual) throw refuse(`content "${digest.slice(0, 64)}" has the digest ${actual}`);
    if (data.length > MAX_VALUE_BYTES) {
      throw refuse(`a config or file has ${data.length} bytes, at most ${MAX_VALUE_BYTES}`);
    }
  }
}

/** Returns the error for an unknown application. */
export function notFound(name: string): RuntimeError {
  return cannot(`find application "${name.slice(0, 64)}"`, "not-found", "no application has this name");
}

/**
 * Returns the error for a revision that a record refers to but that has not reached this node yet. Records
 * arrive in any order.
 */
export function notReceived(action: string, revision: string): RuntimeError {
  return cannot(
    action,
    "unavailable",
    `this node has not received revision ${numberOf(revision)} yet; try again`,
  );
}
