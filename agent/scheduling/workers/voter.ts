import { isDeepStrictEqual } from "node:util";
import type { WorkerLeaseResponse } from "../../../proto/gen/hypercore/v1/worker_lease_pb.ts";
import { AbortScope, Cached, untilAborted } from "../../../runtime/lib/async.ts";
import { JsonFile } from "../../../runtime/lib/json_file.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { SharedRuns } from "../../../runtime/lib/shared_runs.ts";
import { type SavedVote, type VoteRequest, Votes, type VotesOptions } from "./core/votes.ts";

const VOTES_FILE = "worker-votes.json";
/** How long a response waits for the disk, in milliseconds. It then confirms only the votes that are stored. */
const STORE_MS = 2_000;

export type VoteResponse = Omit<WorkerLeaseResponse, "$typeName">;

export interface VoterOptions extends Pick<VotesOptions, "isRevoked"> {
  dataDir: string;
  /** Returns the monotonic time, in milliseconds. */
  nowMs(): number;
  log: Log;
}

/** Votes on the leases of single workers, and stores the votes when they change. A renewal writes nothing. */
export class Voter {
  readonly #options: VoterOptions;
  readonly #file: JsonFile<SavedVote[]>;
  readonly #votes = new Cached(() => this.#restore());
  readonly #writes = new SharedRuns(() => this.#store());
  /** The file's content; undefined after a failed write. */
  #stored: SavedVote[] | undefined;
  #isStopping = false;

  constructor(options: VoterOptions) {
    this.#options = options;
    this.#file = new JsonFile<SavedVote[]>(`${options.dataDir}/${VOTES_FILE}`, { onDamage: () => [] });
  }

  /** See {@linkcode Votes.vote}. Throws if the stored votes cannot be read. */
  async vote(nodeId: string, request: VoteRequest): Promise<VoteResponse> {
    const { nowMs, log } = this.#options;
    using scope = new AbortScope([], { timeoutMs: STORE_MS });
    const votes = await untilAborted(this.#votes.get(), scope.signal);
    votes.vote(nodeId, request, nowMs());
    await untilAborted(this.#writes.run(), scope.signal)
      .catch(onFailure(log).warn("cannot store the votes on the leases of single workers"));
    return { holders: votes.holders(nodeId, request), isStopping: this.#isStopping };
  }

  async list(): Promise<SavedVote[]> {
    return (await this.#votes.get()).list(this.#options.nowMs());
  }

  /** Makes all further responses say that this agent is stopping. */
  announceStop(): void {
    this.#isStopping = true;
  }

  async #restore(): Promise<Votes> {
    const { nowMs, isRevoked } = this.#options;
    const saved = this.#stored = await this.#file.read() ?? [];
    return new Votes({ saved, startedMs: nowMs(), isRevoked });
  }

  async #store(): Promise<void> {
    const { votes, saved } = (await this.#votes.get()).snapshot(this.#options.nowMs());
    if (!isDeepStrictEqual(votes, this.#stored)) {
      this.#stored = undefined;
      await this.#file.write(votes);
      this.#stored = votes;
    }
    saved();
  }
}
