import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import { type Random, seededRandom } from "../../../gossip/random.ts";
import { until } from "../../support/until.ts";
import { time } from "../history.ts";
import { type FaultName, FAULTS } from "../faults.ts";
import { checkCopies, type Roles } from "../mirrors/copies.ts";
import { nodeName } from "../model.ts";
import { MIN_SAMPLES } from "./flatness.ts";
import { type Sample, takeSample } from "./sample.ts";
import { type Scene, VOLUME } from "./scene.ts";
import type { Shop } from "./shop.ts";

const DEPLOYS_PER_FAULT = 5;
/** Latest start of a fault after that of its deploy, milliseconds. */
const MAX_DELAY_MS = 3_000;
/** Longest fault, milliseconds. It may end before, during or after a failover. */
const MAX_FAULT_MS = 20_000;
/** The node whose agent is never restarted, so that its leaks add up. */
const SURVIVOR = 0;
const RESTARTING: readonly FaultName[] = ["power cut", "killed processes", "killed agent"];
const CUTTING: readonly FaultName[] = ["stalled agent", "cut cable", "cut input", "cut output"];
const OF_ROLE: Record<"holder" | "mirror", readonly FaultName[]> = {
  holder: ["lost answers", "killed front end", "killed back end"],
  mirror: ["killed export"],
};

export interface SoakOptions {
  shop: Shop;
  seed: number;
  /** A run takes longer if it has too few samples by then. */
  durationMs: number;
  /** Time between the starts of two deploys. After a delay, they follow each other at once until they are on time again. */
  intervalMs: number;
}

/** Deploys and faults under load, with a sample of each node after each deploy. */
export class Soak {
  readonly samples: Sample[] = [];
  deploys = 0;
  faults = 0;
  readonly #scene: Scene;
  readonly #options: SoakOptions;
  readonly #random: Random;
  /** Time since which no request may fail, milliseconds since the epoch. */
  #healthyMs = 0;

  constructor(scene: Scene, options: SoakOptions) {
    this.#scene = scene;
    this.#options = options;
    this.#random = seededRandom(options.seed);
  }

  /** Throws at the first violation. */
  async run(): Promise<void> {
    const { shop, durationMs, intervalMs } = this.#options;
    await shop.start();
    const beganMs = performance.now(), elapsedMs = () => performance.now() - beganMs;
    while (elapsedMs() < durationMs || this.deploys < MIN_SAMPLES) {
      const roles = await this.#scene.converge(), revision = ++this.deploys;
      await (revision % DEPLOYS_PER_FAULT === 0
        ? this.#deployWithFault(revision, roles)
        : this.#deploy(revision));
      await setTimeout(Math.max(0, revision * intervalMs - elapsedMs()));
      // Only now, because the former replicas are still being removed when a deploy returns.
      await this.#sample();
      assert.deepEqual(shop.failuresSince(this.#healthyMs), []);
    }
    await this.#checkData();
  }

  async #deploy(revision: number): Promise<void> {
    const { machines: { agents } } = this.#scene, { shop } = this.#options;
    const agent = agents[revision % agents.length];
    log(`revision ${revision} through ${agent.name}`);
    await agent.ok(...await shop.prepare(revision));
    await shop.serves(revision);
  }

  /** The deploy may fail, but must succeed when it is repeated after the fault. */
  async #deployWithFault(revision: number, roles: Roles): Promise<void> {
    const scene = this.#scene, random = this.#random, { shop } = this.#options;
    const role = this.faults++ % 3 === 2 ? "mirror" : "holder", node = roles[role];
    const names = [...CUTTING, ...OF_ROLE[role], ...node === SURVIVOR ? [] : RESTARTING];
    const [name, forMs] = [names[random.int(names.length)], random.int(MAX_FAULT_MS)];
    log(`revision ${revision}; ${role} ${nodeName(node)}: ${name} for ${forMs} ms`);
    const command = await shop.prepare(revision), deployed = scene.machines.cli(SURVIVOR, command);
    await setTimeout(random.int(MAX_DELAY_MS));
    const heal = await FAULTS[name].begin(scene.machines, node);
    await setTimeout(forMs);
    await heal();
    const { code, err } = await deployed;
    await scene.converge();
    if (code !== 0) {
      log(`repeating the deploy after: ${err.trim().split("\n").at(-1)}`);
      await scene.machines.insist(SURVIVOR, command);
    }
    await shop.serves(revision);
    await this.#checkData();
    log(`repaired; ${shop.failuresSince(this.#healthyMs).length} requests have failed`);
    this.#healthyMs = Date.now();
  }

  async #checkData(): Promise<void> {
    const scene = this.#scene;
    await until("the copies are checked", async () => {
      await scene.converge();
      return await checkCopies(scene.machines, { name: VOLUME, dir: scene.dir });
    });
    await scene.clients.check(SURVIVOR);
  }

  async #sample(): Promise<void> {
    for (const agent of this.#scene.machines.agents) {
      const sample = await takeSample(agent), line = JSON.stringify({ at: time(Date.now()), ...sample });
      this.samples.push(sample);
      await Deno.writeTextFile(`${this.#scene.dir}/samples.jsonl`, `${line}\n`, { append: true });
    }
  }
}

function log(text: string): void {
  console.log(`${time(Date.now())}  ${text}`);
}
