import { SuccessorService } from "../../../proto/gen/hypercore/v1/removal_pb.ts";
import { cannot, type RuntimeError } from "../../../runtime/lib/errors.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { DesiredState } from "../../apps/desired_state.ts";
import type { ClusterSubsystem } from "../../cluster/mod.ts";
import type { AgentConfig } from "../../config.ts";
import type { OnBehalf } from "../../rpc/principal.ts";
import type { SchedulingSubsystem } from "../../scheduling/mod.ts";
import type { Images } from "../../storage/images/images.ts";
import type { StorageSubsystem } from "../../storage/mod.ts";
import type { NodeUsage } from "../../trust/usage/mod.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Revocation } from "../admin/revocation.ts";
import type { Snapshots } from "../check/snapshots.ts";

/** How often a removal polls the conditions that it waits for, in milliseconds. */
export const POLL_MS = 250;
/**
 * Maximum number of members that are called concurrently while a node is being removed. Must be lower than
 * the number of connections that a node can have.
 */
const MAX_CALLED = 32;

/** The dependencies that all parts of node removal share. A removal involves every lower subsystem. */
export interface RemovalContext {
  config: Pick<AgentConfig, "nodeName" | "dataDir">;
  nodeId: string;
  cluster: ClusterSubsystem;
  manager: WorkloadManager;
  images: Pick<Images, "names" | "ensure">;
  storage: StorageSubsystem;
  scheduling: SchedulingSubsystem;
  desired: DesiredState;
  snapshots: Pick<Snapshots, "take">;
  revocation: Pick<Revocation, "revoke">;
  usage: Pick<NodeUsage, "handOver">;
  /** Stops the agent. */
  stop: () => void;
  log: Log;
}

/** The operator's API call that requested the removal. */
export type Call = OnBehalf & { signal: AbortSignal };

/**
 * Exchanges states and records with all other live members. Returns, by node id, the reasons why some members
 * cannot store copies of mirrored volumes. Throws if a member does not respond.
 */
export async function exchangeRecords(
  { cluster }: RemovalContext,
  signal: AbortSignal,
): Promise<Map<string, string>> {
  const { core, network, recordSync, states } = cluster;
  const others = core.nodes().filter(({ isSelf, life, kind }) =>
    !isSelf && life === "live" && kind === "hypercore"
  );
  const calls = new Semaphore(MAX_CALLED);
  const refusals = new Map<string, string>();
  await calls.map(others, async ({ id }) => {
    const { copyRefusal } = await network.client(SuccessorService, id).catchUp({}, { signal });
    if (copyRefusal !== "") refusals.set(id, copyRefusal);
    await Promise.all([recordSync.catchUpAll(id), states.catchUp(id)]);
  }, signal);
  return refusals;
}

/** Returns the error for a node removal that is refused. */
export function refusal(name: string, reason: string, options?: ErrorOptions): RuntimeError {
  return cannot(`remove node "${name}"`, "precondition", reason, options);
}
