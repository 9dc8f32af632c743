import { seededRandom } from "../../gossip/random.ts";
import { time } from "./history.ts";
import { Lab } from "./lab.ts";
import { allEnded } from "./machines.ts";
import type { MixedBuilds } from "./mixed_builds.ts";
import { Model, nodeName, type Violation } from "./model.ts";
import { type Action, describe, isFault, type Round, Scheduler, type Size } from "./schedule.ts";

/** Deadline for the cluster to converge after a round, milliseconds. A failover can wait 144 s for a lease, and machines can be busy. */
const SETTLE_MS = 240_000;
const POLL_MS = 500;
/** Pause between the requests to unaffected workloads, milliseconds. */
const REQUEST_PAUSE_MS = 40;
/** Lines of the timeline in the message of a failure. */
const TIMELINE = 150;
/** Characters of each agent's log in the message of a failure. */
const LOG_CHARACTERS = 3_000;

export interface FaultOptions {
  seed: number;
  size: Size;
  /** Builds of a mixed cluster. After each random round, the next node changes to the other one. */
  builds?: MixedBuilds;
  /** Rounds to run first, each given the node of each database. */
  rounds?: readonly ((holders: readonly number[]) => Round)[];
  /** Time in which random rounds begin, milliseconds; none by default. */
  forMs?: number;
  /** Empty directory for the timeline, the histories and the logs. By default a temporary one, which is kept only after a failure. */
  dir?: string;
  /** Receives each line of the timeline. If absent, the message of a failure has its end, and that of the agents' logs. */
  print?: (line: string) => void;
}

/** What a run has done. `writes` are those that the databases have confirmed, `restores` those that were announced. */
export type Totals = Record<"rounds" | "operations" | "faults" | "writes" | "restores", number>;

/**
 * Runs random operations and faults against real agents, in rounds, while clients write to databases. During a round, unaffected
 * workloads must respond; after it, the cluster must converge to a state that satisfies docs/development/rules.md, and the history
 * of each database must be valid. Throws an Error with the violated rule, the seed, and the directory with the timeline, the
 * histories and the agents' logs.
 */
export async function runFaults(options: FaultOptions): Promise<Totals> {
  const dir = options.dir ?? await Deno.makeTempDir({ prefix: "hc-faults-" });
  const totals = await new FaultRun(options, dir).all();
  if (options.dir === undefined) await Deno.remove(dir, { recursive: true });
  return totals;
}

class FaultRun {
  readonly #options: FaultOptions;
  readonly #dir: string;
  readonly #timeline: string[] = [];
  readonly #model = new Model();
  readonly #counts = { rounds: 0, operations: 0, faults: 0 };
  #lab!: Lab;

  constructor(options: FaultOptions, dir: string) {
    this.#options = options;
    this.#dir = dir;
  }

  async all(): Promise<Totals> {
    const { size, builds } = this.#options;
    this.#log(`the logs are in ${this.#dir}`);
    await using lab = this.#lab = await Lab.start(this.#model, {
      size,
      builds,
      dir: this.#dir,
      log: (text) => this.#log(text),
    });
    try {
      await this.#rounds();
      return { ...this.#counts, ...lab.databases.totals };
    } catch (error) {
      throw await this.#failure(error);
    }
  }

  async #rounds(): Promise<void> {
    const { seed, size, builds, rounds = [], forMs = 0 } = this.#options;
    const { databases } = this.#lab;
    const scheduler = new Scheduler(seededRandom(seed), size);
    const clean = await this.#lab.residue();
    await this.#round(scheduler.first());
    for (const round of rounds) await this.#round(round(databases.nodes));
    const endMs = performance.now() + forMs;
    for (let node = 0; performance.now() < endMs; node = (node + 1) % size.nodes) {
      await this.#round(scheduler.next(databases.nodes));
      if (builds === undefined) continue;
      await this.#round({ victims: [node], steps: [{ atMs: 0, action: { kind: "switch-build", node } }] });
    }
    this.#log("--- stopping every workload");
    await this.#lab.stopAll();
    await databases.removeAll();
    await this.#until(async () => {
      const left = await this.#lab.residue();
      return Object.keys(clean).filter((node) => left[node] !== clean[node])
        .map((node) => ({
          rule: "8",
          text: `${node} keeps ${left[node]}; before the first spawn ${clean[node]}`,
        }));
    });
  }

  async #round(round: Round): Promise<void> {
    const { databases } = this.#lab;
    this.#log(`--- round ${this.#counts.rounds++}`);
    this.#model.begin(round);
    const over = new AbortController();
    const requests = this.#request(round, over.signal);
    await allEnded(round.steps.map(async ({ atMs, action }) => {
      await new Promise((resolve) => setTimeout(resolve, atMs));
      await this.#act(action);
    })).finally(() => over.abort());
    fail(await requests);
    this.#log("every fault has ended");
    const endedMs = Date.now();
    await this.#lab.uncordon();
    await this.#lab.retry();
    await this.#until(async () => {
      const open = await databases.check(endedMs);
      if (open.length > 0) return open;
      const observation = await this.#lab.observe();
      const found = this.#model.check(observation);
      if (found.length === 0) this.#model.settle(observation);
      return found;
    });
    fail(await databases.settle());
  }

  async #act(action: Action): Promise<void> {
    const text = describe(action);
    if (!this.#lab.canDo(action)) return this.#log(`${text}: skipped, no such workload`);
    this.#log(text);
    this.#counts[isFault(action) ? "faults" : "operations"]++;
    try {
      this.#log(`${text} → ${await this.#lab.perform(action)}`);
    } catch (error) {
      throw new Error(`Cannot ${text}: ${error}`, { cause: error });
    }
  }

  /**
   * Sends requests to unaffected workloads through unaffected nodes until `signal` aborts. Returns the wrong
   * responses.
   */
  async #request(round: Round, signal: AbortSignal): Promise<Violation[]> {
    const random = seededRandom(this.#options.seed);
    const nodes = [...Array(this.#options.size.nodes).keys()].filter((node) => !round.victims.includes(node));
    const workloads = this.#model.unaffected();
    const found: Violation[] = [];
    let count = 0;
    while (!signal.aborted && workloads.length > 0) {
      const node = nodes[random.int(nodes.length)];
      const { key, id, page } = workloads[random.int(workloads.length)];
      const answer = await this.#lab.page(node, id);
      count++;
      await new Promise((resolve) => setTimeout(resolve, REQUEST_PAUSE_MS));
      if (typeof answer === "object" && answer.key === page.key && answer.boot === page.boot) continue;
      const text = `n${node + 1} answers for the unaffected ${key} (${id}): ${JSON.stringify(answer)}`;
      this.#log(text);
      found.push({ rule: "7a", text });
    }
    this.#log(`${count} requests to ${workloads.length} unaffected workloads`);
    return found;
  }

  /**
   * Waits until a check finds no violation. Throws after the deadline, or immediately for a permanent
   * violation.
   */
  async #until(check: () => Promise<Violation[]>): Promise<void> {
    const beganMs = performance.now();
    for (let last = "";;) {
      const found = await check();
      if (found.length === 0) break;
      const text = found.map(({ rule, text }) => `rule ${rule}: ${text}`).join("; ");
      if (text !== last) this.#log(`not yet: ${text}`);
      last = text;
      if (found.some(({ isFinal }) => isFinal) || performance.now() - beganMs > SETTLE_MS) {
        fail(found);
      }
      await new Promise((resolve) =>
        setTimeout(resolve, performance.now() - beganMs > 10_000 ? 4 * POLL_MS : POLL_MS)
      );
    }
    this.#log(`converged after ${((performance.now() - beganMs) / 1_000).toFixed(1)} s`);
  }

  async #failure(cause: unknown): Promise<Error> {
    const { seed, size, builds, rounds, print } = this.#options;
    const { databases } = this.#lab;
    // A violation of a history may be why the cluster has not converged.
    const what = new Set([
      ...`${cause instanceof Error ? cause.message : cause}`.split("\n"),
      ...databases.checkHistories().map(describeViolation),
    ]);
    await databases.save();
    const flags = Object.entries({ seed, ...size }).map(([name, value]) => `--${name} ${value}`).join(" ");
    const task = builds === undefined ? "faults" : `upgrades --from ${builds.earlierCommit}`;
    const summary = [
      ...what,
      rounds ? `Seed ${seed}.` : `Seed ${seed}. Repeat its schedule: deno task ${task} ${flags}`,
      `The timeline, the histories and the agents' logs are in ${this.#dir}`,
    ];
    const logs = Array.from({ length: size.nodes }, (_, node) => {
      const log = Deno.readTextFileSync(`${this.#dir}/${nodeName(node)}.log`);
      return `--- ${nodeName(node)}\n${log.slice(-LOG_CHARACTERS)}`;
    });
    const details = print === undefined ? [...this.#timeline.slice(-TIMELINE), ...logs, ...summary] : [];
    return new Error([...summary, ...details].join("\n"), { cause });
  }

  #log(text: string): void {
    const line = `${time(Date.now())}  ${text}`;
    this.#timeline.push(line);
    Deno.writeTextFileSync(`${this.#dir}/timeline.log`, `${line}\n`, { append: true });
    this.#options.print?.(line);
  }
}

function fail(found: readonly Violation[]): void {
  if (found.length > 0) throw new Error(found.map(describeViolation).join("\n"));
}

function describeViolation({ rule, text }: Violation): string {
  return `rule ${rule} does not hold: ${text}`;
}
