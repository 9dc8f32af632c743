import { cannot, reasonOf } from "../../../runtime/lib/errors.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { SharedRuns } from "../../../runtime/lib/shared_runs.ts";
import { journalBytes, readJournal } from "../../cluster/records/core/journal.ts";
import type { RecordDisk } from "../../cluster/records/record_file.ts";
import { nextVote, recoveredVote, type Register, type Vote, type VoteRequest } from "./core/register.ts";

/**
 * Minimum number of entries that are appended to the journal file of Paxos votes before that file is
 * compacted.
 */
const REWRITE_ENTRIES = 1_024;

/** A vote, and the time of its last change in milliseconds since the epoch. */
export interface StoredVote extends Vote {
  atMs: number;
}

export interface VoteStoreOptions {
  disk: RecordDisk;
  nowMs: () => number;
  log: Log;
}

/**
 * Stores this node's Paxos votes on the replicated state of volumes, in memory and in a journal file. It also
 * has the latest known state of each volume that this node has used.
 */
export class VoteStore implements AsyncDisposable {
  /** Id under which this node votes (as a Paxos acceptor). */
  readonly id: string;
  /** Called when this node learns a newer value of a volume's replicated state. */
  onChosen: (value: Register) => void = () => {};
  readonly #options: VoteStoreOptions;
  readonly #votes: Map<string, StoredVote>;
  /** Ids of the volumes for which this node's latest vote is not on disk yet. */
  readonly #unsaved = new Set<string>();
  /**
   * Number of entries appended since the last compaction. `Infinity` if the next write must replace the file.
   */
  #appended: number;
  readonly #writes = new SharedRuns(() => this.#write());

  private constructor(
    options: VoteStoreOptions,
    file: { id: string; votes: StoredVote[]; appended: number },
  ) {
    this.#options = options;
    this.id = file.id;
    this.#votes = new Map(file.votes.map((vote) => [vote.chosen.id, vote]));
    this.#appended = file.appended;
  }

  /**
   * Opens the store of this node's Paxos votes. If its file is missing or damaged, the node votes under a new
   * id from now on, because a voter that has forgotten a promise must not vote again. Throws if the file
   * cannot be read.
   */
  static async open(options: VoteStoreOptions): Promise<VoteStore> {
    const { disk, log } = options;
    const bytes = await disk.read();
    const { entries, damaged, tornBytes } = readJournal(bytes ?? new Uint8Array());
    const read = entries.map((entry): string | StoredVote => JSON.parse(new TextDecoder().decode(entry)));
    const id = damaged === 0 ? read.find((entry) => typeof entry === "string") : undefined;
    const votes = read.filter((entry) => typeof entry !== "string");
    if (id !== undefined) {
      return new VoteStore(options, { id, votes, appended: tornBytes > 0 ? Infinity : votes.length });
    }
    if (bytes !== undefined) {
      log.error("the file with this node's votes on the owners of volumes is damaged; voting under a new id");
    }
    const store = new VoteStore(options, { id: randomId(), votes, appended: Infinity });
    await store.#writes.run().catch(
      onFailure(log).error("cannot store this node's votes on the owners of volumes"),
    );
    return store;
  }

  get(id: string): StoredVote | undefined {
    return this.#votes.get(id);
  }

  list(): StoredVote[] {
    return [...this.#votes.values()];
  }

  /**
   * Handles a Paxos request about a volume, and returns this node's vote once it is on disk. Throws `failed`
   * if the vote cannot be stored.
   */
  vote(request: VoteRequest): Promise<Vote> {
    return this.#put(nextVote(this.get(request.base.id), request));
  }

  /**
   * Returns this node's Paxos vote on a volume's state, as it would be after learning that `base` was chosen.
   * Stores nothing, so the returned vote may not be on disk.
   */
  peek(base: Register): Vote {
    return nextVote(this.get(base.id), { base });
  }

  /**
   * Merges other nodes' Paxos votes on a volume's state into this node's vote, and returns the result once it
   * is on disk. Throws `failed` if it cannot be stored.
   */
  recover(base: Register, others: readonly Vote[]): Promise<Vote> {
    return this.#put(recoveredVote(this.peek(base), others));
  }

  async #put(vote: Vote): Promise<Vote> {
    const { id } = vote.chosen;
    const before = this.#votes.get(id);
    if (vote !== before) {
      this.#votes.set(id, { ...vote, atMs: this.#options.nowMs() });
      this.#unsaved.add(id);
      if (vote.chosen !== before?.chosen) this.onChosen(vote.chosen);
    }
    if (this.#unsaved.has(id)) await this.#writes.run();
    return vote;
  }

  /**
   * Adopts a volume's replicated state that a majority has agreed on, and resolves when it is on disk. Never
   * throws, because the state can be read from the voting nodes again.
   */
  async learn(value: Register): Promise<void> {
    await this.vote({ base: value }).catch(
      onFailure(this.#options.log).error("cannot store this node's votes on the owners of volumes"),
    );
  }

  /**
   * Forgets this node's vote on the state of a volume. The vote is removed from the file at the next
   * compaction.
   */
  forget(id: string): void {
    this.#votes.delete(id);
    this.#unsaved.delete(id);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#writes.settled();
  }

  /** Writes this node's unsaved votes on the state of volumes to disk. */
  async #write(): Promise<void> {
    const { disk } = this.#options;
    const encode = (entries: readonly unknown[]) =>
      journalBytes(entries.map((entry) => new TextEncoder().encode(JSON.stringify(entry))));
    const votes = Array.from(this.#unsaved, (id) => this.#votes.get(id)!);
    try {
      if (this.#appended > REWRITE_ENTRIES + 2 * this.#votes.size) {
        await disk.replace([encode([this.id, ...this.#votes.values()])]);
        this.#appended = 0;
      } else if (votes.length > 0) await disk.append(encode(votes));
    } catch (cause) {
      throw cannot("store votes", "failed", reasonOf(cause), { cause });
    }
    this.#appended += votes.length;
    for (const vote of votes) {
      if (this.#votes.get(vote.chosen.id) === vote) this.#unsaved.delete(vote.chosen.id);
    }
  }
}

/** Returns a new id for a volume, copy, voter or proposal: 16 hexadecimal digits. */
export function randomId(): string {
  return crypto.getRandomValues(new Uint8Array(8)).toHex();
}
