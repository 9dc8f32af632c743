/** Random hours of a cluster, whose bills are compared with the work. `BILL_SEEDS=100` tries more of them. */

import assert from "node:assert/strict";
import { type Random, seededRandom } from "../../../gossip/random.ts";
import type { Usage, UsageGap } from "../../../proto/gen/hypercore/v1/usage_pb.ts";
import { memoryStore } from "../../cluster/records/testing.ts";
import { scopeCovers } from "../../spec/scope_names.ts";
import { openSealed } from "../proof/sealed_file.ts";
import { SETTLE_MS } from "./clock.ts";
import { exportUsage, verifyUsage } from "./export.ts";
import { DAY_MS, HOUR_MS } from "./record.ts";
import { PROOF_INTERVAL_MS, type Run, tenant, TestCluster, type TestNode } from "./test_cluster.ts";
import type { Period } from "./totals.ts";

const COUNT = Number(Deno.env.get("BILL_SEEDS") ?? 0);
const SEEDS = COUNT > 0 ? Array.from({ length: COUNT }, (_, index) => index + 1) : [3, 11, 17, 23, 25];
const MINUTE_MS = 60_000;
const MIDNIGHT_MS = Date.UTC(2027, 1, 1);
const START_MS = MIDNIGHT_MS - 25 * MINUTE_MS;
const END_MS = MIDNIGHT_MS + 25 * MINUTE_MS;
/** A period that has the hours to which a wrong clock could add usage. */
const ALWAYS = { sinceMs: MIDNIGHT_MS - 30 * DAY_MS, untilMs: MIDNIGHT_MS + 30 * DAY_MS };
/** How far from its true time usage may be counted: the time between two counts. */
const BLUR_MS = 5 * MINUTE_MS;
const SCOPES = ["acme-*", "bolt-*", "cask-*"];
/** The ages at which a young run gets a proof, in milliseconds. */
const EARLY_PROOFS_MS = [1_000, 2_000, 4_000, 8_000, 16_000, 32_000];

/** What a run uses of each figure in a second. */
const RATES = {
  runningSeconds: 1,
  cpuSeconds: 0.5,
  memoryGibHours: 1 / 3_600,
  reservedCpuSeconds: 1,
  networkOutBytes: 1e6,
} satisfies Partial<Record<keyof Usage, number>>;
const FIGURES = Object.keys(RATES) as (keyof typeof RATES)[];

type Bill = Period & { usage: Usage[]; gaps: UsageGap[] };

for (const seed of SEEDS) {
  Deno.test(`bills match the work through deaths, wrong clocks and purges (seed ${seed})`, async () => {
    const records = await memoryStore({ nowMs: () => cluster.nowMs });
    using cluster: TestCluster = new TestCluster(records, { nowMs: START_MS, size: 3 });
    await new Story(cluster, seededRandom(seed)).play();
  });
}

class Story {
  readonly #cluster: TestCluster;
  readonly #random: Random;
  /** The runs of the present owners of the scopes. */
  #runs: Run[] = [];
  #spawned = 0;
  /** The runs whose last minute a death may have erased. */
  readonly #killed = new Set<Run>();
  /** The nodes that could believe a wrong clock, because it has lasted or because their agent has started with it. */
  readonly #misled = new Set<TestNode>();
  readonly #restarted = new Set<TestNode>();
  /** What is going to happen, by its true time. */
  readonly #plans = new Map<number, (() => unknown)[]>();
  /** What has happened, for the message of a failure. */
  readonly #events: string[] = [];

  constructor(cluster: TestCluster, random: Random) {
    this.#cluster = cluster;
    this.#random = random;
  }

  async play(): Promise<void> {
    const cluster = this.#cluster;
    for (const node of cluster.nodes) await node.start();
    const meanSeconds: [number, (node: TestNode) => unknown][] = [
      [60, (node) => this.#spawn(node)],
      [700, (node) => this.#kill(node)],
      [1_500, (node) => this.#crashAgent(node)],
      [700, (node) => this.#changeClock(node)],
      [900, () => this.#purgeApplication()],
      [1_500, (node) => this.#purgeScope(node)],
      [900, () => this.#check(this.#pick(SCOPES))],
    ];
    for (; cluster.nowMs < END_MS; cluster.nowMs += 1_000) {
      for (const plan of this.#plans.get(cluster.nowMs) ?? []) await plan();
      for (const node of this.#up()) await this.#tick(node);
      for (const [seconds, act] of meanSeconds) {
        if (this.#random.int(seconds) === 0) await act(this.#pick(this.#up()));
      }
    }
    for (const scope of SCOPES) await this.#check(scope);
    await this.#checkExport(this.#pick(SCOPES));
  }

  /** Does a second of an agent's periodic work. */
  async #tick(node: TestNode): Promise<void> {
    const { nowMs, nodes } = this.#cluster;
    const isDue = (everyMs: number) => (nowMs + nodes.indexOf(node) * 77_000) % everyMs === 0;
    for (const run of node.running) {
      if (run.endMs <= nowMs) node.stop(run);
      else if (isDue(PROOF_INTERVAL_MS) || EARLY_PROOFS_MS.includes(nowMs - run.startMs)) {
        node.prove(run, "interval");
      }
    }
    if (isDue(PROOF_INTERVAL_MS)) await node.countTraffic();
    if (isDue(5 * PROOF_INTERVAL_MS)) await node.saveAndCopy();
  }

  async #spawn(node: TestNode): Promise<void> {
    const name = this.#pick(SCOPES).replace("*", String(this.#random.int(6)));
    const seconds = this.#pick([2, 10, 10, 45, 200, 900, 9_000]);
    const run = await node.spawn({ id: `w${++this.#spawned}`, name, forMs: seconds * 1_000 });
    this.#runs.push(run);
    this.#note(`${node.name} starts ${name} for ${seconds} s`);
  }

  #kill(node: TestNode): void {
    if (this.#up().length === 1) return;
    for (const run of [...node.running, ...node.stopped]) this.#killed.add(run);
    node.die();
    this.#note(`${node.name} dies`);
    this.#plan(1, () => this.#check(this.#pick(SCOPES)));
    if (this.#random.int(4) === 0) this.#plan(120, () => node.endedMs = this.#cluster.nowMs);
    else this.#plan(this.#pick([20, 200, 700]), () => this.#restart(node));
  }

  async #crashAgent(node: TestNode): Promise<void> {
    for (const run of node.stopped) this.#killed.add(run);
    await this.#restart(node);
  }

  async #restart(node: TestNode): Promise<void> {
    this.#restarted.add(node);
    if (node.aheadMs !== 0) this.#misled.add(node);
    await this.#note(`${node.name} starts a new agent`, node.start());
  }

  #changeClock(node: TestNode): void {
    if (node.aheadMs !== 0) return;
    node.aheadMs = this.#pick([-1, 1]) * this.#pick([10 * MINUTE_MS, 2 * HOUR_MS, 7 * DAY_MS]);
    const seconds = this.#pick([5, 70, 240, 700]);
    this.#note(`the clock of ${node.name} is ${node.aheadMs / MINUTE_MS} minutes ahead for ${seconds} s`);
    if (seconds * 1_000 >= SETTLE_MS) this.#misled.add(node);
    this.#plan(seconds, () => node.aheadMs = 0);
  }

  async #purgeApplication(): Promise<void> {
    const name = this.#runs.length > 0 && this.#pick(this.#runs).name;
    if (!name || !this.#stopAll(name)) return;
    await this.#note(`${name} is purged`, this.#cluster.owners.notePurge(name, this.#cluster.nowMs));
  }

  async #purgeScope(node: TestNode): Promise<void> {
    const scope = this.#pick(SCOPES);
    if (!this.#stopAll(scope)) return;
    await this.#check(scope);
    this.#runs = this.#runs.filter(({ name }) => !scopeCovers(scope, name));
    await this.#note(`${node.name} purges ${scope}`, node.endOwner(scope));
  }

  /** Returns false if a purge would have to wait for a node. */
  #stopAll(names: string): boolean {
    if (this.#cluster.nodes.some(({ isUp, endedMs }) => !isUp && endedMs === undefined)) return false;
    for (const node of this.#up()) {
      for (const run of node.running) if (scopeCovers(names, run.name)) node.stop(run);
    }
    return true;
  }

  /** Compares a tenant's bills with the work, for a whole period and for two parts that meet at any minute. */
  async #check(scope: string): Promise<void> {
    const cutMs = START_MS + this.#random.int(120) * MINUTE_MS;
    const bills: Bill[] = [];
    for (const period of [ALWAYS, { ...ALWAYS, untilMs: cutMs }, { ...ALWAYS, sinceMs: cutMs }]) {
      bills.push(await this.#cluster.usage.totals({ name: "", ...period }, tenant(scope)));
    }
    const names = [...this.#runs, ...bills[0].usage].map(({ name }) => name);
    for (const name of new Set(names.filter((each) => scopeCovers(scope, each)))) {
      const runs = this.#runs.filter((run) => run.name === name);
      for (const figure of FIGURES) {
        const billed = bills.map(({ usage }) =>
          sum(usage.filter((each) => each.name === name).map((each) => each[figure] / RATES[figure]))
        );
        const expect = (isTrue: boolean, fault: string) =>
          isTrue ||
          assert.fail([...this.#events, `${this.#time()} ${figure} of ${name}: ${fault}`].join("\n"));
        expect(Math.abs(billed[1] + billed[2] - billed[0]) < 0.01, `the periods do not add up: ${billed}`);
        for (const [index, bill] of bills.entries()) {
          const workS = sum(
            runs.map((run) =>
              this.#workS(run, bill, this.#blurMs(run)) + this.#shiftedS(run, bill, bills[0].gaps)
            ),
          );
          const dueS = 0.95 * sum(runs.map((run) => this.#dueS(run, bill)));
          expect(
            billed[index] <= workS + 0.01,
            `bill ${index} exceeds the work: ${billed[index]} > ${workS} s`,
          );
          expect(billed[index] >= dueS, `bill ${index} is short without a gap: ${billed[index]} < ${dueS} s`);
        }
      }
    }
  }

  async #checkExport(scope: string): Promise<void> {
    const { usage, nodes: [{ identity }] } = this.#cluster;
    const query = { name: "", ...ALWAYS };
    const bill = await usage.totals(query, tenant(scope));
    const opened = openSealed((await exportUsage(query, { ...tenant(scope), usage, identity })).file);
    const verified = "reason" in opened ? opened : verifyUsage(opened);
    assert("usage" in verified, JSON.stringify(verified));
    assert.deepEqual([verified.usage, verified.gaps], [bill.usage, bill.gaps]);
  }

  /** A node cannot tell a wrong clock from a downtime. After both, only the sum of all periods must be right. */
  #blurMs({ node }: Run): number {
    return this.#misled.has(node) && this.#restarted.has(node) ? 8 * DAY_MS : BLUR_MS;
  }

  /** Returns the seconds of a run in a period that is widened by `blurMs`. */
  #workS({ startMs, endMs }: Run, { sinceMs, untilMs }: Period, blurMs: number): number {
    const fromMs = Math.max(startMs, sinceMs - blurMs);
    return Math.max(0, Math.min(endMs, this.#cluster.nowMs, untilMs + blurMs) - fromMs) / 1_000;
  }

  /** Returns the seconds that a node whose clock is ahead may have moved into a later period. They are a gap. */
  #shiftedS(run: Run, { sinceMs }: Period, gaps: UsageGap[]): number {
    const before = { ...run, endMs: Math.min(run.endMs, sinceMs - this.#blurMs(run)) };
    const own = gaps.filter(({ nodeId }) => this.#misled.has(run.node) && nodeId === run.node.id);
    return sum(own.map((gap) => this.#workS(before, gap, BLUR_MS)));
  }

  /** Returns the seconds of a run that a period's bill must have: those that no gap or missing proof explains. */
  #dueS(run: Run, { sinceMs, untilMs, gaps }: Bill): number {
    const { nowMs } = this.#cluster;
    const isFresh = run.endMs > nowMs - PROOF_INTERVAL_MS;
    const provenMs = Math.min(run.endMs, nowMs) - (isFresh || this.#killed.has(run) ? PROOF_INTERVAL_MS : 0);
    const own = gaps.filter(({ nodeId, names }) =>
      nodeId === run.node.id && (names.length === 0 || scopeCovers(names.join(), run.name))
    );
    const toMs = Math.min(provenMs, untilMs - this.#blurMs(run));
    let seconds = 0;
    for (let ms = Math.max(run.startMs, sinceMs + this.#blurMs(run)); ms < toMs; ms += 1_000) {
      if (!own.some((gap) => gap.sinceMs <= ms && ms < gap.untilMs)) seconds++;
    }
    return seconds;
  }

  #up(): TestNode[] {
    return this.#cluster.nodes.filter(({ isUp }) => isUp);
  }

  #pick<T>(items: readonly T[]): T {
    return items[this.#random.int(items.length)];
  }

  #plan(inSeconds: number, act: () => unknown): void {
    this.#plans.getOrInsert(this.#cluster.nowMs + inSeconds * 1_000, []).push(act);
  }

  #note<T>(event: string, result?: T): T | undefined {
    this.#events.push(`${this.#time()} ${event}`);
    return result;
  }

  #time(): string {
    return new Date(this.#cluster.nowMs).toISOString().slice(11, 19);
  }
}

function sum(values: readonly number[]): number {
  return values.reduce((total, value) => total + value, 0);
}
