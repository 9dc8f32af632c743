import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { Capacity } from "../../workloads/admission.ts";
import type { Candidate } from "./core/copy_plan.ts";

/** Time after which a node is asked again, and for which it must be unfit before its copy is replaced; milliseconds. */
export const [ELIGIBLE_MS, INELIGIBLE_MS] = [60_000, 120_000];
/** Replaces {@linkcode ELIGIBLE_MS} for a mirror that has begun to refuse, so that two short troubles do not count as a long one. */
const RECHECK_MS = 10_000;
/** Replaces {@linkcode INELIGIBLE_MS} if a node lacks room that it had before, as during a job or the drain of another node. */
export const CROWDED_MS = 3_600_000;
/** Time after which a group is forgotten that none of its volumes has described, milliseconds. */
const FORGET_MS = 15_000;

/** A node's answer about the workloads that share some volumes. */
export interface EligibilityAnswer {
  /** Why it could not run them all; absent if it could. */
  refusal?: string;
  /** What they reserve together, and what the node has left. */
  needs: Capacity;
  room: Capacity;
}

/** Asks other nodes whether they could run workloads of this one. */
export interface GroupEligibility {
  /** Answers for one or more `members` of a group, and its services that do not run yet. Throws if the node does not answer. */
  ofGroup(
    members: readonly VmSpawnRequest[],
    options: { nodeId: string; signal: AbortSignal },
  ): Promise<EligibilityAnswer>;
}

/** What is known about a node. The times are monotonic, in milliseconds. */
interface Answer {
  /** Absent if it has not answered. */
  eligible?: EligibilityAnswer;
  askedMs: number;
  /** Time of the first of its consecutive refusals. */
  ineligibleMs?: number;
  /** Its room when it was last fit. */
  formerCapacity?: Capacity;
}

/** The workloads of this node that share some volumes, with the answers about them. */
export interface MirroredGroup {
  readonly key: string;
  /** Each has its `workloadId`. */
  members: readonly VmSpawnRequest[];
  /** Ids of the nodes that have its mirrors, or are getting one. */
  nodeIds: readonly string[];
  /** Lets one of its volumes at a time choose a node, so that the others can follow. */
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

/** Remembers on which nodes the workloads of this node's mirrored volumes could run. */
export class EligibleNodes {
  readonly #options: EligibleNodesOptions;
  readonly #groups = new Map<string, MirroredGroup>();

  constructor(options: EligibleNodesOptions) {
    this.#options = options;
  }

  /** Records the present state of a group, and returns the group. */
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

  /** Reports whether a node has not been asked about a group within {@linkcode ELIGIBLE_MS}. */
  isDue({ members, answers, nodeIds }: MirroredGroup, nodeId: string): boolean {
    const { askedMs = -Infinity, ineligibleMs } = answers.get(nodeId) ?? {};
    const isInDoubt = ineligibleMs !== undefined && askedMs - ineligibleMs < INELIGIBLE_MS &&
      nodeIds.includes(nodeId);
    return members.length > 0 && performance.now() - askedMs >= (isInDoubt ? RECHECK_MS : ELIGIBLE_MS);
  }

  /** Asks those of these nodes that are {@linkcode isDue}. Never throws. */
  async ask(group: MirroredGroup, nodeIds: readonly string[]): Promise<void> {
    const { questions } = group;
    await Promise.all(
      nodeIds.filter((id) => this.isDue(group, id)).map((id) => {
        if (!questions.has(id)) questions.set(id, this.#ask(group, id).finally(() => questions.delete(id)));
        return questions.get(id);
      }),
    );
  }

  /** Returns a candidate with its answer applied. One without a mirror counts as eligible whenever it {@linkcode isDue}. */
  judge(group: MirroredGroup, candidate: Candidate): Candidate {
    const { id } = candidate;
    const answer = group.answers.get(id);
    if (answer === undefined || (this.isDue(group, id) && !group.nodeIds.includes(id))) return candidate;
    const { eligible, askedMs, ineligibleMs = Infinity, formerCapacity } = answer;
    if (eligible !== undefined && this.#refusal(group, { nodeId: id, eligible }) === undefined) {
      return candidate;
    }
    const hasCapacity = (room?: Capacity) =>
      eligible && room && this.#hasCapacity(group, { nodeId: id, needs: eligible.needs, room });
    const graceMs = hasCapacity(formerCapacity) && !hasCapacity(eligible?.room) ? CROWDED_MS : INELIGIBLE_MS;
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
      ? eligible.room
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

  /** All groups of this node fail over at once, so those with mirrors on one node share its room, in the order of their keys. */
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
      [eligible, ...rivals].reduce((sum, { needs }) => sum + needs[kind], 0) > eligible.room[kind];
    return !isShort("milliCpus") && !isShort("memoryBytes");
  }
}
