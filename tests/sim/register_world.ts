import assert from "node:assert/strict";
import {
  nextVote,
  type Operation,
  type Outcome,
  type Poll,
  recoveredVote,
  type Register,
  type Vote,
  type Voter,
  type VoteRequest,
} from "../../agent/storage/volumes/core/register.ts";
import type { Random } from "../../gossip/random.ts";
import type { VolumeCopy } from "../../runtime/volumes/mod.ts";

/** Deliberate bugs, each of which a run must detect. */
export const REGISTER_CANARIES = [
  "emptied-voter-keeps-id",
  "promise-ignored",
  "accepted-value-ignored",
  "release-forgotten",
  "any-copy-mounted",
  "no-wait",
  "lease-from-answer",
  "lease-not-on-disk",
  "agent-fences",
  "wall-clock",
  "monotonic-clock",
  "no-recovery",
  "recovery-from-majority",
] as const;

export type RegisterCanary = typeof REGISTER_CANARIES[number];

const ANSWER_MS = 4_000;

/** A copy on a disk, with its marks. */
export interface SimCopy extends VolumeCopy {
  isReleased: boolean;
  isLeased: boolean;
}

/** A machine, with one volume at most. */
export interface Machine {
  nodeId: string;
  // On its disk.
  voterId: string;
  vote: Vote | undefined;
  copy: SimCopy | undefined;
  setAside: SimCopy[];
  /** Identity of the agent's process; undefined while none runs. */
  agent: object | undefined;
  /** Ids of the voters from which this agent has recovered its votes; absent if it does not. */
  heard?: Set<string>;
  /** Number of its calls that wait for answers. */
  calls: number;
  stalledUntilMs: number;
  /** While the machine is suspended, its agent is stalled, its workload does not run, and its monotonic clock stands still. */
  suspendedUntilMs: number;
  suspendedMs: number;
  wallSkewMs: number;
  clockRate: number;
  side: number;
  /** The copy with which the workload runs, and the deadline of the fence. */
  workload: SimCopy | undefined;
  deadlineMs: number;
}

/** A call to several voters. `handle` runs on each of their machines. */
interface Call {
  voters: readonly Voter[];
  /** Value on which the voters vote. Those that recover their votes do so first. */
  base?: Register;
  timeoutMs?: number;
  handle(machine: Machine): unknown;
  isEnough(answers: readonly unknown[]): boolean;
}

/** Code of an agent. It yields a delay in milliseconds, or a call, whose answers it receives. */
export type Task<T = void> = Generator<number | Call, T, unknown[]>;

/** Machines, their clocks and the network between them. Checks that each version of the register has only one value. */
export class RegisterWorld {
  nowMs = 0;
  loss = 0;
  readonly machines: Machine[];
  /** All values that any node regarded as chosen, by version. */
  readonly chosen = new Map<number, Register>();
  readonly #timers: { atMs: number; run: () => void }[] = [];
  #ids = 0;

  constructor(readonly random: Random, readonly options: { nodes: number; canary?: RegisterCanary }) {
    this.machines = Array.from({ length: options.nodes }, (_, i) => ({
      nodeId: `n${i}`,
      voterId: this.newId(),
      vote: undefined,
      copy: undefined,
      setAside: [],
      agent: undefined,
      calls: 0,
      stalledUntilMs: 0,
      suspendedUntilMs: 0,
      suspendedMs: 0,
      wallSkewMs: 0,
      clockRate: 0.98 + 0.04 * random.float(),
      side: 0,
      workload: undefined,
      deadlineMs: Infinity,
    }));
  }

  newId(): string {
    return String(++this.#ids);
  }

  has(canary: RegisterCanary): boolean {
    return this.options.canary === canary;
  }

  /** Returns the time of the clock by which a machine counts its leases. */
  clockMs({ clockRate, wallSkewMs, suspendedMs }: Machine): number {
    const bootMs = this.nowMs * clockRate;
    return bootMs + (this.has("wall-clock") ? wallSkewMs : 0) -
      (this.has("monotonic-clock") ? suspendedMs : 0);
  }

  after(delayMs: number, run: () => void): void {
    const atMs = this.nowMs + delayMs;
    this.#timers.splice(this.#timers.findLastIndex((timer) => timer.atMs > atMs) + 1, 0, { atMs, run });
  }

  runFor(durationMs: number): void {
    const endMs = this.nowMs + durationMs;
    while ((this.#timers.at(-1)?.atMs ?? Infinity) <= endMs) {
      const { atMs, run } = this.#timers.pop()!;
      this.nowMs = atMs;
      run();
    }
    this.nowMs = endMs;
  }

  /** Runs a task in the current agent of a machine, until that ends. */
  start(machine: Machine, task: Task): void {
    const { agent } = machine;
    const resume = (answers: unknown[] = []) =>
      this.#inAgent(machine, () => {
        if (machine.agent !== agent) return;
        const { done, value } = task.next(answers);
        if (done) return;
        if (typeof value === "number") this.after(value / machine.clockRate, resume);
        else this.#call(machine, value, resume);
      });
    resume();
  }

  /** Stores a chosen value on a machine. */
  learn(machine: Machine, value: Register): void {
    this.#vote(machine, { base: value });
  }

  /** Drives an operation of the core, as the agent does. */
  *operate(machine: Machine, operation: Operation): Task<Outcome> {
    let step = operation.next();
    while (!step.done) {
      const { request, conflicts, isEnough }: Poll = step.value;
      if (conflicts > 0) yield this.random.float() * conflicts * 50;
      const handle = (voter: Machine) => this.#vote(voter, request);
      step = operation.next(
        (yield { voters: request.base.voters, base: request.base, handle, isEnough }) as Vote[],
      );
    }
    this.learn(machine, step.value.value);
    return step.value;
  }

  /** Learns from the voters that have not answered since the agent's start, as `VoteRecovery` does, and then calls `done`. */
  *recover(machine: Machine, done = () => {}): Task {
    const tried = new Set([machine.voterId]);
    while (machine.heard !== undefined && !this.has("no-recovery")) {
      const { heard } = machine, base = machine.vote!.chosen;
      const voters = base.voters.filter(({ id }) => !heard.has(id) && !tried.has(id));
      if (voters.length === 0) break;
      const isHasty = this.has("recovery-from-majority");
      const answers = (yield {
        voters,
        timeoutMs: ANSWER_MS / 2,
        handle: ({ voterId, vote }) => [voterId, nextVote(vote, { base })],
        isEnough: ({ length }) => isHasty && length >= voters.length / 2,
      }) as [string, Vote][];
      machine.vote = recoveredVote(machine.vote!, answers.map(([, vote]) => vote));
      for (const { id } of voters) (isHasty ? heard : tried).add(id);
      for (const [id] of answers) heard.add(id);
    }
    done();
  }

  #vote(machine: Machine, request: VoteRequest): Vote {
    const { base } = request;
    const known = this.chosen.get(base.version) ?? base;
    if (known !== base) assert.deepEqual(base, known, `version ${base.version} has two values`);
    this.chosen.set(base.version, known);
    const forgets = this.has("promise-ignored") && machine.vote !== undefined;
    const vote = machine.vote = nextVote(
      forgets ? { ...machine.vote!, promised: undefined } : machine.vote,
      request,
    );
    const hides = this.has("accepted-value-ignored") && request.value === undefined;
    return hides ? { ...vote, accepted: undefined } : vote;
  }

  #call(
    from: Machine,
    { voters, base, timeoutMs = ANSWER_MS, handle, isEnough }: Call,
    resume: (answers: unknown[]) => void,
  ): void {
    const answers: unknown[] = [];
    let isDone = false;
    const finish = () => {
      if (isDone) return;
      isDone = true;
      from.calls--;
      resume([...answers]);
    };
    from.calls++;
    for (const { id, nodeId } of voters) {
      const to = this.machines.find((machine) => machine.nodeId === nodeId)!;
      const respond = () => {
        const answer = handle(to);
        this.#send(to, from, () => {
          answers.push(answer);
          if (answers.length === voters.length || isEnough(answers)) this.after(0, finish);
        });
      };
      this.#send(from, to, () => {
        if (to.voterId !== id) return;
        if (base === undefined || to.heard === undefined) return respond();
        this.learn(to, base);
        this.start(to, this.recover(to, respond));
      });
    }
    this.after(timeoutMs, finish);
  }

  #send(from: Machine, to: Machine, deliver: () => void): void {
    const { random, loss } = this;
    if (from !== to && (from.side !== to.side || random.float() < loss)) return;
    const isSlow = from !== to && random.float() < loss;
    this.after(1 + random.float() * (isSlow ? 3 * ANSWER_MS : 40), () => this.#inAgent(to, deliver));
  }

  #inAgent(machine: Machine, run: () => void): void {
    if (machine.agent === undefined) return;
    if (machine.stalledUntilMs <= this.nowMs) return run();
    this.after(machine.stalledUntilMs - this.nowMs + 1, () => this.#inAgent(machine, run));
  }
}
