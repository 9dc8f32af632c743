import { isDeepStrictEqual } from "node:util";
import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { entryFor, notAllowed } from "../../runtime/access/allowlist.ts";
import type { ContainerMount } from "../../runtime/engine.ts";
import { cannot } from "../../runtime/lib/errors.ts";
import { retry } from "../../runtime/lib/retry.ts";
import { allowedDirectory, missingEntries } from "../../runtime/volumes/node_paths.ts";
import { clusterGrants, requireClusterGrants } from "../spec/grants.ts";
import type { WorkloadSpec } from "../spec/mod.ts";
import { hostPrivileges } from "../spec/host/host_privileges.ts";
import { joinedWorkload } from "../spec/namespaces.ts";
import type { WorkloadContext } from "./context.ts";
import { interruptWorkload, restartWorkload } from "./interruptions.ts";
import { owningApplication } from "../spec/replica_name.ts";
import { FILTER_LABEL, UnfilteredNetworkError } from "../../runtime/volumes/setuid_files.ts";
import { containmentOf } from "../spec/mounts.ts";
import type { Workload } from "./workload.ts";

const FILTERED = { [FILTER_LABEL]: "true" };

/**
 * How long a start waits for the record of a cluster-wide grant that another node may just have stored, and
 * how often it looks, in milliseconds.
 */
const [ARRIVAL_MS, POLL_MS] = [3_000, 100];

/**
 * Throws `precondition` if a workload lacks the grant of a host privilege, a device, a share or Docker's
 * socket. Called before each start, because root can withdraw a grant at any time. Host paths are checked
 * when they are mounted.
 */
export async function requireGrants(
  context: WorkloadContext,
  { request, spec, signal }: { request: VmSpawnRequest; spec: WorkloadSpec; signal: AbortSignal },
): Promise<void> {
  const { devices, grantsOf } = context.options;
  await checkSharing(context, request, spec);
  if (spec.devices.length > 0) await devices.check(spec);
  if (grantsOf === undefined || clusterGrants(request).length === 0) return;
  const application = owningApplication(spec);
  await retry(
    async () =>
      requireClusterGrants(request, { application, granted: await grantsOf(application ?? "", signal) }),
    {
      maxAttempts: ARRIVAL_MS / POLL_MS,
      isRetryable: () => !signal.aborted,
      pause: () => context.pause(POLL_MS),
    },
  );
}

/**
 * Throws `precondition` if this node does not allow a request's host privileges, or if a policy's network
 * rules could not be enforced on the workload. Called before each start, because both can change. The `node
 * allow` command suggested in the error also covers the `mounts`. `pendingGrants` lists allowlist entries
 * that count as present.
 */
export async function checkSharing(
  context: WorkloadContext,
  request: VmSpawnRequest,
  { mounts, pendingGrants = [] }: { mounts: readonly ContainerMount[]; pendingGrants?: readonly string[] },
): Promise<void> {
  const { allowlist, policies } = context.options;
  const application = owningApplication(request);
  const refused = allowlist.refused(hostPrivileges(request), application)
    .filter((privilege) => !pendingGrants.includes(privilege));
  if (refused.length > 0) {
    const paths = await missingEntries(
      mounts.filter((mount) => mount.type === "bind"),
      allowlist.paths(application),
    );
    const entries = [...refused, ...paths].map((entry) => entryFor(application, entry));
    const reason = notAllowed(...entries);
    throw cannot(`use "${refused.join(" ")}"`, "precondition", reason, { tag: "host-access" });
  }
  const owner = context.workloads.get(joinedWorkload(request) ?? "");
  if (request.networkMode !== "host" && owner === undefined) return;
  const rulesOf = async (each: VmSpawnRequest) => policies.networkRules((await policies.choose(each)).own);
  const rules = await rulesOf(request);
  if (rules === undefined || (owner && isDeepStrictEqual(rules, await rulesOf(owner.record.request)))) return;
  const reason = "the network rules of its policies need a network of its own";
  throw cannot(`use network mode "${request.networkMode}"`, "precondition", reason);
}

/**
 * Returns the label that forbids a workload with `--userns host` to create setuid files, by means of a
 * seccomp filter. Without the filter, it could set the setuid bit on any file that another workload passes to
 * it. Returns no label if root trusts the workload with host privileges, or with a directory that allows
 * setuid files.
 */
export function filterLabels(
  { options: { allowlist } }: WorkloadContext,
  { spec, record: { request } }: Workload,
): Record<string, string> {
  if (request.userns !== "host" || hostPrivileges(request).length > 0 || !canBeFiltered(spec)) return {};
  const allowed = allowlist.paths(owningApplication(request));
  const isTrusted = spec.mounts.some((mount) =>
    mount.type === "bind" && allowedDirectory({ path: mount.source, access: "suid" }, allowed) !== undefined
  );
  return isTrusted ? {} : FILTERED;
}

/**
 * Starts a container that may join another workload's network, and so share that workload's user ids.
 *
 * Containers that share user ids must agree on the seccomp filter that forbids creating setuid files. If this
 * container has the filter and the network's owner does not, this first restarts the owner with the filter.
 * `permit` is the caller's place in the limit on concurrent starts. It is released, because that restart may
 * need it.
 */
export async function startJoined<T>(
  context: WorkloadContext,
  { record }: Workload,
  { start, permit }: { start: () => Promise<T>; permit: Disposable },
): Promise<T> {
  const { workloads, queue, options: { engine } } = context;
  const owner = workloads.get(joinedWorkload(record.request) ?? "");
  if (owner === undefined || owner.spec.job !== undefined || !canBeFiltered(owner.spec)) return await start();
  const { generation } = owner.record;
  const key = `filtering ${owner.id}`;
  try {
    return await start();
  } catch (error) {
    // To join another workload's network, that other workload may first have to be restarted with the seccomp
    // filter that forbids setuid files. Also retry if such a restart is already in progress for a different
    // joining workload, because the network is missing during the restart.
    const isUnfiltered = error instanceof UnfilteredNetworkError;
    if (!isUnfiltered && !queue.isBusy(key)) throw error;
    permit[Symbol.dispose]();
    await queue.run(key, async () => {
      if (!isUnfiltered || owner.record.generation !== generation) return;
      await engine.setLabels(owner.id, FILTERED);
      if (owner.phase !== "stopped") await restartWorkload(context, owner);
    });
    return await start();
  }
}

function canBeFiltered(spec: Workload["spec"]): boolean {
  const { obstacle, isVm } = containmentOf(spec);
  return !isVm && obstacle === undefined && spec.security?.seccomp === undefined;
}

/**
 * Restarts each workload that shares another workload's network namespace, if that owner has since got a new
 * namespace.
 */
export function rejoinNetworks(context: WorkloadContext): void {
  for (const workload of context.workloads.values()) {
    const owner = context.workloads.get(joinedWorkload(workload.record.request) ?? "");
    if (workload.phase !== "running" || owner?.phase !== "running") continue;
    context.background("cannot restart a workload in its new network", workload.id, async () => {
      if (!await context.options.engine.haveDifferentNetworks(workload.container!, owner.container!)) return;
      const reason = `"${owner.id}" has a new network`;
      await interruptWorkload(context, workload, { reason, graceMs: workload.spec.stopGraceMs });
    });
  }
}
