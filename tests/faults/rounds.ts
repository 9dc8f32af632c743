/** The kinds of rounds. Holder, mirror and voter are those of PostgreSQL; for the other services the same nodes have any roles. */
import assert from "node:assert/strict";
import { statSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import type { Random } from "../../gossip/random.ts";
import { isWhole } from "../e2e/support/live_cluster.ts";
import type { ListedVolume } from "../e2e/support/mirrored_volumes.ts";
import { DATA } from "../e2e/support/postgres_table.ts";
import { DEADLINE_MS, until } from "../support/until.ts";
import type { FaultName } from "./faults.ts";
import { allEnded } from "./machines.ts";
import {
  daemonsOf,
  findVolume,
  hasCopies,
  hasSurplus,
  imagesOf,
  inSync,
  isRepaired,
  type Roles,
  signalAll,
} from "./mirrors/copies.ts";
import { givesSpaceBack, growsByCommand, growsByItself } from "./mirrors/space.ts";
import { nodeName } from "./model.ts";
import { everyOperation, type Mix, oneOf, shuffled } from "./schedule.ts";
import type { ServiceName } from "./service.ts";
import type { Stage } from "./stage.ts";

/** The nodes of a round, and its random numbers. */
export interface Cast extends Roles {
  /** The holder and, in a cluster of five or more, perhaps others. */
  minority: readonly number[];
  all: readonly number[];
  random: Random;
}

/** A kind of round. Random operations run beside its faults. */
export interface Kind {
  name: string;
  /** The nodes whose workloads it may affect. */
  victims: Exclude<keyof Cast, "random"> | "none";
  /** Causes faults in a cluster that has converged. Those that last are ended afterwards. */
  play(stage: Stage, cast: Cast): Promise<unknown>;
  /** The operations that fit; `all` by default. */
  mix?: Mix;
  /** Service that is on the holder too, besides the plain one; a random one by default. */
  guest?: ServiceName;
  /** Whether it comes before the other kinds, so that a short run has it too. */
  isEarly?: true;
  /** Whether PostgreSQL has the default of `copies: 2`, or else `min_copies: 1`; random by default. */
  hasSpare?: boolean;
}

/** Longest duration of a fault that ends at a random time, milliseconds. It may end before, during or after a failover. */
const MAX_FAULT_MS = 14_000;
/** Time that a fault gets to take effect, milliseconds. */
const EFFECT_MS = 2_000;
/** Duration of a fault that outlasts a lease, milliseconds. */
const LONG_MS = 30_000;
/** Duration of a fault that outlasts the 120 s for which an agent may stay away, milliseconds. */
const AWAY_MS = 130_000;
const VOLUME = "postgres_data";
const REFUSAL = /has a copy in sync, so it waits for node/g;
const CUTS = ["cut cable", "cut input", "cut output"] as const;
const OF_MACHINE = ["power cut", "killed agent", "stopped agent", "stalled agent", "full disk"] as const;
const OF_ANY_NODE = ["power cut", "killed agent", "stalled agent", ...CUTS] as const;
/** Faults of a machine whose agent still answers. */
const AILMENTS = ["read-only disk", "disk with only errors", "hung containerd", "small frames"] as const;
const DURING_RESYNC: Record<keyof Roles, readonly FaultName[]> = {
  holder: [...OF_ANY_NODE, "killed front end", "killed back end"],
  mirror: [...OF_ANY_NODE, "killed export", "full disk"],
  voter: OF_ANY_NODE,
};
const OF_SPACE = { victims: "all", mix: "none", isEarly: true } as const;

/** The first round of a cluster that has begun with the earlier build. */
export const ROLLING_UPGRADE: Kind = {
  name: "rolling upgrade",
  victims: "all",
  play: rollingUpgrade,
  hasSpare: true,
};

/** The kinds that can follow each other in any order. */
export const KINDS: readonly Kind[] = [
  { name: "space: growth by itself", play: growsByItself, ...OF_SPACE },
  { name: "space: growth by a command", play: growsByCommand, hasSpare: true, ...OF_SPACE },
  { name: "space: deleted file", play: givesSpaceBack, ...OF_SPACE },
  { name: "no fault, every operation", victims: "none", play: operate, mix: "none" },
  { name: "planned switch", victims: "none", play: plannedSwitch, mix: "gentle" },
  { name: "holder: power cut", victims: "holder", play: primaryDies, mix: "gentle" },
  ...survived("holder", [
    "killed processes",
    "cut cable",
    "killed front end",
    "killed back end",
    "full disk",
    "hanging disk",
  ]),
  {
    name: "holder: long cut with unsynced writes",
    victims: "holder",
    play: lasting("cut cable", LONG_MS),
    mix: "none",
    guest: "uploads",
    isEarly: true,
  },
  // With `min_copies`, the holder cannot go on alone.
  { ...survived("holder", ["lost answers"])[0], guest: "three" },
  ...survived("mirror", [
    "power cut",
    "killed processes",
    ...CUTS,
    "killed export",
    "full disk",
    "hanging disk",
  ]),
  ...survived("voter", ["power cut"]),
  ...(["holder", "mirror", "voter"] as const).flatMap(ailing),
  ...passing("holder", ["killed agent", "stopped agent", "stalled agent", "cut input", "cut output"]),
  ...passing("mirror", ["stalled agent"]),
  {
    name: "holder: full disk during a cordon",
    victims: "holder",
    play: fullDuringCordon,
    mix: "none",
    guest: "group",
  },
  { name: "holder: shutdown", victims: "holder", play: lasting("shutdown", 0) },
  {
    name: "holder: crash-looping agent",
    victims: "holder",
    play: lasting("crash-looping agent", LONG_MS),
  },
  {
    name: "holder: agent stopped for long",
    victims: "holder",
    play: lasting("stopped agent", AWAY_MS),
  },
  {
    name: "holder: agent killed for long",
    victims: "holder",
    play: killedForLong,
    mix: "gentle",
    guest: "plain-group",
  },
  { name: "holder: agent killed during a mount", victims: "holder", play: interruptedMount, mix: "gentle" },
  {
    name: "holder: lossy, then dead",
    victims: "all",
    play: ailingPrimary,
    guest: "three",
  },
  {
    name: "holder: dead with the only copy",
    victims: "holder",
    play: noSafeChoice,
    mix: "gentle",
    hasSpare: false,
  },
  {
    name: "holder: drops its mirror, then dead",
    victims: "all",
    play: blamesItsMirror,
    mix: "none",
    hasSpare: true,
    isEarly: true,
  },
  { name: "holder: reinstalled", victims: "all", play: reinstall, mix: "lossless" },
  { name: "minority: long partition", victims: "minority", play: longPartition, guest: "group" },
  { name: "minority: any faults", victims: "minority", play: anyFaults, guest: "plain-group" },
  { name: "partition and another fault", victims: "all", play: partitionAndFault },
  { name: "cut between holder and mirror", victims: "all", play: cutBetween, mix: "gentle" },
  { name: "two faults during a catch-up", victims: "all", play: twoFaults, mix: "gentle" },
  { name: "all: power cut at once", victims: "all", play: outage },
  { name: "all: shutdown at once", victims: "all", play: shutdownOfAll },
  { name: "all: power cuts in turns", victims: "all", play: outageInTurns },
  { name: "all: agents stopped for long", victims: "all", play: noAgents, mix: "none" },
  { name: "all: slow links", victims: "all", play: slowLinks },
  { name: "all: weak machines, then a death", victims: "all", play: weakMachines },
  { name: "all: rolling reboot", victims: "all", play: rollingReboot },
  { name: "all: replaced in turns", victims: "all", play: replaceAll, mix: "gentle" },
];

/** Restarts an agent with the other build. */
export async function switchBuild(stage: Stage, node: number): Promise<void> {
  const start = await stage.begin("stopped agent", node);
  stage.reporter.log(`${nodeName(node)} gets the ${await stage.lab.builds!.switch(node)} build`);
  await start();
}

/** Waits until PostgreSQL's volume has the chosen settings, and exactly its copies, all in sync. */
export async function untilArranged(
  { machines }: Stage,
  chosen: Parameters<typeof hasCopies>[1],
): Promise<void> {
  let volume: ListedVolume | undefined;
  await until(() => `${VOLUME} has ${JSON.stringify(chosen)}: ${JSON.stringify(volume)}`, async () => {
    volume = await findVolume(machines, { name: VOLUME, via: machines.indexes[0] });
    return isRepaired(volume) && !hasSurplus(volume) && hasCopies(volume, chosen);
  });
}

/** Returns kinds whose fault lasts until the services answer. */
function survived(role: keyof Roles, names: readonly FaultName[]): Kind[] {
  return names.map((name) => ({
    name: `${role}: ${name}`,
    victims: role,
    async play(stage, cast) {
      const heal = await stage.begin(name, cast[role]);
      await allEnded([
        // Only new blocks of a sparse file need space.
        ...name === "full disk"
          ? [write(stage, { via: cast.voter, file: `new-${Date.now()}`, mebibytes: 4 })]
          : [],
        setTimeout(EFFECT_MS).then(() => stage.expectAnswers()).then(heal),
      ]);
    },
  }));
}

/** Returns kinds in which a node lives but cannot serve. The services must answer, and still do so when the cluster has had time to react. */
function ailing(role: keyof Roles): Kind[] {
  return AILMENTS.map((name) => ({
    name: `ailing ${role}: ${name}`,
    victims: role,
    // An operation that the fault interrupts would excuse its service from answering.
    mix: "none",
    async play(stage, cast) {
      await stage.begin(name, cast[role]);
      // A running service does not need containerd.
      if (name === "hung containerd") crashServices(stage, cast[role]);
      await setTimeout(EFFECT_MS);
      await allEnded([stage.expectAnswers(), setTimeout(LONG_MS).then(() => stage.expectAnswers())]);
    },
  }));
}

function crashServices({ machines, lab, reporter }: Stage, node: number): void {
  const pids = lab.services.ids.flatMap((id) => machines.agent(node)!.workloadPids(id));
  signalAll(pids, "SIGKILL");
  reporter.log(`${pids.length} processes of services crash on ${nodeName(node)}`);
}

/** Returns kinds whose fault ends at a random time. */
function passing(role: keyof Roles, names: readonly FaultName[]): Kind[] {
  return names.map((name) => ({
    name: `${role}: ${name}`,
    victims: role,
    play: (stage, cast) => stage.suffer(name, { node: cast[role], forMs: cast.random.int(MAX_FAULT_MS) }),
  }));
}

/** Returns a fault of the holder that lasts for a time, and then until the services answer. */
function lasting(name: FaultName, forMs: number): Kind["play"] {
  return async (stage, { holder }) => {
    await stage.begin(name, holder);
    await setTimeout(forMs);
    await stage.expectAnswers();
  };
}

async function operate(stage: Stage, { random, all }: Cast): Promise<void> {
  const actions = everyOperation(random, { nodes: all, services: stage.lab.services.names });
  await allEnded([...Map.groupBy(actions, ({ service }) => service).values()].map(async (ofService) => {
    for (const action of ofService) await stage.act(action);
  }));
}

async function plannedSwitch({ machines, lab }: Stage, { holder, mirror }: Cast): Promise<void> {
  lab.services.get("postgres").isOperated = true;
  // The move away from a full disk, in the round before, lasts until the database has its minimum uptime.
  await until("no other move is under way", async () => {
    const move = ["move", "postgres/db", "--to", nodeName(mirror), "--min-uptime", "1ms"];
    const { code, err } = await machines.cli(holder, move);
    assert(code === 0 || /is being moved( to \w+)? already/.test(err), err);
    return code === 0;
  });
}

/** Workloads without volumes must return too. */
async function primaryDies(stage: Stage, { holder, voter }: Cast): Promise<void> {
  const { lab, machines } = stage;
  const ids = [...lab.model.wanted.values()].map(({ id }) => id);
  if (ids.length > 0) {
    const isElsewhere = () => Promise.resolve(machines.agent(holder)!.shimPids(ids[0]).length === 0);
    lab.model.affect(ids[0]);
    await machines.insist(
      holder,
      ["move", ids[0], "--to", nodeName(holder), "--min-uptime", "1s"],
      isElsewhere,
    );
    await until(
      `${ids[0]} can fail over`,
      async () => (await machines.cli(voter, ["check", "--all", ids[0]])).out.includes("automatically"),
    );
  }
  await stage.begin("power cut", holder);
  await stage.expectAnswers();
  for (const id of ids) {
    await until(`${id} answers`, async () => typeof await lab.page(voter, id) === "object");
  }
}

/** The takeover makes the former holder's writes wait. That must end, or it would block `sync` on its machine. */
async function killedForLong(stage: Stage, { holder }: Cast): Promise<void> {
  await stage.begin("killed agent", holder);
  await untilFrontEnds(stage, { node: holder, count: 0 });
  await stage.expectAnswers();
}

async function interruptedMount(stage: Stage, { holder }: Cast): Promise<void> {
  await stage.begin("killed front end", holder);
  await untilFrontEnds(stage, { node: holder, count: 0 });
  await untilFrontEnds(stage, { node: holder, count: 1 });
  await stage.begin("killed agent", holder);
}

async function ailingPrimary(stage: Stage, { holder }: Cast): Promise<void> {
  await stage.begin("30 % loss", holder);
  await setTimeout(LONG_MS);
  await stage.begin("power cut", holder);
  await stage.expectAnswers();
}

/** The holder gets no packets of one healthy mirror, and goes on without it. Only the holder fails, so no commit may be lost. */
async function blamesItsMirror(stage: Stage, { holder, mirror }: Cast): Promise<void> {
  const { lan } = stage.machines, postgres = stage.lab.services.get("postgres");
  const heal = await stage.cause(
    { name: "lost packets", nodes: [holder, mirror], harm: "machine" },
    async () => {
      await lan.cut([mirror], [holder], { oneWay: true });
      return () => lan.heal();
    },
  );
  await setTimeout(LONG_MS);
  await postgres.nextAnswer();
  await stage.begin("power cut", holder);
  await heal();
  await postgres.nextAnswer();
}

/** The first move away fails. Another must follow, whether the services can start again on the full disk or not. */
async function fullDuringCordon(stage: Stage, { holder, voter, all }: Cast): Promise<void> {
  for (const node of all.filter((each) => each !== holder)) {
    await stage.act({ kind: "cordon", node, via: voter });
  }
  await stage.begin("full disk", holder);
  await allEnded([
    write(stage, { via: voter, file: `new-${Date.now()}`, mebibytes: 4 }),
    setTimeout(LONG_MS),
  ]);
  for (const node of all) await stage.machines.insist(voter, ["node", "uncordon", nodeName(node)]);
  stage.lab.cordoned.clear();
  await stage.expectAnswers();
}

async function noSafeChoice(stage: Stage, { holder, mirror }: Cast): Promise<void> {
  const { machines } = stage, postgres = stage.lab.services.get("postgres");
  const volume = (via: number) => findVolume(machines, { name: VOLUME, via });
  await stage.begin("lost answers", holder);
  await until("only the holder is in sync", async () => inSync(await volume(holder)).join() === `${holder}`);
  await postgres.nextAnswer();
  const refusals = () =>
    machines.agents.flatMap(({ logFile }) => Deno.readTextFileSync(logFile).match(REFUSAL) ?? []).length;
  await stage.begin("power cut", holder);
  const [diedMs, before] = [Date.now(), refusals()];
  await until("events say why it waits", () => refusals() > before + 1);
  await stage.expectAnswers();
  assert.ok(!postgres.hasAnswered(diedMs), "an outdated copy has taken over");
  assert.equal((await volume(mirror))?.problem, "its node is unreachable");
}

/** Replaces a machine by an empty one with its name and address. It loses its power and is revoked later, or the other way round. */
async function reinstall(stage: Stage, { holder, voter: via, random }: Cast): Promise<void> {
  const { machines, lab } = stage, name = nodeName(holder);
  const [isRevokedFirst, isDeclaredLost] = [random.float() < 0.5, random.float() < 0.3];
  const revoke = async () => {
    await machines.insist(via, ["node", "revoke", name]);
    await machines.insist(via, ["node", "confirm", name]); // it may have loaded the image last
    stage.reporter.log(`${name} is revoked`);
  };
  lab.destroyed = name;
  await stage.cause({ name: "loss of the disk", nodes: [holder], harm: "machine" }, async () => {
    await (isRevokedFirst ? revoke() : machines.powerOff([holder]));
    await setTimeout(anyDurationMs(random));
    if (isRevokedFirst) await machines.powerOff([holder]);
    return () => machines.join(holder, via);
  });
  await stage.expectAnswers();
  if (isDeclaredLost) await lab.declareLost(via, name);
  else if (!isRevokedFirst) await revoke();
}

/** A lease ends in this time. */
async function longPartition(stage: Stage, cast: Cast): Promise<void> {
  await partition(stage, cast);
  await setTimeout(LONG_MS + cast.random.int(LONG_MS));
  await stage.expectAnswers();
}

function anyFaults(stage: Stage, { minority, random }: Cast): Promise<void> {
  const forMs = anyDurationMs(random);
  return allEnded(minority.map((node) => stage.suffer(oneOf(random, OF_MACHINE), { node, forMs })));
}

async function partitionAndFault(stage: Stage, cast: Cast): Promise<void> {
  const { random, all } = cast, forMs = anyDurationMs(random), heal = await partition(stage, cast);
  const [name, second] = [oneOf(random, OF_MACHINE), {
    node: oneOf(random, all),
    forMs: random.int(MAX_FAULT_MS),
  }];
  await allEnded([
    setTimeout(forMs).then(heal),
    setTimeout(random.int(forMs)).then(() => stage.suffer(name, second)),
  ]);
}

/** Both have a majority with the voter. */
async function cutBetween(stage: Stage, { holder, mirror, random }: Cast): Promise<void> {
  const { machines: { lan }, lab: { services } } = stage;
  await stage.cause({ name: "cut between", nodes: [holder, mirror], harm: "machine" }, async () => {
    await lan.cut([holder], [mirror]);
    return () => lan.heal();
  });
  await setTimeout(random.int(MAX_FAULT_MS));
  const untouched = services.names.map((name) => services.get(name)).filter(({ isOperated }) => !isOperated);
  await allEnded(untouched.map((service) => service.nextAnswer()));
}

async function twoFaults(stage: Stage, cast: Cast): Promise<void> {
  const { machines } = stage, { holder, mirror, random } = cast;
  const volume = (await findVolume(machines, { name: VOLUME, via: holder }))!;
  const resume = await stage.begin("stalled agent", mirror);
  await stage.begin("killed export", mirror);
  await write(stage, { via: holder, file: "backlog", mebibytes: 24 });
  const [image] = imagesOf(machines, { node: mirror, volume }), beforeMs = statSync(image).mtimeMs;
  await resume();
  await until("the catch-up begins", () => statSync(image).mtimeMs > beforeMs, DEADLINE_MS, {
    isUrgent: true,
  });
  await setTimeout(random.int(500));
  const roles = (["holder", "mirror", "voter"] as const).toSpliced(random.int(3), 1);
  await allEnded(
    roles.map((role) =>
      stage.suffer(oneOf(random, DURING_RESYNC[role]), {
        node: cast[role],
        forMs: random.int(MAX_FAULT_MS),
      })
    ),
  );
}

/** The holder returns last if its fault is long. The others return in any order. */
function outage(stage: Stage, { holder, random }: Cast): Promise<void> {
  return stage.blackOut((node) => node === holder ? anyDurationMs(random) : random.int(MAX_FAULT_MS));
}

async function shutdownOfAll(stage: Stage, { all }: Cast): Promise<void> {
  await allEnded(all.map((node) => stage.begin("shutdown", node)));
}

function outageInTurns(stage: Stage, { all, holder, random }: Cast): Promise<void> {
  return allEnded(all.map(async (node) => {
    const forMs = MAX_FAULT_MS / 2 + (node === holder ? anyDurationMs(random) : random.int(MAX_FAULT_MS));
    await setTimeout(random.int(MAX_FAULT_MS / 2));
    await stage.suffer("power cut", { node, forMs });
  }));
}

/** PostgreSQL must answer meanwhile. */
async function noAgents(stage: Stage, { all }: Cast): Promise<void> {
  await allEnded(all.map((node) => stage.begin("stopped agent", node)));
  await setTimeout(AWAY_MS);
  await stage.lab.services.get("postgres").nextAnswer();
}

/** A large write fills the links. */
async function slowLinks(stage: Stage, { all, holder }: Cast): Promise<void> {
  for (const node of all) await stage.begin("50 Mbit/s", node);
  await stage.begin("delay and 1 % loss", holder);
  await allEnded([write(stage, { via: holder, file: "backlog", mebibytes: 8 }), setTimeout(LONG_MS)]);
  await stage.expectAnswers();
}

async function weakMachines(stage: Stage, { all, holder }: Cast): Promise<void> {
  for (const node of all) await stage.begin("weak machine", node);
  await setTimeout(MAX_FAULT_MS);
  await stage.expectAnswers();
  await stage.begin("power cut", holder);
  await stage.expectAnswers();
}

async function rollingUpgrade(stage: Stage, { all, random }: Cast): Promise<void> {
  for (const node of shuffled(random, all)) {
    await switchBuild(stage, node);
    await isWhole(stage.machines.agents);
    await stage.expectAnswers();
  }
  await untilArranged(stage, { copies: 2, isUpgraded: true });
}

/** The next node goes down as soon as the services answer, whether or not the copies have caught up. */
async function rollingReboot(stage: Stage, { all, random }: Cast): Promise<void> {
  for (const node of shuffled(random, all)) {
    const boot = await stage.begin("shutdown", node);
    await stage.expectAnswers();
    await boot();
    await isWhole(stage.machines.agents);
    await stage.expectAnswers();
  }
}

/** Each new machine but the first gets the name and address of the one that was removed before. */
async function replaceAll(stage: Stage, { all, random }: Cast): Promise<void> {
  const { machines, reporter: { log } } = stage;
  for (const node of shuffled(random, all)) {
    const successor = machines.slots.find((slot) => !machines.indexes.includes(slot))!;
    await machines.join(successor, node);
    await isWhole(machines.agents);
    stage.note({ name: `replacement by ${nodeName(successor)}`, nodes: [node], harm: "machine" });
    log(
      (await machines.insist(successor, ["node", "remove", nodeName(node), "--yes"])).trim().replaceAll(
        "\n",
        "; ",
      ),
    );
    await machines.discard(node);
    await stage.expectAnswers();
  }
}

/** Cuts the minority off, in both directions or in one. */
function partition(stage: Stage, { minority, all, random }: Cast): Promise<() => Promise<void>> {
  const { lan } = stage.machines, others = all.filter((node) => !minority.includes(node));
  const name = oneOf(random, ["cut cable", ...CUTS]);
  return stage.cause({ name, nodes: minority, harm: "machine" }, async () => {
    if (name === "cut input") await lan.cut(others, minority, { oneWay: true });
    else await lan.cut(minority, others, { oneWay: name === "cut output" });
    return () => lan.heal();
  });
}

function anyDurationMs(random: Random): number {
  return random.float() < 0.4 ? LONG_MS + random.int(LONG_MS) : 1_000 + random.int(MAX_FAULT_MS);
}

/** Writes random bytes to a file of PostgreSQL's volume, and syncs it. Fails silently if a fault ends the container. */
async function write(
  { machines }: Stage,
  { via, file, mebibytes }: { via: number; file: string; mebibytes: number },
): Promise<void> {
  const dd = `dd if=/dev/urandom of=${DATA}/${file} bs=1M count=${mebibytes} conv=notrunc,fsync`;
  await machines.cli(via, ["exec", "postgres/db", ...dd.split(" ")]);
}

async function untilFrontEnds(
  { machines, lab }: Stage,
  { node, count }: { node: number; count: number },
): Promise<void> {
  const [volume] = lab.services.get("postgres").listedVolumes;
  await until(
    `${nodeName(node)} has ${count} front ends of PostgreSQL`,
    () => daemonsOf(machines, { node, daemon: "front", volume }).length === count,
    AWAY_MS + DEADLINE_MS,
  );
}
