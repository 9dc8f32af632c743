import { type CheckpointBody, MAX_STAYS, type ProofBody, type ReplacedRuns, type Span } from "./body.ts";

/**
 * Adds up the runs in one proof log, entry by entry. A stay is the span of generations from the workload's
 * arrival on the node until its stop. The chain of proofs shows that no run is missing within a stay.
 */
export class RunTally {
  stays: Span[] = [];
  /** The runs whose totals are unknown, because a checkpoint without `runs` has replaced their proofs. */
  lost: Span[] = [];
  /** Totals of the runs before the newest one. */
  #ended = { cpu_us: 0, wall_ms: 0 };
  #last?: ProofBody;
  /** The previous entry, if it is a checkpoint. */
  #checkpoint?: CheckpointBody;

  /** Total CPU time of all runs, in microseconds. */
  get cpuUs(): number {
    return this.#ended.cpu_us + (this.#last?.cpu_us ?? 0);
  }

  /** Total duration of all runs, in milliseconds. */
  get wallMs(): number {
    return this.#ended.wall_ms + (this.#last?.wall_ms ?? 0);
  }

  /** The `runs` of a checkpoint that directly precedes the newest proof. */
  get replaced(): ReplacedRuns {
    const stays = this.stays.slice(-MAX_STAYS);
    stays[0] = [this.stays[0][0], stays[0][1]];
    return { ...this.#ended, lost: this.lost, stays };
  }

  add(body: ProofBody | CheckpointBody): void {
    if (body.kind === "checkpoint") {
      this.#checkpoint = body;
      return;
    }
    const runs = this.#checkpoint?.runs;
    if (runs === undefined) this.#follow(body);
    else {
      this.#ended = { cpu_us: runs.cpu_us, wall_ms: runs.wall_ms };
      this.stays = [...runs.stays];
      this.lost = runs.lost;
    }
    this.#last = body;
    this.#checkpoint = undefined;
  }

  #follow({ generation }: ProofBody): void {
    const last = this.#last;
    if (last !== undefined && generation !== last.generation) {
      this.#ended = { cpu_us: this.cpuUs, wall_ms: this.wallMs };
      if (this.#checkpoint !== undefined) this.lost = [[last.generation, generation - 1]];
    }
    const hasArrived = last === undefined || last.kind === "stop" || last.kind === "gone";
    const from = hasArrived ? generation : this.stays.pop()![0];
    this.stays.push([from, generation]);
  }
}

/** Returns the tally of consecutive entries of a log, starting with its first proof. */
export function tallyOf(entries: readonly { body: ProofBody | CheckpointBody }[]): RunTally {
  const tally = new RunTally();
  for (const { body } of entries) tally.add(body);
  return tally;
}
