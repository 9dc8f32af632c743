import type { ServiceImpl } from "@connectrpc/connect";
import type { RunVoteResponse, RunVoteService } from "../../proto/gen/hypercore/v1/schedule_pb.ts";
import { writeAtomically } from "../../runtime/lib/files.ts";
import { callerOf } from "../peer/mod.ts";

/**
 * Maximum tolerated clock skew, milliseconds. An elector rejects a vote request if, by its own clock, the run is not due within
 * this time.
 */
export const MAX_CLOCK_AHEAD_MS = 30_000;
/** Maximum number of schedules with a stored vote. Beyond it, the vote with the oldest due time is evicted. */
export const MAX_VOTES = 1_024;

/** Vote that allows one node to decide about the runs of a schedule up to a due time. */
interface Vote {
  dueMs: number;
  nodeId: string;
}

/**
 * Response to a vote request. `objection` is empty if the elector agrees. `taken` is true if the elector has already voted for
 * another node or a later run.
 */
export type VoteAnswer = Pick<RunVoteResponse, "objection" | "taken">;

/**
 * This node's votes on scheduled runs, at most one per schedule and due time. Each vote is persisted before it is sent, so that the
 * node cannot vote differently after a restart.
 */
export class RunVotes {
  readonly #path: string;
  readonly #votes: Map<string, Vote>;
  /** Latest due time for which a lost vote may exist. */
  readonly #lostUntilMs: number;
  #writing: Promise<void> = Promise.resolve();
  #next: Promise<void> | undefined;

  private constructor(path: string, votes: Map<string, Vote>, lostUntilMs = -Infinity) {
    this.#lostUntilMs = lostUntilMs;
    this.#path = path;
    this.#votes = votes;
  }

  /**
   * Opens the file with this node's votes. Starts without votes if the file does not exist. If it is damaged, this node abstains
   * from the runs on which it may have voted. Throws an Error if the file cannot be read.
   */
  static async open(path: string, nowMs = Date.now()): Promise<RunVotes> {
    try {
      return new RunVotes(path, new Map(JSON.parse(await Deno.readTextFile(path))));
    } catch (cause) {
      if (cause instanceof Deno.errors.NotFound) return new RunVotes(path, new Map());
      if (cause instanceof SyntaxError) return new RunVotes(path, new Map(), nowMs + MAX_CLOCK_AHEAD_MS);
      throw new Error(`Cannot read the votes "${path}": ${cause instanceof Error ? cause.message : cause}`, {
        cause,
      });
    }
  }

  /**
   * Votes for the node `nodeId` to decide about the runs of a schedule up to `dueMs`, or returns an objection. Throws if the vote
   * cannot be stored.
   */
  async vote(scheduleId: string, { dueMs, nodeId }: Vote, nowMs: number): Promise<VoteAnswer> {
    if (dueMs > nowMs + MAX_CLOCK_AHEAD_MS) {
      return { objection: "the clocks differ: it is not due yet", taken: false };
    }
    if (dueMs <= this.#lostUntilMs) return { objection: "a node has lost its votes", taken: false };
    const latest = this.#votes.get(scheduleId);
    // A vote for a time that is still ahead was given while this node's clock was ahead. It would block all runs until then.
    const given = latest !== undefined && latest.dueMs > nowMs + MAX_CLOCK_AHEAD_MS ? undefined : latest;
    if (given !== undefined && given.dueMs > dueMs) {
      return { objection: "a later run is decided", taken: true };
    }
    if (given?.dueMs === dueMs && given.nodeId !== nodeId) {
      return { objection: "another node decides about it", taken: true };
    }
    if (given?.dueMs !== dueMs) {
      this.#votes.set(scheduleId, { dueMs, nodeId });
      if (this.#votes.size > MAX_VOTES) this.#evict();
    }
    await this.#save();
    return { objection: "", taken: false };
  }

  /** Returns the service through which other nodes ask for votes. */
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

  /** Writes the votes to disk. Concurrent calls share one write. */
  #save(): Promise<void> {
    return this.#next ??= this.#writing.catch(() => {}).then(() => {
      this.#next = undefined;
      return this.#writing = writeAtomically(this.#path, JSON.stringify([...this.#votes]));
    });
  }
}
