import { reasonOf } from "../../../runtime/lib/errors.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import { TAG } from "../../cluster/core/tags.ts";
import type { Eligibility } from "../../scheduling/placement/eligibility.ts";
import { isPortable, unpinnedPaths } from "../../spec/directories.ts";
import { hostPrivileges } from "../../spec/host/host_privileges.ts";
import { liveMirrors, type NodeInfo, type Snapshot, type WorkloadInfo } from "./core/snapshot.ts";

/**
 * Limits for asking nodes whether they would admit workloads: the number of concurrent calls, of workloads
 * per call, and of workloads without mirrors that each node is asked about.
 */
const [MAX_CALLS, PER_CALL, MAX_UNMIRRORED] = [32, 32, 256];

export interface RefusalsOptions {
  eligibility: Pick<Eligibility, "ofEach">;
  signal: AbortSignal;
}

/**
 * Fills in {@linkcode WorkloadInfo.refusals}, the reasons why nodes could not take a workload over. Each
 * responsive node is asked whether it would run the workloads whose mirrors it has. It is also asked about
 * unmirrored workloads that need more from a node than free capacity. Rejects only if `signal` aborts.
 */
export async function addRefusals(snapshot: Snapshot, options: RefusalsOptions): Promise<void> {
  const nodes = [...snapshot.nodes.values()];
  const calls = new Semaphore(MAX_CALLS);
  const isMixed = new Set(nodes.flatMap(({ tags }) => tags[TAG.arch] ?? [])).size > 1;
  const portable = snapshot.workloads.filter(({ request, isComplete }) => isComplete && isPortable(request));
  const mirrorsOf = ({ volumes: [first] }: WorkloadInfo) =>
    first ? liveMirrors(snapshot, first.register) : [];
  const byMirror = Map.groupBy(
    portable.flatMap((workload) => mirrorsOf(workload).map(({ nodeId }) => ({ nodeId, workload }))),
    ({ nodeId }) => nodeId,
  );
  const others = [...new Set([...portable.filter(usesHost), ...isMixed ? portable : []])]
    .filter((each) => mirrorsOf(each).length === 0).slice(0, MAX_UNMIRRORED);
  await Promise.all(
    nodes.filter(({ probe }) => probe?.refusal === "").map((node) => {
      const mirrored = byMirror.get(node.id)?.map(({ workload }) => workload) ?? [];
      const workloads = [...mirrored, ...others].filter(({ nodeId }) => nodeId !== node.id);
      return calls.run(() => ask(node, { ...options, workloads }), options.signal);
    }),
  );
}

async function ask(
  node: NodeInfo,
  { workloads, eligibility, signal }: RefusalsOptions & { workloads: readonly WorkloadInfo[] },
): Promise<void> {
  try {
    for (let first = 0; first < workloads.length; first += PER_CALL) {
      const batch = workloads.slice(first, first + PER_CALL);
      const requests = batch.map(({ request, state }) => ({ ...request, workloadId: state.id }));
      const { verdicts } = await eligibility.ofEach(requests, { nodeId: node.id, signal });
      for (const [at, { refusal }] of verdicts.entries()) {
        if (refusal !== "") (batch[at].refusals ??= new Map()).set(node.id, refusal);
      }
    }
  } catch (error) {
    signal.throwIfAborted();
    node.probeFailure = reasonOf(error);
  }
}

function usesHost({ request }: WorkloadInfo): boolean {
  return unpinnedPaths(request).length + request.devices.length + hostPrivileges(request).length > 0;
}
