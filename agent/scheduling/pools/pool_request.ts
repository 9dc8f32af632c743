/** The defaults and limits of a pool's spawn request, and the request of each member. */

import { create } from "@bufbuild/protobuf";
import {
  JobSchema,
  RuntimeSelectionSchema,
  type VmSpawnRequest,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { GVISOR_RUNTIME } from "../../../runtime/catalog/plans.ts";
import { VM_RUNTIME } from "../../../runtime/vm/selection.ts";
import { DEFAULT_PIDS } from "../../spec/container_options.ts";
import { invalid } from "../../spec/invalid.ts";
import { INTERNET_ONLY, joinedWorkload } from "../../spec/namespaces.ts";
import { memberName } from "../../spec/pool_members.ts";
import { providerOf } from "../../spec/vm.ts";
import type { StoredPool } from "./pool_records.ts";

/** A sandbox's default and maximum life after its claim, in milliseconds. */
export const [DEFAULT_LIFE_MS, MAX_LIFE_MS] = [300_000, 86_400_000];
/** Maximum length of a pool's name. A member's name is 14 characters longer, and must be a DNS label. */
export const MAX_POOL_NAME_LENGTH = 49;
const DEFAULT_DISK_BYTES = 1n << 30n;
/** gVisor uses about ten threads of the node for each process in the sandbox, and crashes if it cannot start one. */
const GVISOR_PIDS = 16 * DEFAULT_PIDS;

const NO_REQUESTS = "nothing may reach a member before its claim";
const NO_SHARED_FILES = "sandboxes share no writable files; use a tmpfs or a read-only directory";
const ON_EACH_NODE = "each eligible node has the same number of ready members";
const NOT_FOR_POOLS = "a pool cannot have it";

/** The fields that a pool cannot honour, with the reasons. */
const REJECTED: Readonly<Record<string, [isSet: (request: VmSpawnRequest) => unknown, reason: string]>> = {
  ports: [({ ports, imagePortBelow }) => Object.keys(ports).length + imagePortBelow, NO_REQUESTS],
  publish: [({ publish }) => publish.length, NO_REQUESTS],
  domains: [({ domains, routing }) => domains.length || routing, NO_REQUESTS],
  mounts: [
    ({ mounts }) => mounts.some(({ type, readOnly }) => type !== "tmpfs" && !(type === "bind" && readOnly)),
    NO_SHARED_FILES,
  ],
  backup: [({ backup }) => backup, "a sandbox has no volumes"],
  network_mode: [joinedWorkload, "sandboxes do not share the network of another workload"],
  restart: [({ restart }) => restart !== "" && restart !== "no", "a sandbox never restarts"],
  ttl_seconds: [
    ({ ttlSeconds, expiresAtMs }) => ttlSeconds || expiresAtMs,
    "each claim sets the time to live",
  ],
  sleep_after_ms: [({ sleepAfterMs }) => sleepAfterMs, "a sandbox does not sleep"],
  spread: [({ spread }) => spread, ON_EACH_NODE],
  max_per_node: [({ maxPerNode, onePerNode }) => maxPerNode || onePerNode, ON_EACH_NODE],
  request_id: [({ requestId }) => requestId, "the same request replaces the pool, so it needs none"],
  dry_run: [({ dryRun }) => dryRun, NOT_FOR_POOLS],
  workload_id: [({ workloadId }) => workloadId, NOT_FOR_POOLS],
  job: [({ job }) => job, NOT_FOR_POOLS],
  replica: [({ replica }) => replica, NOT_FOR_POOLS],
  home_tie: [({ homeTie }) => homeTie, NOT_FOR_POOLS],
};

/** Applies a pool's defaults to a client's request. Throws `invalid` for a field that a pool cannot have. */
export function poolRequest(given: VmSpawnRequest): VmSpawnRequest {
  const { name, networks, internal } = given;
  if (name === "" || name.length > MAX_POOL_NAME_LENGTH) {
    throw invalid("name", name, `a pool needs a name of 1 to ${MAX_POOL_NAME_LENGTH} characters`);
  }
  for (const [field, [isSet, reason]] of Object.entries(REJECTED)) {
    if (isSet(given)) throw invalid(field, undefined, reason);
  }
  const runtime = given.runtime?.name ? given.runtime : create(RuntimeSelectionSchema, {
    name: VM_RUNTIME,
    options: { ...given.runtime?.options, accelerator: "kvm" },
  });
  return {
    ...given,
    runtime,
    networkMode: given.networkMode || (networks.length > 0 || internal ? "" : INTERNET_ONLY),
    // Firecracker's disk has a fixed size.
    diskBytes: given.diskBytes || (providerOf({ runtime }) === "firecracker" ? 0n : DEFAULT_DISK_BYTES),
    pidsLimit: given.pidsLimit || (runtime.name === GVISOR_RUNTIME ? GVISOR_PIDS : 0),
    restart: "no",
    stopGraceMs: given.stopGraceMs ?? 0,
    // A member runs a tenant's code, so its scope's containment applies, and Docker's socket does not list it.
    isListed: false,
  };
}

/** Returns the spawn request of a pool's member with this workload id. */
export function memberRequest({ name, revision, request }: StoredPool, id: string): VmSpawnRequest {
  return {
    ...request,
    name: memberName(name, id),
    node: "",
    job: create(JobSchema, { pool: name, poolRevision: revision, temporary: true }),
    ttlSeconds: DEFAULT_LIFE_MS / 1000,
  };
}
