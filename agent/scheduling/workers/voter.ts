import { ignoreMissing } from "../../../runtime/lib/files.ts";
import { JsonFile } from "../../../runtime/lib/json_file.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { type SavedVotes, type VoteRequest, Votes, type VotesOptions } from "./core/votes.ts";

const VOTES_FILE = "worker-votes.json";

export interface VoterOptions extends Omit<VotesOptions, "startedMs"> {
  dataDir: string;
  /** Returns the monotonic time, in milliseconds. */
  nowMs(): number;
  log: Log;
}

/** Votes on the leases of single workers, and keeps the votes in a file while the agent is stopped. */
export class Voter implements AsyncDisposable {
  readonly #options: VoterOptions;
  readonly #votes: Votes;
  readonly #file: JsonFile<SavedVotes[]>;
  readonly #restored: Promise<void>;

  constructor(options: VoterOptions) {
    const path = `${options.dataDir}/${VOTES_FILE}`;
    this.#options = options;
    this.#votes = new Votes({ ...options, startedMs: options.nowMs() });
    this.#file = new JsonFile<SavedVotes[]>(path, { onDamage: () => [] });
    this.#restored = this.#restore(path)
      .catch(onFailure(options.log).warn("cannot read the votes on the leases of single workers"));
  }

  /** See {@linkcode Votes.vote}. */
  async vote(nodeId: string, request: VoteRequest): Promise<Record<string, string>> {
    await this.#restored;
    return this.#votes.vote(nodeId, request, this.#options.nowMs());
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const { nowMs, log } = this.#options;
    await this.#restored;
    const saved = this.#votes.save(nowMs());
    if (saved.length === 0) return;
    await this.#file.write(saved)
      .catch(onFailure(log).error("cannot store the votes on the leases of single workers"));
  }

  async #restore(path: string): Promise<void> {
    const saved = await this.#file.read();
    if (saved === undefined) return;
    // After a crash of this agent, the file would be outdated.
    await Deno.remove(path).catch(ignoreMissing);
    this.#votes.restore(saved);
  }
}
