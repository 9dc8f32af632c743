import { toBinary } from "@bufbuild/protobuf";
import * as api from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { parseReference } from "../../runtime/image/reference.ts";
import { cannot } from "../../runtime/lib/errors.ts";
import { ownerOfImage } from "../storage/images/built_images.ts";
import { keyAboutOthers } from "../trust/policy/revealing_keys.ts";
import { all, denied, type FieldRules, ONE_RECORD, type Rules, rules } from "../rpc/scope.ts";
import { hasPrivilegedGuest, isVm } from "../spec/vm.ts";
import { type Privileges, weakerContainment } from "../spec/host/weaker_containment.ts";
import { senderOf } from "../spec/mounted_images.ts";
import { requestedVolumes } from "../spec/mounts.ts";

/** Rules that limit the fields of a spawn request, including nested messages, for tokens with a scope. */
export const SPAWN_FIELDS: FieldRules = [
  rules(api.VmSpawnRequestSchema, {
    name(request, scope, isTemplate) {
      const { name } = request;
      if (!isTemplate || name !== "") scope.requireName("spawn workload", name);
      if (isTemplate) return;
      const [action, bytes] = [`spawn "${name}"`, toBinary(api.VmSpawnRequestSchema, request).length];
      scope.requireShare("requests", { added: { size: 1, bytes }, action });
      if (requestedVolumes(request).length > 0) scope.requireShare("volumes", { added: ONE_RECORD, action });
    },
    // Prefix the request id with the token's scope, so that it cannot collide with the request ids of other
    // scopes or of schedules.
    requestId(request, scope) {
      if (request.requestId !== "") request.requestId = `scope/${scope.name}/${request.requestId}`;
    },
    imageRef: ({ imageRef }, scope) => scope.requireImage(imageRef),
    domains: (request, scope) => scope.requireDomains(request),
    routing: "nested",
    imagePortBelow: "free",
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
    ...contained("userns", "seccomp", "apparmor", "newPrivileges", "capAdd", "ulimits", "dns"),
    ...contained("networkMode", "hostNamespaces", "unconfinedPaths"),
    // The fields `privileged` and `runtime` are validated together. Register the check for both, because a
    // rollback validates only the fields that it changes.
    privileged: limitPrivileged,
    runtime: limitPrivileged,
    ...all("nested", "health mounts publish job backup files"),
    ...all("free", "volumeCopies volumeMinCopies publicPorts"),
    // A token that is restricted to some applications may set an image digest only for images that were built
    // for those applications. This cannot give access to another application's image, because a digest is
    // looked up only within the named image's repository.
    imageDigest({ imageRef, imageDigest }, scope) {
      if (imageDigest === "" || scope.covers(ownerOfImage(parseReference(imageRef)) ?? "")) return;
      throw denied("set field", "image_digest", "it must be empty, except for a built image");
    },
    ...all("refused", "workloadId replica expiresAtMs"),
    ...all("free", "cores memory milliCpus pidsLimit shmSizeBytes connectionsLimit openFilesLimit"),
    ...all(
      "free",
      "diskBytes diskBytesPerSecond memoryReservationBytes exceedsDefaults logMaxBytes logMaxFiles",
    ),
    ...all("free", "env args entrypoint user workingDir init tty stdin stopSignal stopGraceMs restart"),
    ttlSeconds: "free",
    discardsOutput: "free",
    ...all("free", "dryRun node constraints spread onePerNode maxPerNode labels"),
    ...all("refused", "homeTie groupId role"),
    isListed(request) {
      request.isListed = false;
    },
    ...all("free", "responseTimeoutMs idleTimeoutMs sleepAfterMs http2Ports internal"),
    policyJson({ policyJson }) {
      const key = policyJson === "" ? undefined : keyAboutOthers(policyJson);
      if (key !== undefined) {
        throw denied("use policy key", key, "a policy can have no rules about other workloads");
      }
    },
    // A token with a limited scope may set these fields freely, because they can only confine the workload
    // further.
    ...all("free", "policy capDrop readOnly"),
    // These fields are unrestricted, because they apply only within the workload's own namespaces and private
    // networks.
    ...all("free", "sysctls hostname extraHosts aliases dnsSearch groupAdd"),
  }),
  rules(api.HttpRoutingSchema, { port: "free", routes: "nested", hasHostPort: "free" }),
  rules(api.HttpRouteSchema, {
    domain: ({ domain }, scope) => scope.requireDomains({ domains: domain === "" ? [] : [domain] }),
    ...all("nested", "redirects excluded requestHeaders responseHeaders cors stickyCookie"),
    ...all("free", "path match allow users isRefused stripPrefixes removesAuthorization"),
  }),
  rules(api.HttpRedirectSchema, all("free", "pattern location isPermanent")),
  rules(api.HttpPathsSchema, all("free", "path match")),
  // A token with a limited scope may set any HTTP headers, cookies and CORS rules on its routes, because they
  // affect only the service's own traffic. `parseRouteHeaders` separately rejects the headers that are
  // reserved for the proxy.
  rules(api.HttpHeaderSchema, all("free", "name value needsHttps")),
  rules(api.HttpCookieSchema, all("free", "name attributes")),
  rules(api.HttpCorsSchema, {
    ...all("free", "origins originPatterns allowsCredentials allowedMethods allowedHeaders"),
    ...all("free", "exposedHeaders maxAgeSeconds addsVary"),
  }),
  rules(api.MountSchema, {
    source({ type, source }, scope) {
      if (type === "volume") scope.requireResource("volume", source);
      else if (type === "image") scope.requireName("mount the files of", senderOf(source) ?? source);
      else if (type !== "tmpfs") throw denied("mount", source, "no directories of a node can be used");
    },
    ...all(
      "free",
      "type target readOnly sizeBytes snapshots pinned subpath awaitsSubpath noCopy createSource propagation tmpfsOptions home",
    ),
    externalShare: "refused",
  }),
  rules(api.PublishedPortSchema, {
    hostPort: ({ hostPort }, scope) => scope.requirePort(hostPort, { isShared: false }),
    count({ hostPort, count }, scope) {
      for (let index = 1; index < count; index++) scope.requirePort(hostPort + index, { isShared: false });
    },
    ...all("free", "port protocol hostAddress proxyProtocol"),
  }),
  rules(api.ContentFileSchema, {
    record: ({ record }, scope) => scope.requireResource("secret", record.split("/")[1] ?? ""),
    ...all("free", "target uid gid mode isDirectory isEmpty"),
  }),
  // A scoped token may not set the fields that link a job to a schedule. A job with a schedule's id would
  // count as one of that schedule's runs.
  rules(api.JobSchema, {
    ...all("refused", "scheduleId dueMs application borrowedVolumes pool poolRevision"),
    ...all("free", "attached temporary"),
  }),
  rules(api.BackupPolicySchema, all("free", "everySeconds stores keep keepDaily")),
  rules(api.HealthCheckSchema, {
    ...all("free", "test httpPath intervalMs timeoutMs retries startPeriodMs startIntervalMs onFailure"),
  }),
  rules(api.UlimitSchema, all("free", "name soft hard")),
  rules(api.RuntimeSelectionSchema, {
    name: "free",
    // Allow only `provider` and `accelerator`. The other runtime options select files on the node, such as a
    // kernel.
    options(runtime) {
      const keys = Object.keys(runtime.options);
      if (!isVm({ runtime }) && keys.length > 0) throw denied("set field", "options", "it must be empty");
      const key = keys.find((each) => each !== "provider" && each !== "accelerator");
      if (key !== undefined) throw denied("use runtime option", key, "only the provider can be chosen");
    },
  }),
];

/**
 * Returns a validation rule for each of the given fields of a spawn request. Each rule rejects values that
 * would weaken the workload's isolation from other workloads.
 */
function contained(...fields: (keyof Privileges)[]): Rules<Privileges> {
  return Object.fromEntries(
    fields.map((field) => [field, (request: Privileges) => requireContained({ [field]: request[field] })]),
  );
}

/**
 * Rejects `privileged` except in a microVM. For a privileged microVM, sets the accelerator in `runtime` to
 * KVM, because emulation is not a security boundary. The option stays in the stored request, so every node
 * enforces it at every start.
 */
function limitPrivileged(request: api.VmSpawnRequest): void {
  const { privileged, runtime } = request;
  if (!hasPrivilegedGuest(request)) return requireContained({ privileged, runtime });
  if (runtime!.options.accelerator !== undefined) return;
  request.runtime = { ...runtime!, options: { ...runtime!.options, accelerator: "kvm" } };
}

function requireContained(fields: Partial<Privileges>): void {
  const option = weakerContainment(fields);
  if (option === undefined) return;
  const reason = "with this token workloads cannot weaken their isolation; " +
    `use ${fields.privileged ? "a microVM (--runtime vm), or " : ""}a token without a scope`;
  throw cannot(`use ${option}`, "denied", reason);
}
