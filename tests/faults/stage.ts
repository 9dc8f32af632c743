import { setTimeout } from "node:timers/promises";
import { type Harm, HARMS, type Health, isHealthy } from "./availability.ts";
import { type FaultName, FAULTS, type Heal } from "./faults.ts";
import type { Lab } from "./lab.ts";
import { allEnded, type Machines } from "./machines.ts";
import { nodeName, type Violation } from "./model.ts";
import { type Action, describe } from "./schedule.ts";

/** Time in which a service must return while a fault lasts, milliseconds. An agent alone may stay away for 120 s. */
const RETURN_MS = 180_000;
const POLL_MS = 1_000;

/** A fault of some nodes, with its name for the timeline. */
interface Damage {
  name: string;
  nodes: readonly number[];
  harm: Harm;
}

/** Receives what happens in a round. */
export interface Reporter {
  log(text: string): void;
  report(violations: readonly Violation[]): void;
}

/** One round in a lab: begins and ends its faults, remembers whom they have harmed, and checks that services answer meanwhile. */
export class Stage {
  /** Number of actions so far. */
  actions = 0;
  readonly #begun: Damage[] = [];
  readonly #lasting = new Map<Damage, Heal>();

  constructor(readonly lab: Lab, readonly reporter: Reporter) {}

  get machines(): Machines {
    return this.lab.machines;
  }

  /** Number of faults so far. */
  get faults(): number {
    return this.#begun.length;
  }

  /** The harms of all faults so far, including those that have ended. */
  get health(): Health {
    return this.#healthWith(this.#begun);
  }

  /** Performs an action, and logs it with its outcome. */
  async act(action: Action): Promise<void> {
    const { lab, reporter: { log } } = this, text = describe(action);
    if (action.kind === "fault") return await this.suffer(action.name, action);
    if (!lab.canDo(action)) return log(`${text}: skipped, no such workload`);
    log(text);
    this.actions++;
    try {
      log(`${text} → ${await lab.perform(action)}`);
    } catch (error) {
      throw new Error(`Cannot ${text}: ${error}`, { cause: error });
    }
  }

  /** Begins a fault. It lasts until the result or {@linkcode healAll} is called. */
  begin(name: FaultName, node: number): Promise<() => Promise<void>> {
    const { harm, begin } = FAULTS[name];
    if (harm === "slow" || name === "30 % loss") this.lab.services.excuseUnsynced();
    return this.cause({ name, nodes: [node], harm }, () => begin(this.machines, node));
  }

  /** Begins a fault, and ends it after a time. */
  async suffer(name: FaultName, { node, forMs }: { node: number; forMs: number }): Promise<void> {
    const heal = await this.begin(name, node);
    await setTimeout(forMs);
    await heal();
  }

  /** Like {@linkcode begin}, for a fault that the caller defines. */
  async cause(damage: Damage, begin: () => Heal | Promise<Heal>): Promise<() => Promise<void>> {
    if (this.machines.isClosed) throw new Error("the run has ended");
    this.note(damage);
    this.#lasting.set(damage, await begin());
    return () => this.#heal(damage);
  }

  /** Records a fault that the caller begins and ends. */
  note(damage: Damage): void {
    this.reporter.log(describeDamage(damage));
    this.#begun.push(damage);
  }

  /** Cuts the power of all nodes at one moment. Each boots after its own time, milliseconds. */
  async blackOut(offMs: (node: number) => number): Promise<void> {
    const { machines } = this, nodes = machines.indexes;
    this.note({ name: "power cut", nodes, harm: "machine" });
    await machines.powerOff(nodes);
    await allEnded(nodes.map(async (node) => {
      await setTimeout(offMs(node));
      this.reporter.log(`${nodeName(node)} boots`);
      await machines.powerOn(node);
    }));
  }

  async healAll(): Promise<void> {
    await allEnded([...this.#lasting.keys()].map((damage) => this.#heal(damage)));
  }

  /** Waits until each service that must answer in spite of the lasting faults has confirmed a new write. Reports those that do not. */
  async expectAnswers(): Promise<void> {
    const { services, cordoned } = this.lab, sinceMs = Date.now();
    const lasting = [...this.#lasting.keys()], health = { ...this.#healthWith(lasting), cordoned };
    const stopped = lasting.flatMap(({ name, nodes }) => name === "stopped agent" ? nodes : []);
    const via = health.members.find((node) => isHealthy(node, health))!;
    // One fault alone is no excuse for a copy that has left the set on a healthy node.
    const mayHaveChanged = this.#begun.filter(({ harm }) => harm !== "slow").length > 1;
    for (;;) {
      await setTimeout(POLL_MS);
      const { due, excused } = await services.findSilent({ sinceMs, health, stopped, via, mayHaveChanged });
      if (due.length > 0 && Date.now() - sinceMs < RETURN_MS) continue;
      if (excused.length > 0) this.reporter.log(`need not answer: ${excused.join("; ")}`);
      return this.reporter.report(due.map((text) => ({
        rule: "of liveness",
        text: `no answer for ${RETURN_MS / 1_000} s while the fault lasts: ${text}`,
      })));
    }
  }

  async #heal(damage: Damage): Promise<void> {
    const heal = this.#lasting.get(damage);
    if (heal === undefined) return;
    this.#lasting.delete(damage);
    this.reporter.log(`end of ${describeDamage(damage)}`);
    await heal();
  }

  #healthWith(damages: readonly Damage[]): Health {
    const worstLast = damages.toSorted((a, b) => HARMS.indexOf(a.harm) - HARMS.indexOf(b.harm));
    const harms = new Map(worstLast.flatMap(({ nodes, harm }) => nodes.map((node) => [node, harm] as const)));
    return { members: this.machines.indexes, harms };
  }
}

function describeDamage({ name, nodes }: Damage): string {
  return `${name} on ${nodes.map(nodeName).join("+")}`;
}
