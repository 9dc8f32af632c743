import type { ServiceImpl } from "@connectrpc/connect";
import { type RunVoteResponse, RunVoteService } from "../../../proto/gen/hypercore/v1/schedule_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { JsonFile } from "../../../runtime/lib/json_file.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { SharedRuns } from "../../../runtime/lib/shared_runs.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { NodeSummary } from "../../cluster/core/reads.ts";
import { isMajority, minorityReason } from "../../cluster/core/rank.ts";
import { Rendezvous } from "../../cluster/core/rendezvous.ts";
import { isBeingRemoved, isForeign } from "../../cluster/core/tags.ts";
import type { ClusterConfig } from "../../config.ts";
import { callerOf, type PeerNetwork } from "../../cluster/peer/mod.ts";

/**
 * Maximum number of electors, the members that vote on which node starts a scheduled run. The number is even
 * so that any two majorities share at least two electors. They then still overlap if two nodes have lists of
 * electors that differ in one member.
 */
export const MAX_ELECTORS = 8;
/** Timeout of a request for another node's vote on who starts a scheduled run, in milliseconds. */
const VOTE_MS = 5_000;
/**
 * Maximum result of {@linkcode Electors.rank}. Each node waits in proportion to its rank before it starts a
 * due run. A node with this rank would wait so long that the run counts as missed, so it never starts one.
 */
const MAX_RANK = 6;

export interface ElectorsOptions {
  nodeId: string;
  config: Pick<ClusterConfig, "quorum">;
  core: Pick<ClusterCore, "nodes" | "electorate" | "hasMajority" | "headcount">;
  network: Pick<PeerNetwork, "client">;
  runVotes: Pick<RunVotes, "vote">;
  /** Returns the current time, in milliseconds since the epoch. */
  scheduleClock: () => number;
  log: Pick<Log, "debug">;
}

/**
 * Uses a majority vote to ensure that only one node starts or skips each scheduled run. Only Hypercore agents
 * vote, not other gossip members.
 */
export class Electors {
  readonly #options: ElectorsOptions;

  constructor(options: ElectorsOptions) {
    this.#options = options;
  }

  /**
   * Returns this node's rank for a schedule among the live nodes. The node with rank 0 starts the runs; if it does not, the next
   * one takes over.
   */
  rank(scheduleId: string): number {
    const live = this.#options.core.nodes().filter((node) => node.life === "live" && isAgent(node));
    // Put this node last in the order of nodes that may start the scheduled run if it is being removed. It
    // could shut down after claiming the run and before starting it.
    if (live.some((node) => node.isSelf && isBeingRemoved(node))) return MAX_RANK;
    const ranking = new Rendezvous(live.filter((node) => !isBeingRemoved(node)).map(({ id }) => id));
    return ranking.position(keyOf(scheduleId), this.#options.nodeId, { most: MAX_RANK });
  }

  /** Error message if this node lacks the quorum to start runs; otherwise undefined. No quorum is needed if `quorum` is "any". */
  get obstacle(): string | undefined {
    const { config, core } = this.#options;
    if (config.quorum === "any" || core.hasMajority) return undefined;
    return minorityReason(core.headcount);
  }

  /**
   * Asks the nodes that vote on a schedule (its electors) whether this node may handle the schedule's runs up
   * to `dueMs`. Returns undefined if a quorum agrees, and otherwise the reason for the refusal. A quorum is
   * more than half of the electors, or any one of them if `quorum` is "any".
   */
  async objection(scheduleId: string, dueMs: number): Promise<string | undefined> {
    const { config, core } = this.#options;
    const electors = new Rendezvous(core.electorate()).first(keyOf(scheduleId), MAX_ELECTORS);
    const live = new Set(core.nodes().filter(({ life }) => life === "live").map(({ id }) => id));
    const ask = async (id: string) => live.has(id) ? await this.#ask(id, { scheduleId, dueMs }) : undefined;
    const answers: (VoteAnswer | undefined)[] = [];
    // Ask the nodes that vote on this schedule one by one, until one agrees. Every node asks in the same
    // order, so if two ask at the same time, the first voter decides between them.
    while (answers.length < electors.length && answers.at(-1)?.objection !== "") {
      const answer = await ask(electors[answers.length]);
      if (answer?.taken) return answer.objection;
      answers.push(answer);
    }
    answers.push(...await Promise.all(electors.slice(answers.length).map(ask)));
    const agreeing = answers.filter((answer) => answer?.objection === "").length;
    const isTaken = answers.some((answer) => answer?.taken);
    const isEnough = config.quorum === "any"
      ? agreeing > 0 && !isTaken
      : isMajority({ alive: agreeing, known: electors.length });
    if (isEnough) return undefined;
    return answers.find((answer) => answer?.objection)?.objection ??
      `only ${agreeing} of ${electors.length} members agree`;
  }

  /**
   * Asks the member `id` for its vote on whether this node may start a scheduled run. Returns undefined if
   * the member does not respond.
   */
  async #ask(
    id: string,
    { scheduleId, dueMs }: { scheduleId: string; dueMs: number },
  ): Promise<VoteAnswer | undefined> {
    const { nodeId, network, runVotes, scheduleClock, log } = this.#options;
    try {
      if (id === nodeId) return await runVotes.vote(scheduleId, { dueMs, nodeId }, scheduleClock());
      const request = { scheduleId, dueMs: BigInt(dueMs) };
      return await network.client(RunVoteService, id).vote(request, { timeoutMs: VOTE_MS });
    } catch (error) {
      log.debug("a member has not voted on who starts a scheduled run", { id, reason: reasonOf(error) });
    }
  }
}

function isAgent({ isSelf, member }: NodeSummary): boolean {
  return isSelf || (member !== undefined && !isForeign(member));
}

function keyOf(scheduleId: string): string {
  return `schedule/${scheduleId}`;
}

/**
 * Maximum tolerated clock skew, in milliseconds. A node refuses to vote on who starts a scheduled run if, by
 * its own clock, the run is not due within this time.
 */
export const MAX_CLOCK_AHEAD_MS = 30_000;
/**
 * Maximum number of schedules with a stored vote. Beyond this, the vote with the oldest due time is dropped.
 */
export const MAX_VOTES = 1_024;

/** A vote that allows the node `nodeId` to start or skip a schedule's runs up to the due time `dueMs`. */
interface Vote {
  dueMs: number;
  nodeId: string;
}

/**
 * A node's response when it is asked to vote on which node starts a scheduled run. `objection` is empty if
 * the voter agrees. `taken` is true if the voter has already voted for another node, or on a later run.
 */
export type VoteAnswer = Pick<RunVoteResponse, "objection" | "taken">;

/**
 * This node's votes on scheduled runs, at most one per schedule and due time. Each vote is persisted before it is sent, so that the
 * node cannot vote differently after a restart.
 */
export class RunVotes {
  readonly #file: JsonFile<Map<string, Vote>, [string, Vote][]>;
  #votes = new Map<string, Vote>();
  /**
   * Set if the file with this node's votes on scheduled runs was damaged. It is the latest due time of a run
   * on which the node may already have voted. The node abstains from voting on runs up to this time.
   */
  #lostUntilMs = -Infinity;
  readonly #writes = new SharedRuns(() => this.#file.write([...this.#votes]));

  private constructor(path: string, nowMs: number) {
    this.#file = new JsonFile(path, {
      title: "the votes",
      decode: (stored) => new Map(stored),
      onDamage: () => void (this.#lostUntilMs = nowMs + MAX_CLOCK_AHEAD_MS),
    });
  }

  /**
   * Opens the file with this node's votes. Starts without votes if the file does not exist. If it is damaged, this node abstains
   * from the runs on which it may have voted. Throws an Error if the file cannot be read.
   */
  static async open(path: string, nowMs = Date.now()): Promise<RunVotes> {
    const votes = new RunVotes(path, nowMs);
    votes.#votes = await votes.#file.read() ?? new Map();
    return votes;
  }

  /**
   * Votes for the node `nodeId` as the one that starts or skips a schedule's runs up to `dueMs`, or returns
   * the reason for refusing. Throws if the vote cannot be stored.
   */
  async vote(scheduleId: string, { dueMs, nodeId }: Vote, nowMs: number): Promise<VoteAnswer> {
    if (dueMs > nowMs + MAX_CLOCK_AHEAD_MS) {
      return { objection: "the clocks differ: it is not due yet", taken: false };
    }
    if (dueMs <= this.#lostUntilMs) {
      return { objection: "a node has lost its record of which runs were started", taken: false };
    }
    const latest = this.#votes.get(scheduleId);
    // Ignore a stored vote for a run whose due time is still far in the future. It was cast while this node's
    // clock was ahead, and would block all runs of the schedule until that time.
    const given = latest !== undefined && latest.dueMs > nowMs + MAX_CLOCK_AHEAD_MS ? undefined : latest;
    if (given !== undefined && given.dueMs > dueMs) {
      return { objection: "a later run has already been assigned", taken: true };
    }
    if (given?.dueMs === dueMs && given.nodeId !== nodeId) {
      return { objection: "the run is assigned to another node", taken: true };
    }
    if (given?.dueMs !== dueMs) {
      this.#votes.set(scheduleId, { dueMs, nodeId });
      if (this.#votes.size > MAX_VOTES) this.#evict();
    }
    await this.#writes.run();
    return { objection: "", taken: false };
  }

  /**
   * Returns the RPC service through which other nodes ask for this node's vote on who starts a scheduled run.
   */
  service(nowMs: () => number): ServiceImpl<typeof RunVoteService> {
    return {
      vote: async ({ scheduleId, dueMs }, context) => {
        const { nodeId } = callerOf(context);
        return await this.vote(scheduleId, { dueMs: Number(dueMs), nodeId }, nowMs());
      },
    };
  }

  #evict(): void {
    const [[oldest]] = [...this.#votes].sort(([, a], [, b]) => a.dueMs - b.dueMs);
    this.#votes.delete(oldest);
  }
}
