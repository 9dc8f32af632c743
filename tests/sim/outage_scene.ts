import assert from "node:assert/strict";
import { workloadEndMs } from "../../agent/storage/volumes/core/lease.ts";
import { copiesOf, isInSyncOn } from "../../agent/storage/volumes/core/mirroring.ts";
import type { Register } from "../../agent/storage/volumes/core/register.ts";
import { LEASE_MS } from "../../agent/storage/volumes/leases.ts";
import { seededRandom } from "../../gossip/random.ts";
import { MirrorDisks, type SimMount } from "./mirror_disks.ts";
import { createVolume, cutPower, startAgent } from "./mirror_machines.ts";
import { type OutageCanary, type OutageRun, TimedPolicy } from "./outage_policy.ts";
import { type Machine, RegisterWorld } from "./register_world.ts";

/** Duration of a step of the data path, and the time in which a healthy cluster must make its volume whole; milliseconds. */
const [STEP_MS, REPAIR_MS] = [50, 90_000];

export interface OutageOptions {
  seed: number;
  copies: number;
  minCopies: number;
  bug?: OutageCanary;
}

/** The machines of a whole volume. With three copies, `third` is a mirror too. */
export type Roles = Record<"holder" | "mirror" | "third", Machine>;

/** Three machines with a mirrored workload, their watchdogs, and a client that writes all the time. */
export class OutageScene {
  readonly run: OutageRun;
  /** The client's longest wait, and the number of the workload's starts, since the last {@linkcode heal}. */
  seen = { waitMs: 0, starts: 0 };
  readonly #mountedMs = new Map<SimMount, number>();
  #confirmedMs = 0;
  #latest: Register;

  constructor(readonly options: OutageOptions) {
    const world = new RegisterWorld(seededRandom(options.seed), { nodes: 3 });
    this.run = {
      world,
      disks: new MirrorDisks(world, options.minCopies),
      isStormy: false,
      bug: options.bug,
      policies: new Map(),
      left: new Set(),
      off: new Set(),
      policyOf: (machine) => new TimedPolicy(this.run, machine),
    };
    for (const machine of world.machines) machine.deadlineMs = 0;
    createVolume(this.run, options.copies);
    this.#latest = world.chosen.get(1)!;
  }

  start(machine: Machine): void {
    startAgent(this.run, machine);
  }

  crash(machine: Machine): void {
    machine.agent = undefined;
  }

  stop(machine: Machine): void {
    this.crash(machine);
    this.run.left.add(machine);
  }

  powerOff(machine: Machine): void {
    cutPower(this.run, machine);
    this.run.off.add(machine);
  }

  /** Lets a random time between these two pass. Throws if a rule of safety is broken. */
  pass(minMs: number, maxMs = minMs): void {
    const { world, disks } = this.run;
    for (const endMs = world.nowMs + minMs + world.random.float() * (maxMs - minMs); world.nowMs < endMs;) {
      const { confirmations } = disks;
      world.runFor(STEP_MS);
      this.#stallLossyLinks();
      disks.step();
      while (world.chosen.has(this.#latest.version + 1)) {
        this.#latest = world.chosen.get(this.#latest.version + 1)!;
      }
      disks.check(this.#latest);
      for (const [machine, mount] of disks.mounts) this.#watch(machine, mount);
      this.seen.waitMs = Math.max(this.seen.waitMs, world.nowMs - this.#confirmedMs);
      if (disks.confirmations > confirmations) this.#confirmedMs = world.nowMs;
    }
  }

  /** Ends all faults, and waits until the volume is whole. */
  heal(): Roles {
    const { world, world: { machines } } = this.run, endMs = world.nowMs + REPAIR_MS;
    for (const machine of machines) this.start(Object.assign(machine, { side: 0, loss: 0 }));
    let before: Register | undefined;
    while (before !== this.#latest || !this.#isWhole) {
      assert(world.nowMs < endMs, "the volume is not repaired");
      before = this.#latest;
      this.pass(10_000);
    }
    this.seen = { waitMs: 0, starts: 0 };
    const rank = ({ nodeId }: Machine) =>
      Number(this.#latest.holder === nodeId) + Number(isInSyncOn(this.#latest, nodeId));
    const [third, mirror, holder] = machines.toSorted((a, b) => rank(a) - rank(b));
    return { holder, mirror, third };
  }

  get #isWhole(): boolean {
    const copies = copiesOf(this.#latest);
    return copies.length === this.options.copies && copies.every(({ isInSync }) => isInSync) &&
      this.run.world.nowMs - this.#confirmedMs < 1_000;
  }

  /** Runs a machine's watchdog. A replaced holder confirms no write, but its clients could read old data for as long as it runs. */
  #watch(machine: Machine, mount: SimMount): void {
    const { world: { nowMs }, disks: { mounts }, bug } = this.run;
    if (!this.#mountedMs.has(mount)) {
      this.#mountedMs.set(mount, nowMs);
      this.seen.starts++;
    }
    let heartbeatSentMs = mount.answeredMs;
    if (bug === "only-majority-renews") heartbeatSentMs = this.#mountedMs.get(mount)!;
    if (bug === "unanswered-write-renews") heartbeatSentMs = nowMs;
    const isOver = nowMs >= workloadEndMs([{ majorityEndMs: machine.deadlineMs, heartbeatSentMs }], LEASE_MS);
    if (isOver && (bug !== "agent-fences" || machine.agent !== undefined)) return void mounts.delete(machine);
    for (const other of mounts.values()) {
      const replacedMs = other.epoch > mount.epoch ? this.#mountedMs.get(other) ?? nowMs : nowMs;
      assert(nowMs - replacedMs <= LEASE_MS, "a replaced holder outlives its lease");
    }
  }

  /** TCP turns the loss of packets into stalls of a few seconds, with moments of progress between them. */
  #stallLossyLinks(): void {
    const { world: { machines, random }, disks: { stalled } } = this.run;
    for (const machine of machines) {
      if (machine.loss === 0 || random.float() < STEP_MS / 3_000) stalled.delete(machine);
      else if (random.float() < STEP_MS / 500) stalled.add(machine);
    }
  }
}
