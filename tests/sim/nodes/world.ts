import assert from "node:assert/strict";
import { MOVE_PEER_MS } from "../../../agent/storage/mirrors/repairs.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import type { MemoryBlockStore } from "../../../runtime/mirror/testing/memory_store.ts";
import { PortProber } from "../../../runtime/network/probe/port_prober.ts";
import { Database, NO_WAIT_MS, VOLUME } from "./database.ts";
import { Machine } from "./machine.ts";
import { leap } from "./os/clock.ts";
import { DISK_BYTES } from "./os/disk.ts";
import { type Host, MTU } from "./os/host.ts";
import { between, shuffled } from "./os/random.ts";
import { scheduler } from "./os/scheduler.ts";
import { record, seconds, timelineLog } from "./timeline.ts";

/** Time in which a cluster without faults must repair itself, and for which it must then be calm; milliseconds. */
export const [REPAIR_MS, CALM_MS] = [90_000, 10_000];

/** By how much the clocks of the machines are wrong from the start, milliseconds. */
const CLOCK_OFFSETS_MS = [0, 420_000, -180_000];

export interface WorldOptions {
  copies: number;
  minCopies: number;
  /** Whether the timeline has the agents' messages of the level `debug`. */
  isVerbose: boolean;
}

/** The machines of a whole volume. With three copies, `third` is a mirror too. */
export type Roles = Record<"holder" | "mirror" | "third", Machine>;

// The real one has its sockets from the C library. Only joins and the advice of `check` on firewalls depend on it.
PortProber.prototype.probe = () => Promise.resolve("open");

/** Three machines, an application with a mirrored database, and its operator. */
export class World {
  readonly machines: Machine[];
  readonly database: Database;
  /** Whether the operator has stopped the database, which is no outage. */
  isStopped = false;
  /** What a story leaves to do once its fault has ended. */
  afterRound: (() => Promise<void>) | undefined;
  #version = 0;
  #sizeMib = 16;
  /** Until when the latest move to a machine without a copy entitles the volume to an extra one, by the scheduler's clock. */
  #extraCopyUntilMs = 0;

  constructor(readonly options: WorldOptions) {
    const hosts: Host[] = [], dataPaths = new Set<MemoryBlockStore>();
    const program = (machine: Machine, terminated: AbortSignal) => this.database.serve(machine, terminated);
    this.machines = ["n1", "n2", "n3"].map((name) =>
      new Machine(name, { hosts, dataPaths, program, log: timelineLog(name, options) })
    );
    this.database = new Database(this.machines, options);
  }

  /** Forms the cluster with join tokens, and deploys the application. */
  async start(): Promise<void> {
    const [first] = this.machines;
    shuffled(this.machines).forEach((machine, at) => machine.stepClock(CLOCK_OFFSETS_MS[at]));
    for (const machine of this.machines) {
      if (machine !== first) {
        const [joinToken, address] = JSON.parse((await first.run("node join-token create --json")).out).join
          .split(
            "@",
          );
        machine.joining = { joinToken, joins: [address] };
      }
      machine.start();
      await this.until(`${machine.name} has joined`, () => machine.isReady);
    }
    await this.pass(CALM_MS);
    assert(await this.deploy(first), "the first deploy fails");
  }

  /** Lets a random time between these two pass. */
  pass(minMs: number, maxMs = minMs): Promise<void> {
    return sleep(between(minMs, maxMs));
  }

  /** Lets a long time pass in no time. Leases and the client's waits do not count it. */
  leap(ms: number): void {
    record("world", `* ${Math.round(ms / 3_600_000)} hours pass`);
    leap(ms);
    for (const machine of this.machines) machine.ageGoneMembers(ms);
  }

  /** Waits for what a cluster without faults must achieve. */
  async until(claim: string, isTrue: () => boolean, { everyMs = 500 } = {}): Promise<void> {
    for (const endMs = scheduler.nowMs + REPAIR_MS; !isTrue(); await sleep(everyMs)) {
      assert(scheduler.nowMs < endMs, `not within ${seconds(REPAIR_MS)}: ${claim}`);
    }
  }

  /** Runs a command as the operator, and reports whether it has succeeded. */
  async operate(machine: Machine, line: string): Promise<boolean> {
    record("operator", `${machine.name}$ hypercore ${line}`);
    const { code, out, err } = await machine.run(line);
    record("operator", `${err}${out}exit code ${code}`);
    return code === 0;
  }

  /** Deploys the next version of the database. */
  deploy(machine: Machine): Promise<boolean> {
    const { copies, minCopies } = this.options;
    // Three copies with a minimum of two are what `copies: 2` alone gives. No fault may lower that minimum.
    const settings = copies === 3 && minCopies === 2 ? { copies: 2 } : { copies, min_copies: minCopies };
    const compose = {
      name: "shop",
      services: {
        db: { image: `db:${++this.#version}`, restart: "always", volumes: ["pg:/data"], ports: ["80"] },
      },
      volumes: { pg: { "x-hypercore": { ...settings, size: `${this.#sizeMib}m` } } },
    };
    machine.disk.put("/compose.yaml", JSON.stringify(compose));
    return this.operate(machine, "deploy --yes");
  }

  /** Enlarges the database's volume. */
  grow(machine: Machine): Promise<boolean> {
    return this.operate(machine, `volume set ${VOLUME} --size ${this.#sizeMib += 16}m`);
  }

  /** Moves the database to another machine. */
  move(machine: Machine, target: Machine): Promise<boolean> {
    const moved = this.operate(machine, `move shop/db.1 --to ${target.name}`);
    if (this.database.copies.includes(target)) return moved;
    const allowExtraCopy = () => this.#extraCopyUntilMs = scheduler.nowMs + MOVE_PEER_MS;
    // The command never ends if its machine loses power.
    allowExtraCopy();
    return moved.finally(allowExtraCopy);
  }

  /** Ends all faults, and waits until the database has served with all its copies for a while. A move leaves an extra copy at first. */
  async heal({ allowsExtraCopy = false } = {}): Promise<void> {
    record("world", "* all faults end");
    for (const machine of this.machines) {
      machine.loss = 0;
      machine.maxFrameBytes = MTU;
      machine.disk.failure = machine.containerd.hangs = undefined;
      machine.severed.clear();
      machine.unheard.clear();
      Object.assign(machine.disk, { hangs: false, hasMuchData: false, freeBytes: DISK_BYTES / 2 });
      machine.start();
      machine.dataPath.isCutOff = false;
      Object.assign(machine.containers, { failsStarts: false, failedStarts: 0 });
      machine.runtimeCheck.failure = undefined;
    }
    if (!allowsExtraCopy && scheduler.nowMs < this.#extraCopyUntilMs) {
      await this.#untilWhole({ allowsExtraCopy: true });
      await this.pass(Math.max(0, this.#extraCopyUntilMs - scheduler.nowMs));
    }
    await this.#untilWhole({ allowsExtraCopy });
  }

  async #untilWhole({ allowsExtraCopy }: { allowsExtraCopy: boolean }): Promise<void> {
    const { machines, database } = this;
    let problemMs = scheduler.nowMs;
    await this.until("the database serves with all its copies", () => {
      const extra = database.copies.length - this.options.copies;
      const isWhole = database.waitMs < NO_WAIT_MS && (allowsExtraCopy ? extra >= 0 : extra === 0);
      if (!isWhole || !machines.every(({ isReady }) => isReady)) problemMs = scheduler.nowMs;
      return scheduler.nowMs - problemMs >= CALM_MS && database.steadyMs >= CALM_MS;
    });
  }

  /** Returns the machines by what they do for the volume now. */
  roles(): Roles {
    const { machines, database } = this;
    const rank = (each: Machine) =>
      Number(each === database.primary) + Number(database.copies.includes(each));
    const [third, mirror, holder] = shuffled(machines).sort((a, b) => rank(a) - rank(b));
    return { holder, mirror, third };
  }
}
