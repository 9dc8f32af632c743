/**
 * One volume on machines whose agents run the cores of `agent/storage/volumes/core/`, in the order in which the drivers do. Any node takes a
 * leased volume at any time, as if `node lost` were always wrong. The workload must never run on two machines, and never with the
 * copy of an older epoch after a newer one.
 *
 * @module
 */
import assert from "node:assert/strict";
import {
  copyState,
  endWait,
  firstValue,
  handOver,
  type Holding,
  nextCopy,
  remove,
  takeBack,
  takeOver,
} from "../../agent/storage/volumes/core/epochs.ts";
import {
  canFailOver,
  confirmedStamps,
  isConfirmed,
  leaseEndMs,
  waitMsOf,
} from "../../agent/storage/volumes/core/lease.ts";
import {
  changeRegister,
  majorityOf,
  type Outcome,
  readRegister,
  type Register,
  type Update,
  type Voter,
} from "../../agent/storage/volumes/core/register.ts";
import { type Electorate, nextVoters, wantedVoters } from "../../agent/storage/volumes/core/voter_choice.ts";
import { seededRandom } from "../../gossip/random.ts";
import {
  type Machine,
  type RegisterCanary,
  RegisterWorld,
  type SimCopy,
  type Task,
} from "./register_world.ts";

const [LEASE_MS, RESTART_LEASE_MS] = [25_000, 120_000];
/** Duration of a boot, milliseconds. No call lasts as long. */
const BOOT_MS = 5_000;
const FENCE_MS = 1_000;
/** Duration of the faults, and maximum time until the workload runs again afterwards, milliseconds. */
const [FAULTS_MS, HEALING_MS] = [1_800_000, 600_000];

export interface RegisterOptions {
  seed: number;
  canary?: RegisterCanary;
  /** Whether voters recover their votes after each start, and now and then return to a snapshot. */
  hasSnapshots?: boolean;
}

/** What has happened in a run. */
export interface RegisterReport {
  epochs: number;
  /** Number of times that the workload started with another copy than before. */
  handovers: number;
  voterChanges: number;
  fenced: number;
}

/** Runs faults and operations on three to six machines, and then lets the machines heal. Throws if a property is violated. */
export function runRegisterScenario(options: RegisterOptions): RegisterReport {
  return new Scenario(options).run();
}

class Scenario {
  readonly #world: RegisterWorld;
  readonly #report = { epochs: 0, handovers: 0, voterChanges: 0, fenced: 0 };
  /** Operations that an agent performs next, one at a time as under the lock of a volume. */
  readonly #orders = new Map<Machine, () => Task>();
  readonly #hasSnapshots: boolean;
  #mayFailOver = true;
  #served: SimCopy | undefined;

  constructor(options: RegisterOptions) {
    this.#hasSnapshots = options.hasSnapshots ?? false;
    this.#world = new RegisterWorld(seededRandom(options.seed), { ...options, nodes: 3 + options.seed % 4 });
  }

  run(): RegisterReport {
    const world = this.#world;
    const { machines, machines: [first], random } = world;
    for (const machine of machines) machine.agent = {};
    first.copy = {
      id: world.newId(),
      volumeId: "v",
      generation: 0,
      epoch: 1,
      isReleased: false,
      isLeased: false,
    };
    const voters = wantedVoters([], this.#electorate(first));
    const value = firstValue({ id: "v", name: "pg", createdAtMs: 0, ...holding(first, first.copy) }, voters);
    for (const machine of machines) world.learn(machine, value);
    for (const machine of machines) this.#boot(machine);
    this.#fence();
    world.loss = 0.2 * random.float() ** 2;
    while (world.nowMs < FAULTS_MS) {
      world.runFor(random.float() * 12_000);
      this.#disturb(this.#pick(machines));
      if (this.#hasSnapshots && random.int(16) === 0) this.#rollBack(this.#pick(machines));
    }
    this.#heal();
    const values = [...world.chosen.values()].sort((a, b) => a.version - b.version);
    for (const [i, after] of values.slice(1).entries()) {
      const ids = [values[i], after].map(({ voters }) => new Set(voters.map(({ id }) => id)));
      const changed = ids[0].symmetricDifference(ids[1]).size;
      assert(
        changed <= 2 && after.epoch >= values[i].epoch,
        `version ${after.version} does not follow its predecessor`,
      );
      if (changed > 0) this.#report.voterChanges++;
    }
    return { ...this.#report, epochs: this.#latest().epoch };
  }

  // ---- Faults and orders.

  #disturb(machine: Machine): void {
    const world = this.#world;
    const { random, machines } = world;
    const primary = machines.find(({ nodeId }) => nodeId === this.#latest().holder) ?? machine;
    const victim = random.int(2) === 0 ? primary : machine;
    const durationMs = random.float() * 70_000;
    const crash = (crashed: Machine) => {
      crashed.agent = undefined;
      world.after(durationMs * random.float(), () => crashed.agent === undefined && this.#boot(crashed));
    };
    const order = (to: Machine, task: () => Task) => this.#orders.set(to, task);
    const faults = [
      (each: Machine) => each.stalledUntilMs = Math.max(each.stalledUntilMs, world.nowMs + durationMs),
      (each: Machine) => each.wallSkewMs += (random.float() - 0.7) * 600_000,
      (each: Machine) => {
        if (each.stalledUntilMs > world.nowMs) return;
        each.stalledUntilMs = each.suspendedUntilMs = world.nowMs + durationMs;
        each.suspendedMs += durationMs;
      },
      crash,
      (each: Machine) => (each.workload = undefined, crash(each)),
    ];
    this.#pick<() => unknown>([
      () => machines.forEach((each) => each.side = random.int(2)),
      () => machines.forEach((each) => each.side = Number(each === victim)),
      ...Array(7).fill(() => machines.forEach((each) => each.side = 0)),
      ...faults.map((fault) => () => fault(victim)),
      ...faults.map((fault) => () => this.#losePrimary(primary, fault)),
      () => this.#empty(machine) && crash(machine),
      () => {
        if (machine.copy === undefined && machine.setAside.length > 0) {
          machine.copy = { ...this.#pick(machine.setAside) };
        }
      },
      () => this.#mayFailOver = random.int(2) > 0,
      () => order(primary, () => this.#extend(primary, crash)),
      ...Array(3).fill(() => order(primary, () => this.#move(primary, machine))),
      ...Array(3).fill(() => order(primary, () => this.#replaceVoter(primary, machine))),
      () => order(machine, () => this.#giveUp(machine)),
      ...Array(2).fill(() => order(machine, () => this.#restore(machine))),
      () => machines.forEach((each) => each !== primary && world.start(each, this.#contend(each))),
      ...this.#hasSnapshots ? [() => machines.forEach((each) => this.#boot(each))] : [],
    ])();
  }

  /** Lets a machine forget its votes on changes that some others have missed. All are reachable when it returns, and those propose. */
  #rollBack(machine: Machine): void {
    const world = this.#world;
    const { machines, random, loss } = world;
    const snapshot = machine.vote!;
    world.loss = 0;
    while (machines.some((each) => each.agent === undefined || each.stalledUntilMs > world.nowMs)) {
      world.runFor(1_000);
    }
    for (const each of machines) each.side = Number(each !== machine && random.int(3) === 0);
    const behind = machines.filter(({ side }) => side === 1);
    for (const each of machines) if (each.side === 0) world.start(each, this.#contend(each));
    world.runFor(random.float() ** 3 * 10_000);
    machine.agent = machine.workload = undefined;
    world.runFor(BOOT_MS);
    // The only voter of a value has nobody to learn from.
    const forgotten = [...world.chosen.values()].filter(({ version }) => version >= snapshot.chosen.version);
    const areReachable = machines.every((each) => each === machine || each.agent !== undefined);
    if (areReachable && forgotten.every(({ voters }) => voters.length > 1)) machine.vote = snapshot;
    for (const each of machines) each.side = 0;
    this.#boot(machine);
    for (const each of behind) world.start(each, this.#contend(each));
    world.runFor(BOOT_MS);
    world.loss = loss;
  }

  /** Cuts the holder off with a fault, in the middle of a call or a proposal. Another node then takes the volume. */
  #losePrimary(primary: Machine, fault: (machine: Machine) => void): void {
    const world = this.#world;
    const { machines, random } = world;
    const awaitsProposal = !this.#mayFailOver;
    this.#mayFailOver = true;
    for (const machine of machines) machine.side = 0;
    const isDue = () => awaitsProposal ? primary.vote!.accepted !== undefined : primary.calls > 0;
    for (let i = 0; i < 300 && !isDue(); i++) world.runFor(20);
    world.runFor(random.int(2) * 35);
    primary.side = 1;
    fault(primary);
    const other = this.#pick(machines.filter((machine) => machine !== primary));
    this.#orders.set(other, () => this.#restore(other));
    world.runFor(random.float() * 90_000);
    primary.side = 0;
  }

  /** Deletes the votes of a machine, unless the register would lose its majority. It gets any earlier value, as from a record. */
  #empty(machine: Machine): boolean {
    const world = this.#world;
    const proposed = world.machines.flatMap(({ vote }) => vote?.accepted?.value ?? []);
    const known = Math.max(
      ...world.machines.filter((each) => each !== machine).map(({ vote }) => vote!.chosen.version),
    );
    const left = ({ voters }: Register) =>
      voters.filter(({ id }) => world.machines.some((each) => each !== machine && each.voterId === id))
        .length;
    const current = [...world.chosen.values(), ...proposed].filter(({ version }) => version >= known);
    if (current.some((value) => left(value) < majorityOf(value))) return false;
    machine.vote = undefined;
    if (!world.has("emptied-voter-keeps-id")) machine.voterId = world.newId();
    world.learn(machine, this.#pick([...world.chosen.values()]));
    return true;
  }

  #heal(): void {
    const world = this.#world;
    world.loss = 0;
    this.#mayFailOver = true;
    const endMs = world.nowMs + HEALING_MS;
    const isServed = () => world.machines.some(({ workload }) => workload?.id === this.#latest().copyId);
    do {
      for (const machine of world.machines) machine.side = 0;
      const [first] = world.machines;
      if (this.#latest().holder === "") this.#orders.set(first, () => this.#restore(first));
      world.runFor(10_000);
      assert(world.nowMs < endMs, "the workload does not run after the faults have ended");
    } while (!isServed());
  }

  // ---- The machine.

  #fence(): void {
    const world = this.#world;
    for (const machine of world.machines) {
      const isAlive = machine.agent !== undefined && machine.stalledUntilMs <= world.nowMs;
      if (machine.workload === undefined || (world.has("agent-fences") && !isAlive)) continue;
      if (world.clockMs(machine) < machine.deadlineMs) continue;
      machine.workload = undefined;
      this.#report.fenced++;
    }
    this.#check();
    world.after(FENCE_MS, () => this.#fence());
  }

  #check(): void {
    const { machines, nowMs } = this.#world;
    // After a suspension, a workload runs until the next look of the fence.
    const running = machines.filter(({ workload, suspendedUntilMs }) =>
      workload && suspendedUntilMs + FENCE_MS <= nowMs
    );
    assert(running.length <= 1, `${running.map(({ nodeId }) => nodeId).join(" and ")} serve at ${nowMs} ms`);
    const copy = running.at(0)?.workload;
    if (copy === undefined || copy.id === this.#served?.id) return;
    assert(
      copy.epoch > (this.#served?.epoch ?? 0),
      `epoch ${copy.epoch} serves after ${this.#served?.epoch}`,
    );
    this.#served = copy;
    this.#report.handovers++;
  }

  // ---- The agent.

  #boot(machine: Machine): void {
    machine.agent = {};
    if (this.#hasSnapshots) machine.heard = new Set();
    this.#orders.delete(machine);
    this.#world.start(machine, this.#agent(machine));
  }

  *#agent(machine: Machine): Task {
    const world = this.#world;
    if (machine.copy !== undefined) yield* this.#read(machine);
    for (;;) {
      // The record of the volume arrives.
      if (world.random.int(4) === 0) {
        const other = this.#pick(world.machines);
        if (other.side === machine.side) world.learn(machine, other.vote!.chosen);
      }
      yield* world.recover(machine);
      const order = this.#orders.get(machine);
      this.#orders.delete(machine);
      if (order !== undefined) yield* order();
      if (machine.copy !== undefined) yield* this.#hold(machine, machine.copy);
      yield 2_000 + world.random.float() * 3_000;
    }
  }

  /** Sets a copy aside, or renews its lease and runs the workload with it. */
  *#hold(machine: Machine, copy: SimCopy): Task {
    const world = this.#world;
    const known = () => machine.vote!.chosen;
    const state = () => copyState(copy, { register: known(), nodeId: machine.nodeId });
    const isOwn = (value: Register) =>
      value.holder === machine.nodeId && (value.copyId === copy.id || world.has("any-copy-mounted"));
    const holds = (value: Register) => isOwn(value) && value.priorLeaseMs === 0;
    if (state() === "pending" && !(yield* this.#change(machine, (current) => current)).isCurrent) return;
    if (copy.isReleased && isOwn(known())) {
      if (!(yield* this.#change(machine, takeBack(holding(machine, copy)))).isCurrent) return;
      if (isOwn(known())) copy.isReleased = false;
    }
    if (!isOwn(known())) {
      machine.setAside.push(copy);
      machine.copy = machine.workload = undefined;
      return;
    }
    if (world.has("any-copy-mounted") && machine.workload === undefined) {
      machine.copy = copy = this.#pick([copy, ...machine.setAside]);
    }
    const taken = known();
    if (taken.priorLeaseMs > 0) {
      if (!world.has("no-wait")) yield waitMsOf(taken);
      yield* this.#change(machine, endWait(taken));
    }
    if (!holds(known()) || copy.isReleased) return;
    const wantedMs = this.#mayFailOver && canFailOver(known()) ? LEASE_MS : 0;
    const isLeased = () => copy.isLeased || known().leaseMs > 0;
    const endMs = isLeased() || wantedMs > 0 ? yield* this.#renew(machine, holds) : undefined;
    if (isLeased() && endMs === undefined) return;
    if (endMs !== undefined) {
      machine.deadlineMs = endMs;
      if (wantedMs > 0 ? known().leaseMs !== wantedMs : isLeased()) {
        if (wantedMs > 0 && !world.has("lease-not-on-disk")) copy.isLeased = true;
        const update: Update = (current) => holds(current) ? { ...current, leaseMs: wantedMs } : undefined;
        const { value, isCurrent } = yield* this.#change(machine, update);
        if (isCurrent && holds(value) && wantedMs === 0) copy.isLeased = false;
      }
    }
    if (!holds(known())) return;
    if (!isLeased()) machine.deadlineMs = Infinity;
    if (world.clockMs(machine) >= machine.deadlineMs) return;
    machine.workload = copy;
    this.#check();
  }

  /** Returns the new end of a lease; undefined if it is not renewed. */
  *#renew(machine: Machine, holds: (value: Register) => boolean): Task<number | undefined> {
    const world = this.#world;
    let value = machine.vote!.chosen;
    let askedMs = world.clockMs(machine);
    const answers = (yield {
      voters: value.voters,
      base: value,
      handle: ({ voterId, vote }) => [voterId, new Set(confirmedStamps([vote!], machine.nodeId))],
      isEnough: () => false,
    }) as [string, Set<string>][];
    if (!isConfirmed(value, new Map(answers))) {
      const outcome = yield* this.#read(machine);
      if (!outcome.isCurrent) return undefined;
      value = outcome.value;
    }
    if (world.has("lease-from-answer")) askedMs = world.clockMs(machine);
    return holds(value) ? leaseEndMs(value, { askedMs, leaseMs: LEASE_MS }) : undefined;
  }

  /** Extends the lease, and stops the agent. */
  *#extend(machine: Machine, stop: (machine: Machine) => void): Task {
    const { workload } = machine;
    if (workload === undefined || machine.deadlineMs === Infinity) return;
    const holds = ({ holder, copyId }: Register) => holder === machine.nodeId && copyId === workload.id;
    const [askedMs, leaseMs] = [this.#world.clockMs(machine), RESTART_LEASE_MS];
    const { value, isCurrent } = yield* this.#change(
      machine,
      (each) => holds(each) ? { ...each, leaseMs } : undefined,
    );
    if (isCurrent && holds(value)) machine.deadlineMs = leaseEndMs(value, { askedMs, leaseMs });
    stop(machine);
    yield 0;
  }

  *#move(from: Machine, to: Machine): Task {
    const world = this.#world;
    const { workload: source } = from;
    if (source === undefined || to.copy !== undefined || to.side !== from.side) return;
    const known = from.vote!.chosen;
    if (known.copyId !== source.id) return;
    const copy = { ...nextCopy(known, world.newId()), isReleased: false, isLeased: false };
    from.workload = undefined;
    if (!world.has("release-forgotten")) source.isReleased = true;
    world.learn(to, known);
    to.copy = copy;
    this.#orders.set(to, () => this.#apply(to, handOver(copy, { from: from.nodeId, to: holding(to, copy) })));
    yield world.random.float() * 20_000;
  }

  /** Continues with other data, as `node lost` does, or restores a volume that was given up. */
  *#restore(machine: Machine): Task {
    if (machine.copy !== undefined) return;
    const { value } = yield* this.#read(machine);
    if (machine.copy !== undefined) return;
    const copy = machine.copy = {
      ...nextCopy(value, this.#world.newId()),
      isReleased: false,
      isLeased: false,
    };
    const take = takeOver(value, holding(machine, copy));
    // Without a lease, only the operator can make sure that the holder is off.
    yield* this.#change(
      machine,
      (current) => current.leaseMs > 0 || current.holder === "" ? take(current) : undefined,
    );
  }

  /** Gives up a leased volume. The holder of any other would serve on while it is cut off. */
  *#giveUp(machine: Machine): Task {
    const known = machine.vote!.chosen;
    if (known.holder === machine.nodeId) return;
    yield* this.#change(
      machine,
      (current) => current.leaseMs > 0 ? remove(known, machine.nodeId)(current) : undefined,
    );
  }

  /** Changes the register without beginning an epoch, as an acknowledgement does. */
  #contend(machine: Machine): Task {
    const restoredAtMs = Number(this.#world.newId());
    return this.#apply(machine, (current) => ({ ...current, restoredAtMs }));
  }

  *#replaceVoter(machine: Machine, absent: Machine): Task {
    const electorate = this.#electorate(machine, absent);
    yield* this.#change(machine, (current) => {
      const voters = current.holder === machine.nodeId ? nextVoters(current.voters, electorate) : undefined;
      const isAlive = voters?.every((voter) => current.voters.includes(voter) || this.#exists(voter));
      return isAlive ? { ...current, voters: voters! } : undefined;
    });
  }

  #electorate(primary: Machine, absent?: Machine): Electorate {
    const others = this.#world.machines.filter((each) => each !== primary && each !== absent);
    const live = [primary, ...others].map(({ voterId: id, nodeId }) => ({ id, nodeId }));
    const stateOf = (voter: Voter) =>
      !this.#exists(voter) ? "gone" : live.some(({ id }) => id === voter.id) ? "live" : "absent";
    return { live, stateOf };
  }

  #exists({ id }: Voter): boolean {
    return this.#world.machines.some(({ voterId }) => voterId === id);
  }

  *#apply(machine: Machine, update: Update): Task {
    yield* this.#change(machine, update);
  }

  #change(machine: Machine, update: Update): Task<Outcome> {
    const proposer = this.#world.newId();
    return this.#world.operate(machine, changeRegister(machine.vote!.chosen, { proposer, update }));
  }

  #read(machine: Machine): Task<Outcome> {
    return this.#world.operate(machine, readRegister(machine.vote!.chosen, this.#world.newId()));
  }

  #latest(): Register {
    const { chosen } = this.#world;
    return chosen.get(Math.max(...chosen.keys()))!;
  }

  #pick<T>(items: readonly T[]): T {
    return items[this.#world.random.int(items.length)];
  }
}

function holding({ nodeId }: Machine, { id }: SimCopy): Holding {
  return { holder: nodeId, holderName: nodeId, copyId: id };
}
