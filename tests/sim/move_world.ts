import { type Random, seededRandom } from "../../gossip/random.ts";

/** Code of an agent. It yields the milliseconds for which it waits, and ends when its agent crashes. */
export type Task<T = void> = Generator<number, T, void>;

/** Time after which no fault begins, and at which a run ends; milliseconds. */
export const [CALM_MS, END_MS] = [20_000, 150_000];
/** Timeout of a call, and time after which a silent node no longer counts as live; milliseconds. */
const [CALL_MS, DETECTION_MS] = [4_000, 5_000];

/** The clock, agents and network of a simulated move. Nodes are numbered from 0. */
export class MoveWorld {
  readonly random: Random;
  nowMs = 0;
  /** Nodes that have crashed, were cut off, or have missed two calls. */
  readonly troubled = new Set<number>();
  readonly #missed = new Set<number>();
  /** Latest first. */
  readonly #timers: { atMs: number; run: () => void }[] = [];
  readonly #outages: { node: number; peer?: number; isCrash: boolean; fromMs: number; untilMs: number }[] =
    [];
  readonly #crashes: number[];
  readonly #boot: (node: number) => void;
  readonly #faultRate: number;

  /** `boot` starts a node's agent, with empty memory. */
  constructor(seed: number, { size, boot }: { size: number; boot: (node: number) => void }) {
    this.random = seededRandom(seed);
    this.#faultRate = [0, 0.01, 0.04][seed % 3];
    this.#crashes = Array(size).fill(0);
    this.#boot = boot;
  }

  /** Runs until the end, and calls `check` after each step. */
  run(check: () => void): void {
    this.#crashes.forEach((_, node) => this.#boot(node));
    for (let next; (next = this.#timers.pop()) !== undefined && next.atMs < END_MS;) {
      this.nowMs = next.atMs;
      next.run();
      check();
    }
  }

  after(delayMs: number, run: () => void): void {
    const atMs = this.nowMs + delayMs;
    this.#timers.splice(this.#timers.findLastIndex((each) => each.atMs > atMs) + 1, 0, { atMs, run });
  }

  /** Runs a task on a node. A fault can follow each of its steps. */
  spawn(node: number, task: Task<unknown>): void {
    const crashes = this.#crashes[node];
    const step = () => {
      if (this.#crashes[node] !== crashes || !this.isUp(node)) return;
      const { done, value } = task.next();
      if (!done) this.after(value, step);
      if (this.nowMs < CALM_MS && this.chance(this.#faultRate)) this.#fail(node);
    };
    this.after(0, step);
  }

  /** Runs `handle` on another node. Returns undefined after a timeout; the request or only its answer may have been lost. */
  *call<T>([from, to]: [number, number], handle: () => T): Task<T | undefined> {
    const arrives = () =>
      this.reaches(from, to) && !(this.nowMs < CALM_MS && this.chance(2 * this.#faultRate));
    yield this.random.int(200);
    if (arrives()) {
      const answer = handle();
      yield this.random.int(200);
      if (arrives()) return answer;
    }
    (this.#missed.has(to) ? this.troubled : this.#missed).add(to);
    yield CALL_MS;
  }

  chance(probability: number): boolean {
    return this.random.float() < probability;
  }

  isUp(node: number): boolean {
    return !this.#outages.some((each) => each.node === node && each.isCrash && this.nowMs < each.untilMs);
  }

  /** Reports whether no outage that has lasted `forMs` separates two nodes. */
  reaches(a: number, b: number, forMs = 0): boolean {
    return a === b ||
      !this.#outages.some(({ node, peer, fromMs, untilMs }) =>
        this.nowMs >= fromMs + forMs && this.nowMs < untilMs &&
        ((node === a && (peer ?? b) === b) || (node === b && (peer ?? a) === a))
      );
  }

  /** Returns how a node interprets a call without an answer. */
  noAnswer(from: number, to: number): "silent" | "down" {
    return this.reaches(from, to, DETECTION_MS) ? "silent" : "down";
  }

  /** Ends a node's agent, and starts it again after `downMs`. */
  crash(node: number, downMs: number): void {
    this.troubled.add(node);
    this.#crashes[node]++;
    this.#outages.push({ node, isCrash: true, fromMs: this.nowMs, untilMs: this.nowMs + downMs });
    this.after(downMs, () => this.#boot(node));
  }

  /** Crashes a node, or cuts it off from one other node or all. */
  #fail(node: number): void {
    const lastsMs = 1 + this.random.int(this.chance(0.5) ? 3_000 : 50_000);
    if (this.chance(0.4)) return this.crash(node, lastsMs);
    const peer = this.chance(0.5) ? this.random.int(this.#crashes.length) : undefined;
    this.troubled.add(node).add(peer ?? node);
    this.#outages.push({ node, peer, isCrash: false, fromMs: this.nowMs, untilMs: this.nowMs + lastsMs });
  }
}
