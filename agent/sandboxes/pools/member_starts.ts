import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ContainerEngine } from "../../../runtime/engine.ts";
import { AbortScope, sleep } from "../../../runtime/lib/async.ts";
import { bareReason, cannot, type RuntimeError } from "../../../runtime/lib/errors.ts";
import type { Helpers } from "../../../runtime/sandbox/helpers.ts";
import { exclusionOf, type NodeAttributes } from "../../cluster/state/constraints.ts";
import type { Placement } from "../../scheduling/placement/mod.ts";
import { type Demand, workloadDemand } from "../../scheduling/placement/scope_limits.ts";
import type { StoredPool } from "../../scheduling/pools/pool_records.ts";
import { memberRequest } from "../../scheduling/pools/pool_request.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Workload } from "../../workloads/workload.ts";

/** How many of a node's addresses the members leave for other workloads. */
export const SPARED_ADDRESSES = 8;
/** How long a running member may take to become ready, in milliseconds. */
const READY_MS = 600_000;
const HEALTH_POLL_MS = 100;
const ACTION = "start a member";

export interface MemberStartOptions {
  node: NodeAttributes;
  engine: Pick<ContainerEngine, "checkRuntime">;
  manager: WorkloadManager;
  placement: Pick<Placement, "limits" | "policies">;
  helpers: Pick<Helpers, "of">;
}

/** The pool's members may not run on this node. */
export class NotEligible extends Error {}

/**
 * Starts a member of a pool on this node, within the limits of its scope, and resolves once it is ready. Throws
 * {@linkcode NotEligible}, `exhausted` at a limit, and the errors of a spawn. The caller removes a failed member.
 */
export async function startMember(
  pool: StoredPool,
  options: MemberStartOptions & { id: string; isAwaited: boolean; signal: AbortSignal },
): Promise<Workload> {
  const { manager, placement: { limits }, id, isAwaited, signal } = options;
  const request = memberRequest(pool, id);
  const demand: Demand = {
    ...workloadDemand(request, ACTION),
    id,
    // For a waiting claim, the ready members of the scope's other pools give way.
    displaces: ({ isReady, sourceRequest }) => isAwaited && isReady && sourceRequest?.job?.pool !== pool.name,
  };
  await requireEligible({ ...request, node: pool.request.node }, options);
  // This check asks no other node, so a scope at its limit causes no calls. A claim needs the exact answer.
  if (!isAwaited) limits.check(demand);
  await using reserved = new AsyncDisposableStack();
  reserved.use(await limits.reserve(demand, signal));
  await requireAddress(manager);
  const member = await manager.spawn(request, { id, signal });
  await reserved.disposeAsync();
  await untilReady(member, options);
  return member;
}

async function requireEligible(
  request: VmSpawnRequest,
  { node, engine, placement: { policies }, id }: MemberStartOptions & { id: string },
): Promise<void> {
  if (!["", node.id, node.name].includes(request.node)) {
    throw new NotEligible(`the pool is restricted to node "${request.node}"`);
  }
  const exclusion = exclusionOf([request])({ ...node, cordoned: false });
  if (exclusion !== undefined) throw new NotEligible(exclusion.reason);
  await (request.runtime && engine.checkRuntime(request.runtime).catch((cause) => {
    throw new NotEligible(bareReason(cause), { cause });
  }));
  const refusal = await policies.refusal(request, { id, nodeId: node.id });
  if (refusal !== undefined) throw new NotEligible(refusal);
}

async function requireAddress(manager: WorkloadManager): Promise<void> {
  const isShort = () => manager.freeAddresses <= SPARED_ADDRESSES;
  if (isShort()) await Promise.allSettled(manager.list().map(({ stopping }) => stopping));
  if (!isShort()) return;
  throw cannot(
    ACTION,
    "exhausted",
    `the node keeps its last ${SPARED_ADDRESSES} addresses for other workloads`,
  );
}

async function untilReady(
  member: Workload,
  { helpers, signal }: MemberStartOptions & { signal: AbortSignal },
): Promise<void> {
  using scope = new AbortScope([signal, member.abort.signal, member.ended.signal], { timeoutMs: READY_MS });
  try {
    await helpers.of(member.id).ready(scope.signal);
    while (member.health?.status === "starting") await sleep(HEALTH_POLL_MS, scope.signal);
  } catch (error) {
    if (member.phase !== "running") throw endOf(member);
    const reason = scope.signal.aborted
      ? `it took more than ${READY_MS / 60_000} minutes`
      : bareReason(error);
    throw cannot(ACTION, "failed", `a member has not become ready: ${reason}`);
  }
}

/** Returns why a member is not usable. Omits the output of its health check, which may be secret. */
export function endOf({ phase, reason }: Workload): RuntimeError {
  if (phase === "stopping") return cannot(ACTION, "canceled", "it was removed");
  const why = phase === "running" ? "a member's health check has failed" : `a member has exited: ${reason}`;
  return cannot(ACTION, "failed", why);
}
