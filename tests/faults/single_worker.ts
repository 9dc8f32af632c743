import { commandLine } from "../e2e/support/processes.ts";
import { IMAGE, type Machines } from "./machines.ts";
import { nodeName, type Violation } from "./model.ts";

const NAME = "scheduler";
/** Interval at which the worker's processes are counted, milliseconds. */
const COUNT_MS = 500;
/** A program that expects no traffic, and never forks. */
const PROGRAM = ["/usr/bin/perl", "-e", "$SIG{TERM} = sub { exit 0 }; sleep"];

/**
 * A single worker, whose runs must never overlap. All machines share one kernel, so its processes are counted from outside,
 * whatever the faults of the network are.
 */
export class SingleWorker implements Disposable {
  /** Absent unless it was started. */
  id?: string;
  readonly #machines: Machines;
  readonly #log: (text: string) => void;
  /** The last argument of its processes, which tells them from those of other runs of the test. */
  readonly #mark = `worker-${crypto.randomUUID()}`;
  /** The sets of processes that have run at the same time and are yet to be reported. */
  readonly #overlaps = new Set<string>();
  #pids: number[] = [];
  #timer?: ReturnType<typeof setInterval>;

  constructor(machines: Machines, log: (text: string) => void) {
    this.#machines = machines;
    this.#log = log;
  }

  async start(): Promise<void> {
    const flags = ["--name", NAME, "--restart", "always", "--memory", "64", "--json"];
    const args = ["spawn", ...flags, IMAGE, "--", ...PROGRAM, this.#mark];
    this.id = JSON.parse(await this.#machines.insist(this.#machines.indexes[0], args)).id;
    this.#timer = setInterval(() => this.#count(), COUNT_MS);
  }

  /** Moves it to the node that the round's faults aim at. The command fails if it is there already. */
  async follow(node: number): Promise<void> {
    if (this.id !== undefined) await this.#machines.cli(node, ["move", this.id, "--to", nodeName(node)]);
  }

  /** Returns a violation unless one process runs, as it must after a round. */
  check(): Violation[] {
    const { length } = this.#pids;
    return this.#timer === undefined || length === 1
      ? []
      : [{ rule: "4j", text: `the single worker has ${length} processes` }];
  }

  /** Returns a violation for each overlap since the last call. */
  takeOverlaps(): Violation[] {
    const found = Array.from(this.#overlaps, (pids) => ({
      rule: "4j",
      text: `the single worker ran as ${pids}`,
    }));
    this.#overlaps.clear();
    return found;
  }

  async remove(): Promise<void> {
    if (this.id === undefined) return;
    this[Symbol.dispose]();
    await this.#machines.insist(this.#machines.indexes[0], ["stop", this.id]);
  }

  [Symbol.dispose](): void {
    clearInterval(this.#timer);
    this.#timer = undefined;
  }

  #count(): void {
    const isWorker = (pid: number) => {
      const words = commandLine(pid);
      return words[0] === PROGRAM[0] && words.at(-1) === this.#mark;
    };
    const found = Array.from(Deno.readDirSync("/proc"), ({ name }) => Number(name)).filter((pid) =>
      pid > 0 && isWorker(pid)
    );
    // The listing takes time, in which one process can end and the next one start.
    const pids = found.filter(isWorker);
    if (pids.join() !== this.#pids.join()) this.#log(`the processes of the single worker are [${pids}]`);
    this.#pids = pids;
    if (pids.length > 1) this.#overlaps.add(`the processes ${pids.join(" and ")} at once`);
  }
}
