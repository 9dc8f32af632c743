import { isDeepStrictEqual } from "node:util";
import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { notAllowed } from "../../runtime/allowlist.ts";
import type { ContainerMount } from "../../runtime/engine.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { missingEntries } from "../../runtime/volumes/node_paths.ts";
import { hostPrivileges } from "../spec/host_privileges.ts";
import { joinedWorkload } from "../spec/namespaces.ts";
import type { WorkloadContext } from "./context.ts";
import { interruptWorkload } from "./interruptions.ts";
import { owningApplication } from "../spec/replica_name.ts";

/**
 * Throws `precondition` unless this node allows the host privileges of a request, or if the network rules of a policy would not reach
 * the workload. Called before each start, because both can change. The command in a refusal also allows its `mounts`.
 */
export async function checkSharing(
  context: WorkloadContext,
  request: VmSpawnRequest,
  mounts: readonly ContainerMount[],
): Promise<void> {
  const { allowlist, policies } = context.options;
  const refused = allowlist.refused(hostPrivileges(request));
  if (refused.length > 0) {
    const paths = await missingEntries(
      mounts.filter((mount) => mount.type === "bind"),
      allowlist.paths(owningApplication(request)),
    );
    throw new RuntimeError(
      "precondition",
      `Cannot use "${refused.join(" ")}": ${notAllowed(...refused, ...paths)}`,
    );
  }
  const owner = context.workloads.get(joinedWorkload(request) ?? "");
  if (request.networkMode !== "host" && owner === undefined) return;
  const rulesOf = async (each: VmSpawnRequest) => policies.networkRules((await policies.choose(each)).own);
  const rules = await rulesOf(request);
  if (rules === undefined || (owner && isDeepStrictEqual(rules, await rulesOf(owner.record.request)))) return;
  throw new RuntimeError(
    "precondition",
    `Cannot use network mode "${request.networkMode}": the network rules of its policies need a network of its own`,
  );
}

/** Restarts the workloads that have joined the network of another, if that has got a new one since. */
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
