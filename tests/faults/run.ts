import { setTimeout } from "node:timers/promises";
import { type Random, seededRandom } from "../../gossip/random.ts";
import { untilAborted } from "../../runtime/lib/async.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import { commandLine } from "../e2e/support/processes.ts";
import { time } from "./history.ts";
import { Lab, type LabOptions } from "./lab.ts";
import { allEnded } from "./machines.ts";
import { leaveDeletedFile } from "./mirrors/space.ts";
import { Model, nodeName, type Violation } from "./model.ts";
import { type Outage, outageLine } from "./outages.ts";
import { type Cast, type Kind, untilArranged } from "./rounds.ts";
import { FAULT_AT_MS, oneOf, type Round, Scheduler, shuffled } from "./schedule.ts";
import { WITHOUT_SPARE } from "./service.ts";
import { type Reporter, Stage } from "./stage.ts";

/** Deadline for the cluster to converge after a round, milliseconds. A failover can wait 144 s for a lease, and machines can be busy. */
const SETTLE_MS = 240_000;
const POLL_MS = 1_000;
/** Pause between the requests to each unaffected workload, milliseconds. */
const REQUEST_PAUSE_MS = 250;
/** Share of the rounds in which PostgreSQL has `min_copies: 1`, and thus no spare. */
const WITHOUT_SPARE_SHARE = 0.2;
/** Number of rounds of which one follows the deletion of a large file. */
const DELETE_EVERY = 3;
/** Lines of the timeline in the message of a failure. */
const TIMELINE = 150;
/** Characters of each agent's log in the message of a failure. */
const LOG_CHARACTERS = 3_000;

/** A round with its name, and the faults that run beside its steps. */
export interface PlannedRound extends Round {
  name: string;
  play?: (stage: Stage) => Promise<unknown>;
}

export interface FaultOptions extends Omit<LabOptions, "log"> {
  seed: number;
  /** Whether the run goes on after a violation, if need be after a power cut of all nodes. */
  goesOn?: boolean;
  /** Ends the run early, which counts as a violation. */
  signal?: AbortSignal;
  /** Receives each line of the timeline. */
  print?: (line: string) => void;
}

/**
 * Plays rounds, each of which is given the node of each service. Throws an Error with the violations, the ends of the timeline and of
 * the agents' logs, and the directory that has the rest.
 */
export async function assertRounds(
  options: Pick<FaultOptions, "seed" | "size"> & {
    rounds: readonly ((nodes: readonly number[]) => PlannedRound)[];
  },
): Promise<void> {
  const { seed, size, rounds } = options, dir = await Deno.makeTempDir({ prefix: "hc-faults-" });
  const run = new FaultRun({ seed, size, dir });
  await run.around(async ({ services }) => {
    for (const round of rounds) await run.play(round(size.services.map((name) => services.get(name).node)));
  });
  if (run.violations.length === 0) return await Deno.remove(dir, { recursive: true });
  const read = (name: string) => Deno.readTextFileSync(`${dir}/${name}.log`);
  const summary = [
    ...run.violations,
    `Seed ${seed}. The timeline, the histories and the agents' logs are in ${dir}`,
  ];
  const logs = Array.from({ length: size.nodes }, (_, node) => nodeName(node))
    .map((name) => `--- ${name}\n${read(name).slice(-LOG_CHARACTERS)}`);
  throw new Error(
    [...summary, ...read("timeline").split("\n").slice(-TIMELINE), ...logs, ...summary].join("\n"),
  );
}

/**
 * Operations and faults against real agents, in rounds, while clients write to services. During a round, unaffected workloads must
 * respond. After it, the cluster must converge to a state that satisfies docs/development/rules.md, the history and the copies of each
 * database must be valid, and no service may have been ended without need.
 */
export class FaultRun {
  /** Each with its time and round. */
  readonly violations: string[] = [];
  /** The rounds that were played to their end. */
  readonly rounds: { name: string; outages: Outage[] }[] = [];
  /** `writes` are those that the databases have confirmed, `restores` those that were announced. */
  readonly totals = { actions: 0, faults: 0, writes: 0, restores: 0 };
  readonly #options: FaultOptions;
  readonly #model = new Model();
  readonly #scheduler: Scheduler;
  readonly #reporter: Reporter = { log: (text) => this.#log(text), report: (found) => this.#report(found) };
  #lab!: Lab;
  #phase = "the start";
  #isOver = false;

  constructor(options: FaultOptions) {
    this.#options = options;
    this.#scheduler = new Scheduler(options.size.workloads);
  }

  /** Starts the cluster and its workloads, lets `rounds` play, checks that the workloads leave nothing behind, and cleans up. */
  async around(rounds: (lab: Lab) => Promise<void>): Promise<void> {
    const { signal = new AbortController().signal } = this.#options;
    await using lab = this.#lab = await Lab.start(this.#model, { ...this.#options, log: this.#reporter.log });
    await this.#attempt(() => untilAborted(this.#all(rounds), signal));
    // A violation of a history may be why the cluster has not converged.
    this.#report(lab.services.checkHistories());
    Object.assign(this.totals, lab.services.totals);
    this.#isOver = true;
  }

  /** Plays a round of a kind, with random operations. */
  async playKind(kind: Kind, random: Random): Promise<void> {
    const { services, machines, builds } = this.#lab, { name, mix = "all" } = kind;
    this.#enter(`the preparation of round ${this.rounds.length + 1}`);
    // The plain volume suffers what PostgreSQL does, so that their outages can be compared.
    const guests = ["plain", kind.guest ?? oneOf(random, ["three", "group"] as const)] as const;
    const hasSpare = kind.hasSpare ?? random.float() >= WITHOUT_SPARE_SHARE;
    const postgres = hasSpare ? services.get("postgres").storage : WITHOUT_SPARE;
    const isUpgraded = machines.indexes.every((node) => builds?.isCurrent(node) ?? true);
    await this.#perform({
      name,
      victims: [],
      steps: [],
      play: async (stage) => {
        await services.arrange({ guests, postgres, isUpgraded });
        await this.#lab.worker.follow(services.get("postgres").node);
        await untilArranged(stage, { ...postgres, isUpgraded });
        if (!kind.isEarly && this.rounds.length % DELETE_EVERY === 0) await leaveDeletedFile(stage);
      },
    });
    const cast = this.#cast(random);
    await this.play({
      name,
      victims: kind.victims === "none" ? [] : [cast[kind.victims]].flat(),
      steps: this.#scheduler.next(random, { nodes: machines.indexes, services: services.names, mix }),
      play: (stage) => setTimeout(FAULT_AT_MS).then(() => kind.play(stage, cast)),
    });
  }

  /** Plays a round, and checks the cluster. Throws if the run cannot go on. */
  async play(round: PlannedRound): Promise<void> {
    const { services, machines } = this.#lab;
    this.#enter(`round ${this.rounds.length + 1} (${round.name})`);
    this.#log(
      services.names.map((name) => {
        const service = services.get(name), nodes = service.replicas.map(({ node }) => node);
        const copies = service.storage.copies > 1 ? service.placement(machines.indexes).copies : [];
        return `${name} on ${[...new Set([...nodes, ...copies])].map(nodeName).join("+")}`;
      }).join(", "),
    );
    const outages = await this.#perform(round);
    this.rounds.push({ name: round.name, outages });
    this.#log(outageLine(outages));
    this.#report(await services.checkData());
  }

  async #all(rounds: (lab: Lab) => Promise<void>): Promise<void> {
    const lab = this.#lab, clean = await lab.residue();
    const steps = this.#scheduler.first(seededRandom(this.#options.seed), lab.machines.indexes);
    await lab.services.start();
    await this.#perform({ name: "start", victims: [], steps });
    await rounds(lab);
    this.#enter("the removal of all workloads");
    await lab.stopAll();
    await lab.services.removeAll();
    await this.#until(async () =>
      Object.entries(await lab.residue()).flatMap(([node, left]) => {
        const before = clean[node] ?? clean[nodeName(0)];
        return left === before
          ? []
          : { rule: "8", text: `${node} keeps ${left}; before the first spawn ${before}` };
      })
    );
  }

  #cast(random: Random): Cast {
    const all = this.#lab.machines.indexes;
    const { node: holder, copies } = this.#lab.services.get("postgres").placement(all);
    const others = shuffled(random, all.filter((node) => node !== holder));
    const mirror = others.find((node) => copies.includes(node))!,
      voter = others.find((node) => node !== mirror)!;
    const minority = [holder, ...others.slice(0, random.int(Math.ceil(all.length / 2) - 1))];
    return { holder, mirror, voter, minority, all, random };
  }

  /** Performs the actions and faults of a round, and waits until the cluster has converged. Returns the outages until then. */
  async #perform(round: PlannedRound): Promise<Outage[]> {
    const { services } = this.#lab, { goesOn } = this.#options;
    const stage = new Stage(this.#lab, this.#reporter), beganMs = Date.now(), known = this.violations.length;
    this.#model.begin(round);
    const over = new AbortController(), requests = this.#request(round, over.signal);
    await Promise.all([
      ...round.steps.map(({ atMs, action }) =>
        this.#attempt(() => setTimeout(atMs).then(() => stage.act(action)))
      ),
      round.play && this.#attempt(() => round.play!(stage)).then(() => this.#attempt(() => stage.healAll())),
    ]);
    over.abort();
    await requests;
    this.totals.actions += stage.actions;
    this.totals.faults += stage.faults;
    if (stage.faults > 0) this.#log("every fault has ended");
    const hasConverged = await this.#converge(), outages = services.outages(beganMs, stage.health);
    if (hasConverged) this.#report(services.checkEnds(stage.health));
    this.#report([...services.checkHistories(), ...this.#lab.worker.takeOverlaps()]);
    if (this.violations.length > known) {
      await services.save(`round-${this.rounds.length + 1}`);
      if (!goesOn) throw new Error("the run ends at its first violation");
    }
    if (!hasConverged) {
      this.#model.affect();
      await stage.blackOut(() => 0);
      if (!await this.#converge()) throw new Error("the cluster does not converge after a reboot either");
    }
    this.#report(await services.settle());
    return outages;
  }

  /** Waits until all workloads and services are as they should be. Returns false, with a report, if that does not happen. */
  async #converge(): Promise<boolean> {
    const lab = this.#lab, endedMs = Date.now();
    await this.#attempt(async () => {
      await this.#reviveAgents();
      await lab.uncordon();
      await lab.retry();
    });
    return await this.#until(async () => {
      await this.#reviveAgents();
      const open = [...await lab.services.check(endedMs), ...lab.worker.check()];
      if (open.length > 0) return open;
      const observation = await lab.observe(), found = this.#model.check(observation);
      if (found.length === 0) this.#model.settle(observation);
      if (found.some(({ isFinal }) => isFinal)) {
        this.#report(found.filter(({ isFinal }) => isFinal));
        this.#model.affect();
      }
      return found;
    });
  }

  async #reviveAgents(): Promise<void> {
    const { machines } = this.#lab;
    const down = machines.indexes.filter((node) => commandLine(machines.agent(node)?.pid ?? 0).length === 0);
    this.#report(
      down.map((node) => ({ rule: "of the round", text: `the agent of ${nodeName(node)} has ended` })),
    );
    await allEnded(down.map((node) => machines.revive(node)));
  }

  /** Sends requests to unaffected workloads through unaffected nodes until `signal` aborts. Reports the first wrong response. */
  async #request(round: Round, signal: AbortSignal): Promise<void> {
    const random = seededRandom(this.#options.seed), found: Violation[] = [];
    const nodes = this.#lab.machines.indexes.filter((node) => !round.victims.includes(node));
    for (let workloads; !signal.aborted && (workloads = this.#model.unaffected()).length > 0;) {
      const node = oneOf(random, nodes), { key, id, page } = oneOf(random, workloads);
      const answer = await this.#lab.page(node, id);
      await setTimeout(REQUEST_PAUSE_MS / workloads.length);
      if (typeof answer === "object" && answer.key === page.key && answer.boot === page.boot) continue;
      const text = `${nodeName(node)} answers for the unaffected ${key} (${id}): ${JSON.stringify(answer)}`;
      if (found.push({ rule: "7a", text }) === 1) this.#report(found);
    }
    if (found.length > 1) this.#log(`${found.length} requests to unaffected workloads have failed`);
  }

  /** Waits until a check finds nothing. After the deadline, reports what it finds and returns false. */
  async #until(check: () => Promise<Violation[]>): Promise<boolean> {
    const beganMs = performance.now(), elapsedMs = () => performance.now() - beganMs;
    for (let last = "";;) {
      // The clients need a moment for their next writes.
      await setTimeout(elapsedMs() > 10_000 ? 2 * POLL_MS : POLL_MS);
      const found = await check();
      if (found.length === 0) break;
      const text = found.map(({ rule, text }) => `rule ${rule}: ${text}`).join("; ");
      if (text !== last) this.#log(`not yet: ${text}`);
      last = text;
      if (elapsedMs() < SETTLE_MS) continue;
      this.#report(found);
      return false;
    }
    this.#log(`converged after ${(elapsedMs() / 1_000).toFixed(1)} s`);
    return true;
  }

  /** Reports the failure of `work` as a violation. */
  async #attempt(work: () => Promise<unknown>): Promise<void> {
    try {
      await work();
    } catch (error) {
      const text = error instanceof TypeError ? error.stack! : reasonOf(error);
      this.#report([{ rule: "of the round", text }]);
    }
  }

  #enter(phase: string): void {
    this.#phase = phase;
    this.#log(`--- ${phase}`);
  }

  #report(found: readonly Violation[]): void {
    // After a signal, the round that was under way fails in the clean-up.
    if (this.#isOver) return;
    for (const { rule, text } of found) {
      const line = `VIOLATION in ${this.#phase}: rule ${rule} does not hold: ${text}`;
      this.violations.push(`${time(Date.now())}  ${line}`);
      this.#log(line);
    }
  }

  #log(text: string): void {
    if (this.#isOver) return;
    const line = `${time(Date.now())}  ${text}`;
    Deno.writeTextFileSync(`${this.#options.dir}/timeline.log`, `${line}\n`, { append: true });
    this.#options.print?.(line);
  }
}
