import { create, type MessageInitShape } from "@bufbuild/protobuf";
import {
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  type WorkloadState,
  WorkloadStateSchema,
} from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { exclusiveShares } from "../../../spec/shares.ts";
import { isPinned } from "../../../spec/directories.ts";
import { isOfManagedDirectory } from "../../../../runtime/volumes/generated_names.ts";
import { isPublicPath } from "../../../../runtime/volumes/names.ts";
import { withoutRoutes } from "../../../spec/routing.ts";
import { isVm, needsKvm, providerOf } from "../../../spec/vm.ts";
import { MAX_REASON_LENGTH, MAX_WORKLOAD_BYTES } from "../limits.ts";
import { workloadDigest } from "./state_digest.ts";

/** A workload as this node publishes it in its state: without secrets, and limited in size. */
export interface PublishedWorkload {
  state: WorkloadState;
  digest: string;
  /** Size of the encoded state, in bytes. */
  bytes: number;
}

/**
 * Returns the published form of a workload's state, with at most {@linkcode MAX_WORKLOAD_BYTES}. Omits the fields that are needed
 * only to start the workload: entrypoint, arguments, values of environment variables, health check command, policy, seccomp
 * profile and routes. `requestIsCut` marks an incomplete request. Sealed labels have a limit of their own. Other
 * labels are included if they fit, because placement policies use them to count workloads.
 */
export function publishedWorkload(given: WorkloadState): PublishedWorkload {
  const source = given.sourceRequest;
  const state = create(WorkloadStateSchema, {
    ...given,
    // Older nodes would compute another digest of a state with upstream's newer fields.
    ip: "",
    swarmId: "",
    role: "",
    reason: given.reason.slice(0, MAX_REASON_LENGTH),
    backupProblem: given.backupProblem.slice(0, MAX_REASON_LENGTH),
    lastSleep: given.lastSleep.slice(0, MAX_REASON_LENGTH),
    stall: given.stall && { ...given.stall, reason: given.stall.reason.slice(0, MAX_REASON_LENGTH) },
    pendingMove: given.pendingMove &&
      { ...given.pendingMove, reason: given.pendingMove.reason.slice(0, MAX_REASON_LENGTH) },
    sourceRequest: source && publishedRequest(source),
    requestIsCut: given.requestIsCut || hasSecrets(source),
  });
  const published = { state, ...workloadDigest(state) };
  const maxBytes = MAX_WORKLOAD_BYTES + given.sealedLabels.length;
  if (published.bytes <= maxBytes || source === undefined) return published;
  const { labels, isListed } = source;
  const short = create(VmSpawnRequestSchema, essentials(source));
  const cut = { ...state, proof: undefined, requestIsCut: true };
  const labelled = create(WorkloadStateSchema, {
    ...cut,
    sourceRequest: create(VmSpawnRequestSchema, { ...short, labels, isListed }),
  });
  const marked = { state: labelled, ...workloadDigest(labelled) };
  if (marked.bytes <= maxBytes) return marked;
  const bare = create(WorkloadStateSchema, { ...cut, sourceRequest: short });
  return { state: bare, ...workloadDigest(bare) };
}

/**
 * Returns the spawn request in a workload's published state, if it is complete enough for another node to
 * start the workload. Returns undefined if it was truncated or its secrets were omitted.
 */
export function completeRequest({ sourceRequest, requestIsCut }: WorkloadState): VmSpawnRequest | undefined {
  return requestIsCut || hasSecrets(sourceRequest) ? undefined : sourceRequest;
}

/**
 * Reports whether a spawn request has fields that its published form omits, such as arguments or values of environment variables.
 */
function hasSecrets(request: VmSpawnRequest | undefined): boolean {
  return request !== undefined &&
    (request.env.length > 0 || request.args.length > 0 || request.entrypoint.length > 0 ||
      request.policyJson !== "" || request.seccomp !== "" || request.routing !== undefined ||
      (request.health?.test.length ?? 0) > 1);
}

/** Returns the fields of a spawn request that every node needs for routing and listing. */
function essentials(source: VmSpawnRequest): MessageInitShape<typeof VmSpawnRequestSchema> {
  const { imageRef, imageDigest, ports, name, cores, memory, milliCpus, requestId, restart } = source;
  const { domains, responseTimeoutMs, idleTimeoutMs, stopGraceMs, mounts, job, backup, networks } = source;
  const { replica, ownPorts, aliases, files, secretEnv, sleepAfterMs } = source;
  const volumes = mounts.filter(({ type }) => type === "volume");
  return {
    imageRef,
    imageDigest,
    name,
    cores,
    memory,
    milliCpus,
    requestId,
    restart,
    job,
    ports,
    networks,
    replica,
    ownPorts,
    aliases,
    exceedsDefaults: source.exceedsDefaults,
    memoryReservationBytes: source.memoryReservationBytes,
    networkMode: source.networkMode,
    homeTie: source.homeTie,
    maxPerNode: source.maxPerNode,
    ttlSeconds: source.ttlSeconds,
    expiresAtMs: source.expiresAtMs,
    hostname: source.hostname,
    groupId: source.groupId,
    role: source.role,
    publish: source.publish,
    http2Ports: source.http2Ports,
    domains,
    routing: withoutRoutes(source),
    responseTimeoutMs,
    idleTimeoutMs,
    sleepAfterMs,
    backup,
    stopGraceMs,
    ...isVm(source) && {
      runtime: {
        name: source.runtime!.name,
        options: { provider: providerOf(source), ...needsKvm(source) && { accelerator: "kvm" } },
      },
    },
    // Publish the keys of the cluster records that hold the workload's secrets and files, so that every node
    // can refuse to remove a secret that the workload uses.
    files: files.map(({ record }) => ({ record })),
    secretEnv,
    // To save space, publish at most three of the workload's mounts: one volume, one bind mount and one
    // exclusive network share. They suffice to tell other nodes that the workload depends on its data.
    //
    // Prefer the volume of a managed directory, and include a bind mount even if it holds no data. Other
    // nodes deny API tokens access to a container that has either.
    mounts: [
      volumes.find(({ source }) => isOfManagedDirectory(source)) ?? volumes.at(0),
      mounts.find(isPinned) ?? mounts.find(({ type, source }) => type === "bind" && !isPublicPath(source)),
      mounts.find((mount) => exclusiveShares({ mounts: [mount] }).length > 0),
    ]
      .filter((mount) => mount !== undefined).map((mount) => ({ ...mount, target: "" })),
  };
}

function publishedRequest(request: VmSpawnRequest): VmSpawnRequest {
  if (!hasSecrets(request)) return request;
  return create(VmSpawnRequestSchema, {
    ...request,
    policyJson: "",
    seccomp: "",
    args: [],
    entrypoint: [],
    routing: withoutRoutes(request),
    health: request.health && { ...request.health, test: request.health.test.slice(0, 1) },
    env: request.env.map((entry) => `${entry.split("=", 1)[0]}=***`),
  });
}
