import assert from "node:assert/strict";
import { copiesOf, mirrorsInSync } from "../../agent/storage/volumes/core/mirroring.ts";
import type { Register } from "../../agent/storage/volumes/core/register.ts";
import { seededRandom } from "../../gossip/random.ts";
import { chance, type MirrorCanary, type MirrorPolicy, type MirrorRun } from "./mirror_agent.ts";
import { MirrorDisks } from "./mirror_disks.ts";
import { createVolume, cutPower, startAgent } from "./mirror_machines.ts";
import { MirrorSnapshots } from "./mirror_snapshots.ts";
import { type Machine, RegisterWorld } from "./register_world.ts";

/** Durations of the faults, of the calm in which a volume must become whole, and of a step of the data path; milliseconds. */
const [STORM_MS, CALM_MS, STEP_MS] = [240_000, 60_000, 50];
/** Number of times that a machine of a whole volume returns from a snapshot. */
const ROLLBACKS = 8;

/**
 * Runs a volume with two or three copies on three to five machines through crashes, stalls, power cuts, partitions and lost messages,
 * while mirrors take over at any time. Then machines return from snapshots: one at a time, and at last while the other copies are away.
 * Throws if a rule is broken, or if the volume is not whole after each of these.
 */
export function runMirrorScenario(
  { seed, minCopies, canary }: { seed: number; minCopies?: number; canary?: MirrorCanary },
) {
  const world = new RegisterWorld(seededRandom(seed), { nodes: 3 + seed % 3 });
  const disks = new MirrorDisks(world, minCopies);
  const run: StormRun = {
    world,
    disks,
    canary,
    isStormy: true,
    policyOf: (machine) => recklessPolicy(run, machine),
  };
  const scenario = new Scenario(run, 2 + seed % 2);
  scenario.storm();
  for (let count = 0; count < ROLLBACKS; count++) scenario.rollBackOne();
  scenario.rollBackUnseen();
  return { takeovers: scenario.takeovers, setAside: disks.setAside.length };
}

class Scenario {
  takeovers = 0;
  readonly #snapshots: MirrorSnapshots;
  #latest: Register;

  constructor(readonly run: StormRun, readonly wanted: number) {
    createVolume(run, wanted);
    this.#latest = run.world.chosen.get(1)!;
    this.#snapshots = new MirrorSnapshots(run.disks);
  }

  storm(): void {
    this.#pass(STORM_MS);
    this.run.isStormy = false;
    this.run.world.loss = 0;
    this.#pass(CALM_MS);
    this.#requireWhole(0);
  }

  /** No write may be lost, also if the volume was unmounted, a mirror takes over, or the holder's agent crashes during the repair. */
  rollBackOne(): void {
    const { run, run: { world: { random }, disks } } = this;
    const [holder, ...mirrors] = this.#machines(), machine = [holder, ...mirrors][random.int(this.wanted)];
    run.isStopped = random.float() < 0.5;
    // The front end dies, so that nothing drops a mirror before the next mount.
    if (run.isStopped && random.float() < 0.5) disks.mounts.delete(holder);
    if (run.isStopped) this.#pass(2_000);
    this.#restore(machine);
    if (machine === holder && random.float() < 0.3) run.successor = mirrors[0];
    this.#pass(random.int(3_000));
    run.successor = undefined;
    run.isStopped = false;
    startAgent(run, machine);
    for (let crashes = random.int(4); crashes > 0; crashes--) {
      this.#pass(random.int(1_200));
      holder.agent = undefined;
      startAgent(run, holder);
    }
    this.#requireWhole();
    assert.equal(this.#latest.restoredAtMs, 0, "a loss is announced without need");
  }

  /** A copy from a snapshot may become the volume. What that lacks must be set aside. */
  rollBackUnseen(): void {
    const { run, run: { world: { random }, disks } } = this;
    const all = this.#machines(), machine = all[random.int(this.wanted)];
    disks.isBeyondLimit = true;
    for (const each of all) cutPower(run, each);
    this.#restore(machine);
    run.successor = machine;
    startAgent(run, machine);
    const others = all.filter((each) => each !== machine);
    // They only vote.
    for (const each of others) each.agent = {};
    this.#pass(5_000);
    run.successor = undefined;
    for (const each of others) {
      each.agent = undefined;
      startAgent(run, each);
    }
    this.#requireWhole();
    disks.checkLoss(disks.files.get(this.#latest.copyId)!);
  }

  /** Returns the machines with copies in sync, the holder first. */
  #machines(): Machine[] {
    const ids = [this.#latest.copyId, ...mirrorsInSync(this.#latest).map(({ id }) => id)];
    return ids.map((id) => this.run.disks.files.get(id)!.machine);
  }

  #restore(machine: Machine): void {
    cutPower(this.run, machine);
    this.#snapshots.restore(machine);
  }

  /** Checks that writes are confirmed on the wanted number of copies, at the latest after `limitMs`. */
  #requireWhole(limitMs = CALM_MS): void {
    const { world, disks } = this.run, endMs = world.nowMs + limitMs;
    for (;;) {
      const before = disks.confirmations, copies = copiesOf(this.#latest);
      this.#pass(40 * STEP_MS);
      const isRepaired = copies.length === this.wanted && copies === copiesOf(this.#latest) &&
        copies.every(({ isInSync }) => isInSync);
      if (isRepaired && disks.confirmations > before) return;
      assert(world.nowMs < endMs, isRepaired ? "writes still wait" : "copies are not repaired");
    }
  }

  #pass(durationMs: number): void {
    const { run, run: { world, disks } } = this;
    for (let ms = 0; ms < durationMs; ms += STEP_MS) {
      world.runFor(STEP_MS);
      disks.step();
      for (let next; (next = world.chosen.get(this.#latest.version + 1)) !== undefined; this.#latest = next) {
        if (run.isStormy && next.holder !== this.#latest.holder) this.takeovers++;
      }
      disks.check(this.#latest);
      if (world.random.float() < 0.1) this.#snapshots.take();
      if (run.isStormy && world.random.float() < 0.02) injectFault(run);
    }
  }
}

/** A run in which a machine can be told to take over. */
type StormRun = MirrorRun & { successor?: Machine };

/** Returns a policy that acts on any suspicion, and during a storm also without one. */
function recklessPolicy(run: StormRun, machine: Machine): MirrorPolicy {
  return {
    wantsVolume: () => chance(run, 0.03) || run.successor === machine,
    isUsable: () => !chance(run, 0.1),
    hasFailed: (mounted, link) => !run.disks.reaches(mounted, link) || chance(run, 0.02),
    endsShortMount: () => !chance(run, 0.5),
  };
}

function injectFault(run: MirrorRun): void {
  const { world, world: { random, machines }, disks } = run;
  const pick = <T>(items: readonly T[]) => items[Math.floor(random.float() * items.length)];
  const machine = pick(machines), durationMs = random.float() ** 2 * 15_000;
  const files = [...disks.files.values()].filter((file) => file.machine === machine);
  const killAgent = () => {
    machine.agent = undefined;
    world.after(durationMs, () => startAgent(run, machine));
  };
  const reboot = () => {
    killAgent();
    cutPower(run, machine);
  };
  const isolate = () => {
    machine.side = 1;
    world.after(durationMs, () => machine.side = 0);
  };
  const stall = () => machine.stalledUntilMs = world.nowMs + durationMs;
  const killExports = () => files.forEach((file) => file.key = undefined);
  pick([killAgent, killExports, reboot, isolate, stall, () => world.loss = pick([0, 0, 0.05, 0.2])])();
}
