import { type Ballot, elect, FITNESS, nextTerm, type Standing } from "./election.ts";
import { CHECK_MS, COMMAND_RETRY_MS, COMMAND_TIMEOUT_MS, UPDATE_MS } from "./limits.ts";
import { Preemption } from "./preemption.ts";

/** A call of the operator's program. Result, always: `ended`. */
export type CommandCall = { verb: "check" } | { verb: "update"; addresses: readonly string[] };

/**
 * One node's part in the election of the node that runs `--entry-command`, as a state machine without I/O. Times are on a monotonic
 * clock. One call runs at a time. A node whose program fails hands over to one whose program works.
 */
export class CommandCore {
  #standing: Standing = { fitness: FITNESS.unfit };
  #term: number | undefined;
  #running: CommandCall | undefined;
  #problem: string | undefined;
  #failures = 0;
  /** The addresses in this holder's last call; absent before its first. */
  #sent: string | undefined;
  #isPending = false;
  #dueMs = -Infinity;
  /** Time after which no call of an earlier holder can still run; infinity once a call has begun after it. */
  #repeatMs = Infinity;
  /** Time of the last update, if that has failed. */
  #failedUpdateMs = -Infinity;
  readonly #preemption = new Preemption();

  /** What this node publishes, as of the last tick. */
  get standing(): Standing {
    return this.#standing;
  }

  /** `addresses` are the public addresses of the nodes that take clients, those of this node first. Returns the call to start. */
  tick(nowMs: number, ballot: Ballot, addresses: readonly string[]): CommandCall | undefined {
    const fitness = Math.min(
      ballot.fitness,
      this.#problem === undefined ? FITNESS.ready : FITNESS.lastResort,
    );
    // With small frames it would not hear of a successor, and undo the calls of that one.
    const hasQuorum = ballot.hasQuorum && !ballot.hasSmallFrames;
    // A check can succeed where updates fail. Such a node must not keep taking over from one whose updates work.
    const affinity = nowMs - this.#failedUpdateMs < CHECK_MS ? undefined : ballot.affinity;
    const own = { fitness, affinity, term: this.#term };
    const role = elect(own, { ...ballot, hasQuorum });
    const outranked = this.#preemption.tick(own, ballot);
    if (role.kind === "elected" || outranked !== undefined) {
      [this.#term, this.#sent, this.#isPending] = [nextTerm(ballot.others), undefined, true];
      // The earlier holder can begin a call until it hears of this one.
      this.#repeatMs = nowMs + COMMAND_TIMEOUT_MS + COMMAND_RETRY_MS;
    } else if (role.kind !== "holder" && this.#term !== undefined) {
      // Not sooner, or nodes whose checks succeed and whose updates fail would hand over in a circle without a pause.
      [this.#term, this.#isPending, this.#dueMs] = [undefined, false, nowMs + UPDATE_MS];
    }
    this.#standing = {
      fitness,
      affinity,
      term: this.#term,
      isPending: this.#isPending || undefined,
      problem: this.#problem,
    };
    if (this.#running !== undefined || ballot.fitness === FITNESS.unfit) return undefined;
    if (this.#term === undefined) return this.#running = nowMs >= this.#dueMs ? { verb: "check" } : undefined;
    const isDue = nowMs >= Math.min(this.#dueMs, this.#repeatMs) || addresses.join() !== this.#sent;
    if (!isDue || addresses.length === 0) return undefined;
    if (nowMs >= this.#repeatMs) this.#repeatMs = Infinity;
    this.#sent = addresses.join();
    return this.#running = { verb: "update", addresses };
  }

  /** Handles the end of a call; `problem` says why it has failed. */
  ended(nowMs: number, problem: string | undefined): void {
    if (this.#running?.verb === "update") {
      this.#isPending = false;
      this.#failedUpdateMs = problem === undefined ? -Infinity : nowMs;
    }
    this.#running = undefined;
    this.#problem = problem;
    this.#failures = problem === undefined ? 0 : this.#failures + 1;
    const retryMs = Math.min(COMMAND_RETRY_MS * 2 ** (this.#failures - 1), UPDATE_MS);
    const pauseMs = this.#term === undefined ? CHECK_MS : UPDATE_MS;
    this.#dueMs = nowMs + (problem === undefined ? pauseMs : retryMs);
  }
}
