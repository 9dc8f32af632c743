import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { Capacity } from "../../workloads/admission.ts";
import type { Candidate } from "./core/copy_plan.ts";

/**
 * `ELIGIBLE_MS` is how often a node is asked whether it could run the workloads of a mirrored volume.
 * `INELIGIBLE_MS` is how long it must keep declining before its copy of the volume is replaced. Both are in
 * milliseconds.
 */
export const [ELIGIBLE_MS, INELIGIBLE_MS] = [60_000, 120_000];
/**
 * How soon a mirror's node is asked again whether it could run the volume's workloads after its first
 * refusal, in milliseconds. With a longer interval, two brief problems could look like one lasting problem.
 */
const RECHECK_MS = 10_000;
/**
 * How long a mirror's node may lack the capacity to run the volume's workloads before the mirror is moved to
 * another node, in milliseconds. This limit applies if the node had enough capacity earlier, because it may
 * only be busy for a while, for example with a job. Otherwise the limit is {@linkcode INELIGIBLE_MS}.
 */
export const CROWDED_MS = 3_600_000;
/** How long unused answers on which nodes could run a group of workloads stay cached, in milliseconds. */
const FORGET_MS = 15_000;

/** A node's answer on whether it could run a group of workloads that share volumes. */
export interface EligibilityAnswer {
  /** Why the node could not run all the workloads. Absent if it could. */
  refusal?: string;
  /**
   * The resources that the workloads which share the volumes reserve together. The next field, `capacity`, is
   * what the asked node has free.
   */
  needs: Capacity;
  capacity: Capacity;
}

/** Asks other nodes whether they could run this node's workloads. */
export interface GroupEligibility {
  /**
   * Asks a node whether it could run `members`, a group of workloads that share volumes, along with the
   * group's services that are not running yet. Throws if the node does not respond.
   */
  ofGroup(
    members: readonly VmSpawnRequest[],
    options: { nodeId: string; signal: AbortSignal },
  ): Promise<EligibilityAnswer>;
}

/**
 * What is known about whether one node could run a group of workloads that share volumes. The times are
 * monotonic, in milliseconds.
 */
interface Answer {
  /** The node's latest answer to whether it could run the workloads. Absent if it did not respond. */
  eligible?: EligibilityAnswer;
  askedMs: number;
  /** When the node began to answer that it cannot run the workloads. Absent if its answer is that it can. */
  ineligibleMs?: number;
  /** The free capacity that the node reported when it last answered that it could run the workloads. */
  formerCapacity?: Capacity;
}

/**
 * A group of this node's workloads that share mirrored volumes. Includes what the other nodes have answered
 * when asked whether they could run the group.
 */
export interface MirroredGroup {
  readonly key: string;
  /** The spawn requests of the workloads that share the mirrored volumes, each with `workloadId` set. */
  members: readonly VmSpawnRequest[];
  /** Ids of the nodes that have, or are getting, a mirror of the group's volumes. */
  nodeIds: readonly string[];
  /**
   * A lock for choosing the node of a new mirror. The group's volumes choose one at a time, so that the later
   * ones can pick the same node as the first.
   */
  readonly choice: Semaphore;
  readonly answers: Map<string, Answer>;
  readonly questions: Map<string, Promise<void>>;
  describedMs: number;
}

export interface EligibleNodesOptions {
  eligibility: GroupEligibility;
  signal: AbortSignal;
  log: Log;
}

/** Remembers which other nodes could run the workloads that use this node's mirrored volumes. */
export class EligibleNodes {
  readonly #options: EligibleNodesOptions;
  readonly #groups = new Map<string, MirroredGroup>();

  constructor(options: EligibleNodesOptions) {
    this.#options = options;
  }

  /**
   * Records the current workloads (`members`) and nodes of a group of workloads that share mirrored volumes.
   * Returns the updated group.
   */
  describe(key: string, { members, nodeIds }: Pick<MirroredGroup, "members" | "nodeIds">): MirroredGroup {
    const describedMs = performance.now();
    for (const each of this.#groups.values()) {
      if (each.key !== key && describedMs - each.describedMs > FORGET_MS) this.#groups.delete(each.key);
    }
    const known = this.#groups.get(key) ??
      { key, choice: new Semaphore(1), answers: new Map(), questions: new Map() };
    const group = Object.assign(known, { members, nodeIds, describedMs });
    this.#groups.set(key, group);
    return group;
  }

  /**
   * Reports whether it is time to ask a node again if it could run a group of workloads. The usual interval
   * is {@linkcode ELIGIBLE_MS}.
   */
  isDue({ members, answers, nodeIds }: MirroredGroup, nodeId: string): boolean {
    const { askedMs = -Infinity, ineligibleMs } = answers.get(nodeId) ?? {};
    const isInDoubt = ineligibleMs !== undefined && askedMs - ineligibleMs < INELIGIBLE_MS &&
      nodeIds.includes(nodeId);
    return members.length > 0 && performance.now() - askedMs >= (isInDoubt ? RECHECK_MS : ELIGIBLE_MS);
  }

  /**
   * Asks the given nodes whether they could run the workloads of `group`. Skips nodes that were asked
   * recently. Never throws.
   */
  async ask(group: MirroredGroup, nodeIds: readonly string[]): Promise<void> {
    const { questions } = group;
    await Promise.all(
      nodeIds.filter((id) => this.isDue(group, id)).map((id) => {
        if (!questions.has(id)) questions.set(id, this.#ask(group, id).finally(() => questions.delete(id)));
        return questions.get(id);
      }),
    );
  }

  /**
   * Updates a candidate node for a mirror with its latest answer to whether it could run the workloads that
   * use the volumes. An outdated refusal is ignored if the node has no mirror of these volumes yet.
   */
  judge(group: MirroredGroup, candidate: Candidate): Candidate {
    const { id } = candidate;
    const answer = group.answers.get(id);
    if (answer === undefined || (this.isDue(group, id) && !group.nodeIds.includes(id))) return candidate;
    const { eligible, askedMs, ineligibleMs = Infinity, formerCapacity } = answer;
    if (eligible !== undefined && this.#refusal(group, { nodeId: id, eligible }) === undefined) {
      return candidate;
    }
    const hasCapacity = (capacity?: Capacity) =>
      eligible && capacity && this.#hasCapacity(group, { nodeId: id, needs: eligible.needs, capacity });
    const graceMs = hasCapacity(formerCapacity) && !hasCapacity(eligible?.capacity)
      ? CROWDED_MS
      : INELIGIBLE_MS;
    return {
      ...candidate,
      isEligible: false,
      isIneligible: candidate.isIneligible || askedMs - ineligibleMs >= graceMs,
    };
  }

  async #ask(group: MirroredGroup, nodeId: string): Promise<void> {
    const { eligibility, signal, log } = this.#options;
    const { key, members, answers } = group;
    const eligible = await eligibility.ofGroup(members, { nodeId, signal }).catch((error) =>
      void log.debug("cannot ask a node whether it could take over mirrored volumes", {
        node: nodeId,
        reason: reasonOf(error),
      })
    );
    const askedMs = performance.now();
    const reason = eligible && this.#refusal(group, { nodeId, eligible });
    const ineligibleMs = reason === undefined ? undefined : answers.get(nodeId)?.ineligibleMs ?? askedMs;
    if (ineligibleMs === askedMs) {
      log.info("a node would not be able to take over mirrored volumes", { node: nodeId, of: key, reason });
    }
    const formerCapacity = eligible && reason === undefined
      ? eligible.capacity
      : answers.get(nodeId)?.formerCapacity;
    answers.set(nodeId, { eligible, askedMs, ineligibleMs, formerCapacity });
  }

  #refusal(
    group: MirroredGroup,
    { nodeId, eligible }: { eligible: EligibilityAnswer; nodeId: string },
  ): string | undefined {
    return eligible.refusal ??
      (this.#hasCapacity(group, { ...eligible, nodeId })
        ? undefined
        : "other workloads of this node would use up the capacity there");
  }

  /**
   * Returns whether the node `nodeId` would have enough CPU and memory to take over a group of workloads that
   * share volumes. If this node fails, all its groups fail over at once. So other groups with mirrors on
   * `nodeId` compete for its capacity, which is assigned in the order of the groups' keys.
   */
  #hasCapacity(
    group: MirroredGroup,
    { nodeId, ...eligible }: EligibilityAnswer & { nodeId: string },
  ): boolean {
    const isNew = !group.nodeIds.includes(nodeId);
    const rivals = [...this.#groups.values()]
      .filter(({ key, nodeIds }) => nodeIds.includes(nodeId) && (isNew || key < group.key))
      .flatMap(({ answers }) => answers.get(nodeId)?.eligible ?? []).filter(({ refusal }) =>
        refusal === undefined
      );
    const isShort = (kind: keyof Capacity) =>
      eligible.needs[kind] > 0 &&
      [eligible, ...rivals].reduce((sum, { needs }) => sum + needs[kind], 0) > eligible.capacity[kind];
    return !isShort("milliCpus") && !isShort("memoryBytes");
  }
}
