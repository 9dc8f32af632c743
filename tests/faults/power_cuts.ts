import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { parseArgs } from "node:util";
import { type Random, seededRandom } from "../../gossip/random.ts";
import { DiskNode } from "../support/disk_node.ts";
import type { PathName } from "../support/storage_daemon.ts";
import { until } from "../support/until.ts";
import { expectVersion, identityFiles, loadBaseImage, WRITES } from "./confirmed_writes.ts";
import { cutPower, plainPlan, randomPlan, resyncPlan } from "./mirrors/power_cut.ts";
import { cutPrimary } from "./mirrors/survivors.ts";
import { stopSignal } from "./stop_signal.ts";

/** A number of cuts. `signal` ends them after the current one. */
interface Series {
  cuts: number;
  seed: number;
  signal: AbortSignal;
}

type WriteName = keyof typeof WRITES;

const WRITE_NAMES = Object.keys(WRITES) as WriteName[];
const ACTIONS = ["first start", ...WRITE_NAMES] as const;
const FLAGS = ["--profile", "lan"];
/** Latest moment of a cut, as a multiple of the action's last duration. If the action ends earlier, the cut follows at once. */
const LATEST = 1.3;
/** Number of characters of the agent's log that are printed after a failure. */
const LOG_CHARACTERS = 10_000;

/**
 * `tests/long/power-cuts.sh [--path two-trip|one-trip] [--catch-ups] [--snapshots] [--cuts 50] [--seed N]` cuts the power of a mirrored volume's disks. Without `--path`, it does so on
 * both paths, after cutting that of an agent. `--catch-ups` and `--snapshots` select only the cuts during those.
 * Exits with 1 if anything confirmed is missing or damaged. Needs root.
 */
async function main(): Promise<void> {
  const { values } = parseArgs({
    options: {
      "catch-ups": { type: "boolean" },
      snapshots: { type: "boolean" },
      path: { type: "string" },
      cuts: { type: "string" },
      seed: { type: "string" },
    },
  });
  const cuts = Number(values.cuts ?? 50);
  const seed = Number(values.seed ?? crypto.getRandomValues(new Uint32Array(1))[0]);
  const paths = (["two-trip", "one-trip"] as const).filter((path) => path === (values.path ?? path));
  if (!(cuts > 0) || !Number.isSafeInteger(seed) || paths.length === 0) {
    console.error("Cannot run: --cuts and --seed are numbers, and --path is two-trip or one-trip");
    Deno.exit(2);
  }
  console.log(`seed ${seed}`);
  const series = { cuts, seed, signal: stopSignal() };
  const runsAll = !values["catch-ups"] && !values.snapshots;
  if (runsAll) {
    if (values.path === undefined) await cutAgent(series);
    for (const path of paths) await cutMirrors(path, series);
    for (const path of paths) await cutPrimaries(path, series);
  }
  for (const path of paths) {
    if (runsAll || values["catch-ups"]) await cutResyncs(path, series);
    if (values.snapshots) await cutMirrors(path, series, { hasSnapshots: true });
  }
  series.signal.throwIfAborted();
}

/** Runs the control, and then random plans until enough cuts were on this path. Each has the next seed. */
async function cutMirrors(
  path: PathName,
  { cuts, seed, signal }: Series,
  { hasSnapshots = false } = {},
): Promise<void> {
  const control = await cutPower({ ...plainPlan(path, seed), isControl: true });
  const losses = control.lost.map(({ length }) => length);
  console.log(
    `control without flushes: the copies lack ${
      losses.join(" and ")
    } of ${control.confirmed} confirmed records`,
  );
  assert.ok(!losses.includes(0), "a copy of the control has lost nothing, so the cuts would prove nothing");
  const totals = { all: 0, onPath: 0, confirmed: 0 };
  while (totals.onPath < cuts) {
    signal.throwIfAborted();
    const plan = randomPlan(path, seed + totals.all++);
    plan.hasSnapshots ||= hasSnapshots;
    console.log(`cut ${totals.all}: ${JSON.stringify(plan)}`);
    const result = await cutPower(plan);
    console.log(`  ${result.path} path, ${result.confirmed} confirmed records, ${result.trims} trims`);
    totals.confirmed += result.confirmed;
    if (result.path === path) totals.onPath++;
  }
  const others = totals.all > cuts ? ` and ${totals.all - cuts} with a mirror that needs flushes` : "";
  console.log(
    `ok: ${cuts} power cuts on the ${path} path${others}, none of ${totals.confirmed} records lost, seed ${seed}`,
  );
}

/** Cuts the power of only the holder of three copies, each time with the next seed. */
async function cutPrimaries(path: PathName, { cuts, seed, signal }: Series): Promise<void> {
  let differed = 0;
  for (let cut = 0; cut < cuts; cut++) {
    signal.throwIfAborted();
    console.log(`cut of a holder, seed ${seed + cut}`);
    const result = await cutPrimary(path, seed + cut);
    console.log(`  ${JSON.stringify(result)}`);
    if (result.differed) differed++;
  }
  console.log(
    `ok: ${cuts} power cuts of a holder on the ${path} path; its mirrors differed after ${differed}`,
  );
}

/** Cuts the power of a mirror that catches up, and each third time also that of its holder. */
async function cutResyncs(path: PathName, { cuts, seed, signal }: Series): Promise<void> {
  let count = 0, confirmed = 0;
  for (let next = seed; count < cuts; next++) {
    signal.throwIfAborted();
    const plan = resyncPlan(path, next);
    console.log(`from cut ${count + 1}: ${JSON.stringify(plan)}`);
    confirmed += (await cutPower(plan)).confirmed;
    count += plan.events.length + 1;
  }
  console.log(
    `ok: ${count} power cuts during catch-ups (${path}), none of ${confirmed} records lost, seed ${seed}`,
  );
}

/** Cuts the power at random moments of a first start, `image load`, `secret set` and `deploy`, in turns. The agent must start again. */
async function cutAgent({ cuts, seed, signal }: Series): Promise<void> {
  await using node = await DiskNode.create({ flags: FLAGS });
  const lab = new PowerCuts(node, seededRandom(seed));
  await withLog(node, () => lab.setUp());
  for (let cut = 0; cut < cuts; cut++) {
    signal.throwIfAborted();
    const action = ACTIONS[cut % ACTIONS.length];
    if (action === "first start") await lab.cutFirstStart();
    else await withLog(node, () => lab.cutWrite(action));
  }
  console.log(`ok: ${cuts} power cuts of an agent, seed ${seed}`);
}

class PowerCuts {
  /** Last confirmed version of each write. */
  readonly #versions: Record<WriteName, number> = { "image load": 1, "secret set": 1, "deploy": 1 };
  /** Last duration of each action without a cut. */
  readonly #durationsMs = new Map<string, number>();
  #cuts = 0;

  /** `node` keeps its disk through all cuts of writes. */
  constructor(readonly node: DiskNode, readonly random: Random) {}

  async setUp(): Promise<void> {
    await loadBaseImage(await this.node.powerOn());
    for (const name of WRITE_NAMES) await this.#write(name, 1);
  }

  async cutFirstStart(): Promise<void> {
    await using node = await DiskNode.create({ flags: FLAGS });
    const agent = await node.boot();
    const starting = agent.run().then(() => identityFiles(agent));
    starting.catch(() => {}); // awaited below
    // Until then, the agent only loads its program.
    await until("the agent writes", () => existsSync(agent.dataDir), undefined, { isUrgent: true });
    const confirmed = await this.#cutDuring(node, "first start", starting);
    await withLog(node, async () => {
      const files = identityFiles(await node.powerOn());
      if (confirmed !== undefined) assert.deepEqual(files, confirmed);
      await loadBaseImage(node.agent);
      await node.agent.ok(...await WRITES["secret set"].prepare(node.agent, 1));
      await expectVersion(node.agent, WRITES["secret set"], [1]);
    });
  }

  async cutWrite(name: WriteName): Promise<void> {
    const { node } = this;
    const next = this.#versions[name] + 1;
    const identity = identityFiles(node.agent);
    const args = await WRITES[name].prepare(node.agent, next);
    const isConfirmed = await this.#cutDuring(node, name, node.agent.ok(...args)) !== undefined;
    if (isConfirmed) this.#versions[name] = next;
    assert.deepEqual(identityFiles(await node.powerOn()), identity);
    for (const each of WRITE_NAMES) {
      await expectVersion(node.agent, WRITES[each], [this.#versions[each], ...each === name ? [next] : []]);
    }
    // What an interrupted command has left must not keep it from succeeding.
    if (!isConfirmed) await this.#write(name, next);
  }

  async #write(name: WriteName, version: number): Promise<void> {
    const { agent } = this.node;
    const args = await WRITES[name].prepare(agent, version);
    const beganMs = performance.now();
    await agent.ok(...args);
    if (!this.#durationsMs.has(name)) this.#durationsMs.set(name, performance.now() - beganMs);
    this.#versions[name] = version;
    await expectVersion(agent, WRITES[name], [version]);
  }

  /** Cuts the power at a random moment of an action. Returns its result if it has ended before. */
  async #cutDuring<T>(node: DiskNode, name: string, action: Promise<T>): Promise<T | undefined> {
    const delayMs = this.random.float() * LATEST * (this.#durationsMs.get(name) ?? Infinity);
    const due = Promise.withResolvers<undefined>();
    const timer = Number.isFinite(delayMs) ? setTimeout(() => due.resolve(undefined), delayMs) : undefined;
    const beganMs = performance.now();
    const result = await Promise.race([action, due.promise]).finally(() => clearTimeout(timer));
    const elapsedMs = performance.now() - beganMs;
    await node.powerCut();
    await action.catch(() => {}); // it was interrupted
    if (result !== undefined) this.#durationsMs.set(name, elapsedMs);
    console.log(
      `cut ${++this.#cuts}: ${name}, ${result === undefined ? "interrupted" : "confirmed"} after ${
        elapsedMs.toFixed(0)
      } ms`,
    );
    return result;
  }
}

/** Runs `work`, and prints the end of the agent's log if it fails. */
async function withLog(node: DiskNode, work: () => Promise<void>): Promise<void> {
  try {
    await work();
  } catch (error) {
    console.error((await Deno.readTextFile(node.agent.logFile)).slice(-LOG_CHARACTERS));
    throw error;
  }
}

// The stop signal would take a rejection for a request to stop.
await main().catch((error) => {
  console.error(error);
  Deno.exit(1);
});
