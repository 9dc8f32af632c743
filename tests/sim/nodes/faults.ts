import assert from "node:assert/strict";
import { MACHINE_PROBE_MS, PROXY_PROBE_MS } from "../../../agent/cluster/core/limits.ts";
import { AGENT_GRACE_MS } from "../../../agent/spec/failover.ts";
import { STALLED_MS } from "../../../agent/storage/mirrors/workload_states/stall_watch.ts";
import { mirrorsInSync } from "../../../agent/storage/volumes/core/mirroring.ts";
import { BLOCK_BYTES } from "../../../runtime/mirror/contract.ts";
import { OF_AILING_MACHINES } from "./ailments.ts";
import { OF_DAMAGE, removeKeptCopies } from "./damage_faults.ts";
import { NO_WAIT_MS, VOLUME } from "./database.ts";
import { blockDrain, interruptDrains } from "./drains.ts";
import { interruptDatabaseMoves, interruptWebMoves } from "./interrupted_moves.ts";
import { OF_DEPENDENCIES } from "./dependency_faults.ts";
import { OF_ELIGIBILITY } from "./eligibility_faults.ts";
import { OF_HOME_NODES } from "./home_node_faults.ts";
import { FOR_DAYS } from "./long_faults.ts";
import type { Machine } from "./machine.ts";
import { missPingsInDatabaseMoves, missPingsInWebMoves } from "./missed_pings.ts";
import { between, shuffled } from "./os/random.ts";
import { OF_SNAPSHOTS } from "./snapshot_faults.ts";
import { OF_WORKERS } from "./worker_faults.ts";
import type { Roles, World, WorldOptions } from "./world.ts";
import { interruptRestores } from "./interrupted_restores.ts";

/** Longest waits of a client: for a planned restart, for a failover or a dropped mirror, and on a bad link or disk; milliseconds. */
export const [PLANNED_MS, BRIEF_MS, AILING_MS] = [10_000, 25_000, 50_000];
/** Time in which an update or a move takes its steps, milliseconds. */
const CHANGE_MS = 1_500;
const CLOCK_STEP_MS = 3_600_000;

/** A fault or an operation, and what the client may notice of it. */
export interface Fault {
  /** Infinity if the database may stay down until the fault ends. */
  maxWaitMs: number;
  /** How often the database may start anew; by default any number. */
  maxStarts?: number;
  /** Other bounds if `min_copies` needs all copies, so that the loss of a mirror ends the database. */
  withoutSpareCopy?: Pick<Fault, "maxWaitMs" | "maxStarts">;
  /** The machines whose copies must get every write, if they have one. */
  keeps?: (keyof Roles)[];
  /** Whether each stop of the database is planned, so that it must also keep what it has not synced. */
  keepsUnsynced?: boolean;
  /** Whether the bounds hold for a volume with these settings; by default for all. */
  appliesTo?(options: WorldOptions): boolean;
  /** Whether no running agent can tell the fault from an outage, so that an incident is only an upper bound. */
  isUnwatched?(options: WorldOptions): boolean;
  story(world: World, roles: Roles): unknown;
}

const UNNOTICED = { maxWaitMs: NO_WAIT_MS, maxStarts: 0, keeps: ["mirror", "third"] } satisfies Partial<
  Fault
>;
const MIRROR_DROPPED = {
  maxWaitMs: BRIEF_MS,
  maxStarts: 0,
  withoutSpareCopy: { maxWaitMs: BRIEF_MS, maxStarts: 1 },
  keeps: ["third"],
} satisfies Partial<
  Fault
>;
/** If the node of a needed mirror is alive, writes wait for the time of a lease before another node gets a copy. */
const LIVE_MIRROR_DROPPED = { ...MIRROR_DROPPED, withoutSpareCopy: { maxWaitMs: 45_000, maxStarts: 1 } };
const FAILOVER = { maxWaitMs: BRIEF_MS, maxStarts: 1 } satisfies Partial<Fault>;
const PLANNED = { maxWaitMs: PLANNED_MS, maxStarts: 1, keepsUnsynced: true } satisfies Partial<Fault>;

const OF_MACHINES = {
  "the holder dies": { ...FAILOVER, story: (_, { holder }) => holder.powerOff() },
  "a mirror dies": { ...MIRROR_DROPPED, story: (_, { mirror }) => mirror.powerOff() },
  "the holder dies, and the database is updated": {
    ...FAILOVER,
    maxStarts: 2,
    async story(world, { holder, third }) {
      holder.powerOff();
      await world.pass(AILING_MS);
      assert(await world.deploy(third), "the update fails");
    },
  },
  "clocks jump during an outage": {
    ...FAILOVER,
    maxWaitMs: AILING_MS,
    async story(world, { holder, mirror, third }) {
      holder.disk.hangs = true;
      await world.pass(STALLED_MS + 1_000, STALLED_MS + 3_000);
      holder.powerOff();
      const [ahead, behind] = shuffled([mirror, third]);
      ahead.stepClock(CLOCK_STEP_MS);
      behind.stepClock(-CLOCK_STEP_MS);
    },
  },
  "the holder shuts down without a hand-over": {
    ...FAILOVER,
    async story(world, { holder }) {
      await holder.stopAgent();
      await world.pass(0, AGENT_GRACE_MS / 2);
      holder.powerOff();
    },
  },
  "the machines reboot in turn": {
    maxWaitMs: AILING_MS,
    story: (world) =>
      inAnyOrder(world, async (machine) => {
        machine.powerOff();
        await world.pass(0, 30_000);
        machine.start();
        await world.pass(AILING_MS);
      }),
  },
  "the holder and a mirror die": {
    maxWaitMs: Infinity,
    async story(world, { holder, mirror }) {
      for (const machine of shuffled([holder, mirror])) {
        machine.powerOff();
        await world.pass(0, 12_000);
      }
    },
  },
  "a mirror loses power just before the holder": {
    maxWaitMs: AILING_MS,
    async story(world, { holder, mirror }) {
      mirror.powerOff();
      // Long enough for a write that only the holder gets, and too short for a drop.
      await world.pass(1_000, 2_000);
      holder.powerOff();
      for (const machine of [mirror, holder]) machine.start();
    },
  },
  "all machines lose power": {
    maxWaitMs: Infinity,
    async story(world) {
      for (const machine of world.machines) machine.powerOff();
      await inAnyOrder(world, (machine) => machine.start());
    },
  },
} satisfies Record<string, Fault>;

/** While these last, no comparison of whole copies ends. */
const WITH_MUCH_DATA = {
  "the holder of much data dies": {
    ...FAILOVER,
    keeps: ["mirror", "third"],
    appliesTo: ({ copies }) => copies === 3,
    async story(world, { holder, mirror }) {
      addMuchData(world);
      holder.severed.add(mirror);
      // Long enough for a write that only one mirror gets, and too short for a drop.
      await world.pass(1_000, 2_000);
      holder.powerOff();
    },
  },
  "the holder of much data reboots at once": {
    ...FAILOVER,
    keeps: ["mirror", "third"],
    appliesTo: ({ copies, minCopies }) => minCopies < copies,
    story: (world, { holder }) => rebootWithMuchData(world, [holder]),
  },
  "the holder's comparison ends during the failover": {
    ...FAILOVER,
    maxStarts: 2,
    async story(world, { holder }) {
      holder.disk.hasMuchData = true;
      holder.powerOff();
      holder.start();
      await world.pass(1_500, 3_000);
      holder.disk.hasMuchData = false;
    },
  },
  "the holder and a mirror of much data reboot at once": {
    ...FAILOVER,
    maxWaitMs: AILING_MS,
    appliesTo: ({ minCopies }) => minCopies === 1,
    story: (world, { holder, mirror }) => rebootWithMuchData(world, [holder, mirror]),
  },
  "all machines with much data reboot at once": {
    ...FAILOVER,
    maxWaitMs: AILING_MS,
    appliesTo: ({ minCopies }) => minCopies === 1,
    story: (world) => rebootWithMuchData(world, world.machines),
  },
  "all machines with much data reboot, and the holder's disk is full": {
    ...FAILOVER,
    maxWaitMs: AILING_MS,
    appliesTo: ({ minCopies }) => minCopies === 1,
    story(world, { holder }) {
      rebootWithMuchData(world, world.machines);
      holder.disk.freeBytes = 0;
    },
  },
} satisfies Record<string, Fault>;

/** A mirror catches up beside the workload only if `min_copies` does not need it. */
const RESYNC = {
  ...MIRROR_DROPPED,
  appliesTo: ({ copies, minCopies }) => minCopies < copies,
} satisfies Partial<Fault>;

const DURING_RESYNCS = {
  "a mirror fails while it catches up": {
    ...RESYNC,
    async story(world, { holder, mirror }) {
      using _held = await holdResync(world, { holder, mirror });
      shuffled([
        () => mirror.powerOff(),
        () => mirror.killAgent(),
        () => mirror.losePackets(1),
        () => mirror.disk.hangs = true,
        () => mirror.disk.freeBytes = 0,
      ])[0]();
    },
  },
  "the holder's agent and a mirror die during its catch-up": {
    ...RESYNC,
    // The only agent that is left has no mirror at which it could see the writes.
    isUnwatched: ({ copies }) => copies === 2,
    async story(world, { holder, mirror }) {
      using _held = await holdResync(world, { holder, mirror });
      holder.killAgent();
      mirror.powerOff();
      await world.pass(AILING_MS);
      holder.start();
    },
  },
  "the holder dies during a catch-up": {
    maxWaitMs: Infinity,
    appliesTo: RESYNC.appliesTo,
    async story(world, { holder, mirror }) {
      using _held = await holdResync(world, { holder, mirror });
      holder.powerOff();
      await world.pass(AILING_MS);
      assert(world.database.primary !== mirror, "an incomplete copy has taken over");
    },
  },
} satisfies Record<string, Fault>;

const OF_AGENTS = {
  "a mirror suspects the healthy holder": {
    ...FAILOVER,
    async story(world, { holder, mirror }) {
      mirror.suspect(holder);
      await world.until("the mirror takes over", () => world.database.primary === mirror);
    },
  },
  "the holder's agent stays away": {
    ...FAILOVER,
    async story(world, { holder }) {
      await holder.stopAgent();
      await world.pass(AGENT_GRACE_MS);
      await world.until("a mirror takes over", () => world.database.primary !== holder);
    },
  },
  "the holder's proxy outlives its agent, and then the machine dies": {
    ...FAILOVER,
    async story(world, { holder, mirror, third }) {
      const others = [mirror, third];
      holder.killAgent();
      for (let leftMs = between(30_000, AGENT_GRACE_MS / 2); leftMs > 0; leftMs -= 100) {
        await world.pass(100);
        assert(others.every((each) => forwards(each, holder)), "a proxy that serves gets no requests");
      }
      holder.powerOff();
      await world.pass(PROXY_PROBE_MS + MACHINE_PROBE_MS + 500);
      assert(!others.some((each) => forwards(each, holder)), "a dead machine still gets requests");
    },
  },
  "the holder's agent and proxy crash": {
    ...FAILOVER,
    async story(world, { holder }) {
      holder.killAgent();
      holder.killProxy();
      await world.pass(AILING_MS);
      assert(world.database.primary !== holder, "a site without a proxy waits for its agent");
    },
  },
  "the holder's agent keeps crashing": {
    ...UNNOTICED,
    async story(world, { holder }) {
      for (let count = 0; count < 4; count++) {
        holder.killAgent();
        await world.pass(1_000, 0.9 * AGENT_GRACE_MS);
        holder.start();
        await world.pass(3_000, 10_000);
      }
    },
  },
  "the holder's agent starves": {
    ...UNNOTICED,
    async story(world, { holder }) {
      holder.starveAgent(0.8 * AGENT_GRACE_MS);
      await world.pass(AGENT_GRACE_MS);
    },
  },
  "all agents stop for ten minutes": {
    ...UNNOTICED,
    async story(world) {
      await inAnyOrder(world, (machine) => machine.stopAgent());
      await world.pass(600_000);
      await inAnyOrder(world, (machine) => machine.start());
    },
  },
  "only the mirror's agent runs": {
    ...UNNOTICED,
    async story(world, { holder, third }) {
      await third.stopAgent();
      await holder.stopAgent();
      await world.pass(AGENT_GRACE_MS);
      third.start();
      await world.until("the agent is ready", () => third.isReady, { everyMs: 5 });
      assert(third.proxy.routes.length > 0, "the new agent has no route to the holder's proxy");
    },
  },
} satisfies Record<string, Fault>;

const OF_LINKS = {
  "the holder is cut off": { ...FAILOVER, story: (_, { holder }) => holder.losePackets(1) },
  "a mirror is cut off for long": {
    ...MIRROR_DROPPED,
    async story(world, { mirror }) {
      mirror.losePackets(1);
      await world.pass(60_000, 120_000);
    },
  },
  "the holder is cut off without its agent": {
    ...FAILOVER,
    async story(world, { holder }) {
      holder.killAgent();
      await world.pass(0, 30_000);
      holder.losePackets(1);
    },
  },
  "the holder loses packets, and then dies": {
    maxWaitMs: AILING_MS,
    async story(world, { holder }) {
      holder.losePackets(0.3);
      await world.pass(5_000, 90_000);
      holder.powerOff();
    },
  },
  "the holder loses packets until a mirror takes over": {
    ...FAILOVER,
    maxWaitMs: AILING_MS,
    // Otherwise a wrong verdict can leave the holder without a mirror.
    appliesTo: ({ minCopies }) => minCopies > 1,
    async story(world, { holder }) {
      holder.losePackets(0.3);
      await world.until("a mirror takes over", () => world.database.primary !== holder);
    },
  },
  "a mirror loses packets": {
    ...MIRROR_DROPPED,
    maxWaitMs: AILING_MS,
    withoutSpareCopy: { maxWaitMs: AILING_MS },
    story: (_, { mirror }) => mirror.losePackets(0.3),
  },
  "the link between the holder and a mirror breaks": {
    ...LIVE_MIRROR_DROPPED,
    story: (_, { holder, mirror }) => holder.severed.add(mirror),
  },
  "the holder's firewall blocks the mirrors' ports": {
    maxWaitMs: AILING_MS,
    appliesTo: ({ copies, minCopies }) => minCopies < copies,
    story: (_, { holder }) => holder.dataPath.isCutOff = true,
  },
} satisfies Record<string, Fault>;

const OF_DISKS = {
  "the holder returns from a snapshot": {
    maxWaitMs: AILING_MS,
    story: (world, { holder }) => rollBack(world, holder, { maxOffMs: 1_000 }),
  },
  "a machine returns from a snapshot that precedes a move": {
    maxWaitMs: AILING_MS,
    story(world, { mirror, third }) {
      void world.move(third, mirror);
      return rollBack(world, shuffled(world.machines)[0], { maxOffMs: 15_000 });
    },
  },
  "a mirror's disk hangs": { ...LIVE_MIRROR_DROPPED, story: (_, { mirror }) => mirror.disk.hangs = true },
  "a mirror's disk fills": { ...LIVE_MIRROR_DROPPED, story: (_, { mirror }) => mirror.disk.freeBytes = 0 },
  "a mirror's disk damages a block": {
    ...UNNOTICED,
    keeps: ["third"],
    appliesTo: ({ copies }) => copies === 3,
    async story(world, { holder, mirror }) {
      const { copies } = holder.registers.find(({ name }) => name === VOLUME)!.mirroring!;
      const { id } = copies.find(({ nodeName }) => nodeName === mirror.name)!;
      await mirror.images.get(id)!.write([1], new Uint8Array(BLOCK_BYTES).fill(1));
      assert(!await world.operate(holder, `volume compare ${VOLUME}`), "the damage goes unnoticed");
      // Its node can close the export at any moment now.
      const state = await holder.dataPath.mounted!.check();
      assert(state.kind === "serving" && !state.peers.includes(id), "writes still need the outvoted copy");
      await world.pass(BRIEF_MS);
      assert(await world.operate(holder, `volume compare ${VOLUME}`), "the damage stays");
      await removeKeptCopies(world, [mirror]);
    },
  },
  "the holder's disk hangs": {
    ...FAILOVER,
    maxWaitMs: AILING_MS,
    story: (_, { holder }) => holder.disk.hangs = true,
  },
  "the holder's disk fills": { ...FAILOVER, story: (_, { holder }) => holder.disk.freeBytes = 0 },
} satisfies Record<string, Fault>;

const OPERATIONS = {
  "the volume grows": {
    ...UNNOTICED,
    story: async (world, { third }) => assert(await world.grow(third), "the growth fails"),
  },
  "the volume grows while a mirror's agent is away": {
    ...UNNOTICED,
    async story(world, { holder, mirror }) {
      mirror.killAgent();
      await world.grow(holder);
    },
  },
  "the database is updated": {
    ...PLANNED,
    story: async (world, { third }) => assert(await world.deploy(third), "the update fails"),
  },
  "the database moves": {
    ...PLANNED,
    async story(world, { mirror, third }) {
      const [target] = shuffled([mirror, third]);
      assert(await world.move(third, target), "the move fails");
      await world.until(`the database runs on ${target.name}`, () => world.database.primary === target);
    },
  },
  "moves of the database are interrupted": { maxWaitMs: Infinity, story: interruptDatabaseMoves },
  "moves of a web server are interrupted": { maxWaitMs: Infinity, story: interruptWebMoves },
  "drains are interrupted": { maxWaitMs: Infinity, story: interruptDrains },
  "a drain finds no node, and is canceled or completes later": { ...PLANNED, story: blockDrain },
  "the target of the database's move misses a ping": {
    maxWaitMs: Infinity,
    keepsUnsynced: true,
    story: missPingsInDatabaseMoves,
  },
  "the target of a web server's move misses a ping": { maxWaitMs: Infinity, story: missPingsInWebMoves },
  "restores are interrupted": { maxWaitMs: Infinity, story: interruptRestores },
  "the holder shuts down": {
    ...PLANNED,
    // After the hand-over it is the mirror, whose loss ends the database again.
    withoutSpareCopy: { maxWaitMs: 1.5 * PLANNED_MS, maxStarts: 2 },
    async story(_, { holder }) {
      await holder.stopAgent({ isShutdown: true });
      holder.powerOff();
    },
  },
  "a machine dies during an update": {
    maxWaitMs: AILING_MS,
    async story(world, { third }) {
      void world.deploy(third);
      await world.pass(0, CHANGE_MS);
      shuffled(world.machines)[0].powerOff();
    },
  },
  "a machine dies during a move": {
    maxWaitMs: BRIEF_MS,
    async story(world, { mirror, third }) {
      void world.move(third, mirror);
      await world.pass(0, CHANGE_MS);
      shuffled(world.machines)[0].powerOff();
    },
  },
  "the target of a move dies": {
    maxWaitMs: BRIEF_MS,
    story: async (world, roles) => (await beginMove(world, roles)).powerOff(),
  },
  "the agent of a move's target crashes": {
    maxWaitMs: BRIEF_MS,
    async story(world, roles) {
      const target = await beginMove(world, roles);
      target.killAgent();
      await world.pass(0, shuffled([5_000, 60_000])[0]);
      target.start();
    },
  },
  "an agent restarts during a move": {
    maxWaitMs: BRIEF_MS,
    async story(world, { holder, mirror, third }) {
      const [victim] = shuffled([holder, mirror]);
      void world.move(third, mirror);
      await world.pass(0, CHANGE_MS);
      victim.killAgent();
      await world.pass(0, 5_000);
      victim.start();
    },
  },
} satisfies Record<string, Fault>;

/** Faults and operations that overlap. Only safety is promised meanwhile, and the repair afterwards. */
const STORM: Fault = {
  maxWaitMs: Infinity,
  async story(world) {
    for (let count = 0; count < 20; count++) {
      const [machine, other] = shuffled(world.machines);
      const [act] = shuffled([
        () => machine.powerOff(),
        () => machine.killAgent(),
        () => machine.starveAgent(between(0, 30_000)),
        () => machine.losePackets(shuffled([0.1, 0.3, 1])[0]),
        () => machine.suspect(other),
        () => void world.move(machine, other),
        () => void world.deploy(machine),
        () => void world.grow(machine),
      ]);
      if (machine.loss > 0) machine.losePackets(0);
      else if (machine.isReady) act();
      else machine.start();
      await world.pass(0, shuffled([CHANGE_MS, 15_000])[0]);
    }
  },
};

export const FAULTS = {
  ...OF_MACHINES,
  ...WITH_MUCH_DATA,
  ...DURING_RESYNCS,
  ...OF_AGENTS,
  ...OF_LINKS,
  ...OF_DISKS,
  ...OF_DAMAGE,
  ...OF_AILING_MACHINES,
  ...OF_ELIGIBILITY,
  ...OF_DEPENDENCIES,
  ...OF_WORKERS,
  ...OF_HOME_NODES,
  ...OF_SNAPSHOTS,
  ...FOR_DAYS,
  ...OPERATIONS,
  "a storm": STORM,
};

export type FaultName = keyof typeof FAULTS;

function rebootWithMuchData(world: World, machines: readonly Machine[]): void {
  addMuchData(world);
  for (const machine of machines) machine.powerOff();
  for (const machine of machines) machine.start();
}

function addMuchData({ machines }: World): void {
  for (const { disk } of machines) disk.hasMuchData = true;
}

/** Lets a mirror fall behind and return. Its catch-up waits at a random step until the disposal, while the database writes. */
async function holdResync(
  world: World,
  { holder, mirror }: Omit<Roles, "third">,
  steps = [1, 2, 3, 4],
): Promise<Disposable> {
  mirror.powerOff();
  await world.pass(BRIEF_MS);
  const { dataPath } = holder, { beforeStep } = dataPath;
  let [stepsLeft] = shuffled(steps);
  dataPath.beforeStep = async () => {
    for (stepsLeft--; stepsLeft <= 0 && dataPath.beforeStep !== beforeStep;) await beforeStep();
  };
  mirror.start();
  const isInSync = () =>
    holder.registers.filter(({ name }) => name === VOLUME).flatMap(mirrorsInSync)
      .some(({ nodeName }) => nodeName === mirror.name);
  await world.until("the mirror catches up", () => stepsLeft <= 0 || isInSync());
  if (stepsLeft > 0) {
    // This catch-up had fewer steps.
    assert(steps.length > 1, "the mirror counts as in sync without a catch-up");
    dataPath.beforeStep = beforeStep;
    return await holdResync(world, { holder, mirror }, steps.slice(0, -1));
  }
  await world.pass(0, 5_000);
  return { [Symbol.dispose]: () => void (dataPath.beforeStep = beforeStep) };
}

/** Takes a snapshot of a machine, and later boots it from that. */
async function rollBack(world: World, machine: Machine, { maxOffMs }: { maxOffMs: number }): Promise<void> {
  const restore = machine.snapshot();
  await world.pass(PLANNED_MS, BRIEF_MS);
  restore();
  await world.pass(0, maxOffMs);
  machine.start();
}

/** Lets any machine move the database to any other one. Returns that target at a random step of the move. */
async function beginMove(world: World, { mirror, third }: Roles): Promise<Machine> {
  const [target] = shuffled([mirror, third]);
  void world.move(shuffled(world.machines)[0], target);
  await world.pass(0, CHANGE_MS * (world.database.copies.includes(target) ? 1 : 2));
  return target;
}

/** Acts on each machine, with up to half a minute after each. */
async function inAnyOrder(world: World, act: (machine: Machine) => unknown): Promise<void> {
  for (const machine of shuffled(world.machines)) {
    await act(machine);
    await world.pass(0, 30_000);
  }
}

/** Reports whether a machine's proxy has a route to that of another. */
function forwards(from: Machine, to: Machine): boolean {
  return from.proxy.routes.some(({ upstream }) => upstream.hostname === to.address);
}
