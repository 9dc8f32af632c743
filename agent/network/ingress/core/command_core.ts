import { elect, type ElectionInputs, type ElectionState, FITNESS, nextTerm } from "./election.ts";
import { CHECK_MS, COMMAND_RETRY_MS, COMMAND_TIMEOUT_MS, UPDATE_MS } from "./limits.ts";
import { Preemption } from "./preemption.ts";

/**
 * A request to run the operator's `--entry-command` program. The code that runs the program must always
 * report the result by calling `ended`.
 */
export type CommandCall = { verb: "check" } | { verb: "update"; addresses: readonly string[] };

/**
 * One node's part in electing the node that runs `--entry-command`, as a state machine without I/O. Times are
 * on a monotonic clock. Only one call of the program runs at a time. A node on which the program fails hands
 * over to a node on which it works.
 */
export class CommandCore {
  #standing: ElectionState = { fitness: FITNESS.unfit };
  #term: number | undefined;
  #running: CommandCall | undefined;
  #problem: string | undefined;
  #failures = 0;
  /**
   * The addresses that this node last passed to the `update` call of the `--entry-command` program. Absent if
   * it has made no such call since it was elected.
   */
  #sent: string | undefined;
  #isPending = false;
  #dueMs = -Infinity;
  /**
   * When to call the operator's `--entry-command` program with `update` a second time, after this node has
   * become the ingress node. A call by the previous ingress node may have finished after the first one and
   * undone it. Infinity if no second call is due.
   */
  #repeatMs = Infinity;
  /**
   * Time of the last `update` call of the `--entry-command` program if that call failed; otherwise negative
   * infinity.
   */
  #failedUpdateMs = -Infinity;
  readonly #preemption = new Preemption();

  /** The state that this node publishes for the election of the ingress node, as of the last tick. */
  get standing(): ElectionState {
    return this.#standing;
  }

  /**
   * Advances the election, and returns the call of the operator's program to start now, if any. `addresses`
   * are the public addresses of the nodes that accept clients, with this node's addresses first.
   */
  tick(nowMs: number, ballot: ElectionInputs, addresses: readonly string[]): CommandCall | undefined {
    const fitness = Math.min(
      ballot.fitness,
      this.#problem === undefined ? FITNESS.ready : FITNESS.lastResort,
    );
    // Treat this node as having no quorum if its link drops large packets. It then cannot receive the other
    // nodes' election state, so it would keep running the ingress command after another node has taken over.
    const hasQuorum = ballot.hasQuorum && !ballot.hasSmallFrames;
    // If the ingress command's `update` has recently failed here, do not try to take the ingress from a
    // working node: publish no affinity score. Otherwise a node on which `check` succeeds but `update` fails
    // would take over again and again.
    const affinity = nowMs - this.#failedUpdateMs < CHECK_MS ? undefined : ballot.affinity;
    const own = { fitness, affinity, term: this.#term };
    const role = elect(own, { ...ballot, hasQuorum });
    const outranked = this.#preemption.tick(own, ballot);
    if (role.kind === "elected" || outranked !== undefined) {
      [this.#term, this.#sent, this.#isPending] = [nextTerm(ballot.others), undefined, true];
      // Schedule a second `update` call of the operator's ingress command. The previous ingress node may run
      // the command once more before it learns of this takeover, which would undo this node's first update.
      this.#repeatMs = nowMs + COMMAND_TIMEOUT_MS + COMMAND_RETRY_MS;
    } else if (role.kind !== "holder" && this.#term !== undefined) {
      // This node is no longer the ingress node. Wait a full interval before calling the operator's program
      // with `check` again. Otherwise nodes on which `check` succeeds and `update` fails would hand the role
      // to each other in a tight loop.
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

  /**
   * Handles the completion of a call of the operator's ingress command. `problem` is the reason if the call
   * failed.
   */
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
