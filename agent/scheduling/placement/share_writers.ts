/**
 * Keeps a replica that writes to a network share from running on two nodes. A node first lets every live member
 * fetch its state, which lists the replica as starting. Only then does it check that no other node has the
 * replica, and start the container. So if the node is cut off at any time, the others know of the replica.
 *
 * @module
 */
import { isOneOf } from "../../../runtime/lib/one_of.ts";
import type { WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { cannot, type RuntimeError } from "../../../runtime/lib/errors.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import { retry } from "../../../runtime/lib/retry.ts";
import type { EnrolledNodes } from "../../cluster/members/enrolled_nodes.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import type { StateFetcher } from "../../cluster/state/state_fetcher.ts";
import type { ClusterConfig } from "../../config.ts";
import { adviseNodeLost } from "../../spec/advice.ts";
import { absentWriterReason, exclusiveShares } from "../../spec/shares.ts";
import type { ShareWriters } from "../../workloads/context.ts";
import type { Workload } from "../../workloads/workload.ts";
import { MAX_ASKED_NODES } from "./eviction.ts";

/** Timeout of one call to a member, and the pause before the next call, in milliseconds. */
const [ANSWER_MS, ASK_AGAIN_MS] = [4_000, 500];
/**
 * How long the start of a replica that writes to a network share waits for a member that counts as live but
 * does not respond, in milliseconds.
 */
const SILENCE_MS = 30_000;

export interface ClusterShareWritersOptions {
  nodeId: string;
  config: Pick<ClusterConfig, "quorum">;
  core: Pick<ClusterCore, "nodes" | "reads" | "unreachable" | "hasMajority">;
  enrolled: Pick<EnrolledNodes, "isDenied" | "everyone">;
  states: Pick<StateFetcher, "refresh" | "relayFrom">;
  network: Pick<PeerNetwork, "peer">;
}

/** Another member, with the workloads that it last reported. `workloads` is absent if no report is known. */
export interface MemberReport {
  id: string;
  name: string;
  isLive: boolean;
  workloads?: WorkloadState[];
}

/** Returns the latest reports of all other members, except those that were revoked or declared lost. */
export function memberReports(
  { nodeId, core, enrolled }: Pick<ClusterShareWritersOptions, "nodeId" | "core" | "enrolled">,
): MemberReport[] {
  const members = [...enrolled.everyone, ...core.nodes().filter(({ kind }) => kind === "hypercore")];
  const names = new Map(members.map(({ id, name }) => [id, name]));
  return [...names].filter(([id]) => id !== nodeId && !enrolled.isDenied(id)).map(([id, name]) => ({
    id,
    name,
    isLive: core.unreachable([id]).length === 0,
    workloads: core.reads.reportedWorkloads(id),
  }));
}

/**
 * Keeps two instances of a replica from writing to the same network share at once. It checks the workloads
 * that the other members have published.
 */
export class ClusterShareWriters implements ShareWriters {
  readonly #options: ClusterShareWritersOptions;

  constructor(options: ClusterShareWritersOptions) {
    this.#options = options;
  }

  async announce(workload: Workload, signal: AbortSignal): Promise<void> {
    const { core, config } = this.#options;
    const informedIds = new Set<string>();
    const calls = new Semaphore(MAX_ASKED_NODES);
    const uninformed = () =>
      memberReports(this.#options).filter(({ id, isLive }) => isLive && !informedIds.has(id));
    const informAll = async () => {
      await Promise.all(
        uninformed().map(async ({ id }) => {
          if (await calls.run(() => this.#exchangeStates(id, signal), signal)) informedIds.add(id);
        }),
      );
      const [silent] = uninformed();
      if (silent !== undefined) throw refusal(workload, `node "${silent.name}" does not respond`);
    };
    await retry(informAll, { giveUpAfterMs: SILENCE_MS, pause: () => sleep(ASK_AGAIN_MS, signal) });
    if (config.quorum !== "any" && !core.hasMajority) {
      const remedy = `start the other nodes or, if they are off for good, ${adviseNodeLost()}`;
      throw refusal(workload, `this node reaches no majority, which may start it too; ${remedy}`);
    }
    this.requireAlone(workload, { needsAllReports: false });
  }

  requireAlone(workload: Workload, { needsAllReports }: { needsAllReports: boolean }): void {
    const { request: { replica }, generation } = workload.record;
    for (const { name, isLive, workloads } of memberReports(this.#options)) {
      // Whether `other` is an older instance of this workload that was stopped for a move. Such an instance
      // cannot write unnoticed, because its node runs this same check before restarting it.
      const isStoppedForMove = (other: WorkloadState) =>
        isLive && other.id === workload.id && other.generation < generation &&
        isOneOf(other.status, ["backing-off", "stopping"]);
      const mayWrite = (other: WorkloadState) =>
        other.sourceRequest?.replica?.slotId === replica!.slotId && !hasEnded(other) &&
        exclusiveShares(other.sourceRequest).length > 0 && !isStoppedForMove(other);
      if (!(workloads?.some(mayWrite) ?? needsAllReports)) continue;
      const reason = isLive
        ? `node "${name}" may be running it too`
        : absentWriterReason({ name, workloads });
      throw refusal(workload, reason);
    }
  }

  /** Lets a member fetch this node's state, and then fetches the member's state. Returns whether both succeeded. */
  async #exchangeStates(memberId: string, signal: AbortSignal): Promise<boolean> {
    const { nodeId, network, states } = this.#options;
    try {
      await network.peer(memberId).syncRoutes({ nodeId }, { signal, timeoutMs: ANSWER_MS });
      // If any node is unreachable, ask the member for the states that it knows. The member may know a later
      // state of that node, if this node was cut off in the meantime.
      if (memberReports(this.#options).some(({ isLive }) => !isLive)) await states.relayFrom(memberId);
      return await states.refresh(memberId);
    } catch {
      return false;
    }
  }
}

function refusal({ id }: Workload, reason: string): RuntimeError {
  return cannot(`start workload "${id}", which writes to a share`, "unavailable", reason);
}
