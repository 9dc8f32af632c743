import { AbortScope, untilAborted } from "../../../runtime/lib/async.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { KeyedLock } from "../../../runtime/lib/locks.ts";
import type { Register, Vote, Voter } from "./core/register.ts";
import type { VoteStore } from "./vote_store.ts";

/**
 * How long an unresponsive voter is left out when this node recovers its votes from the other voters, in
 * milliseconds. Asking it every time would delay each vote.
 */
const RETRY_MS = 10_000;
/**
 * Maximum time for which a request to vote on a volume's state waits for this node to join its cluster, in
 * milliseconds.
 */
const JOIN_MS = 10_000;

export interface VoteRecoveryOptions {
  votes: VoteStore;
  /** Reports whether gossip lists as alive a node that votes on the state of volumes. */
  isAlive: (voter: Voter) => boolean;
  /**
   * Fetches another voter's stored Paxos vote on a volume. The voter answers at once, even if it is still
   * recovering its own votes. Returns undefined if it does not answer.
   */
  ask: (voter: Voter, base: Register) => Promise<Vote | undefined>;
}

/**
 * Recovers the Paxos votes on volumes that this node has lost if its disk was restored from a snapshot. An
 * agent cannot tell whether that has happened. So after each start, it fetches the votes of every other voter
 * of each volume once. An unreachable voter is asked when it comes back.
 */
export class VoteRecovery {
  readonly #options: VoteRecoveryOptions;
  readonly #lock = new KeyedLock();
  readonly #joined = Promise.withResolvers<void>();
  /**
   * For each volume id, the ids of the voters that have already sent their votes on that volume to this node.
   */
  readonly #heard = new Map<string, Set<string>>();
  /** Until when each unresponsive voter is not asked again, by voter id, in monotonic milliseconds. */
  readonly #retryAtMs = new Map<string, number>();
  #hasJoined = false;

  constructor(options: VoteRecoveryOptions) {
    this.#options = options;
  }

  /**
   * Records that this node has joined its cluster. Before that, gossip is incomplete, so a voter that it does
   * not list cannot be assumed to be down.
   */
  join(): void {
    this.#hasJoined = true;
    this.#joined.resolve();
  }

  /**
   * Resolves once this node has merged the Paxos votes of all reachable voters of a volume into its own
   * votes. Throws `failed` if it cannot store the result, and `unavailable` if it does not know yet which
   * voters are reachable.
   */
  async recover(known: Register): Promise<void> {
    const { votes, isAlive, ask } = this.#options;
    const { id } = known;
    if (this.#unheard(votes.peek(known).chosen).length === 0) return;
    await this.#lock.run(id, async () => {
      // Repeat until no voter is left to ask, because a response can bring a newer state of the volume that
      // lists different voters.
      for (;;) {
        const base = votes.peek(known).chosen;
        if (!this.#unheard(base).every(isAlive)) await this.#untilJoined();
        const asked = this.#unheard(base).filter((voter) => isAlive(voter) && this.#isDue(voter));
        if (asked.length === 0) return;
        const answers = await Promise.all(asked.map((voter) => ask(voter, base)));
        await votes.recover(base, answers.filter((vote) => vote !== undefined));
        for (const [i, voter] of asked.entries()) {
          if (answers[i] === undefined) this.#retryAtMs.set(voter.id, performance.now() + RETRY_MS);
          else this.#heard.set(id, new Set(this.#heard.get(id)).add(voter.id));
        }
      }
    });
  }

  /** Forgets which other nodes have reported their votes on the state of the volume `id`. */
  forget(id: string): void {
    this.#heard.delete(id);
  }

  async #untilJoined(): Promise<void> {
    if (this.#hasJoined) return;
    using deadline = new AbortScope([], { timeoutMs: JOIN_MS });
    await untilAborted(this.#joined.promise, deadline.signal).catch((cause) => {
      throw cannot("vote", "unavailable", "this node is joining the cluster", { cause });
    });
  }

  #unheard({ id, voters }: Register): Voter[] {
    return voters.filter((voter) =>
      voter.id !== this.#options.votes.id && !this.#heard.get(id)?.has(voter.id)
    );
  }

  #isDue({ id }: Voter): boolean {
    if ((this.#retryAtMs.get(id) ?? 0) <= performance.now()) this.#retryAtMs.delete(id);
    return !this.#retryAtMs.has(id);
  }
}
