import assert from "node:assert/strict";
import { statSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import type { Random } from "../../../gossip/random.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";
import { allEnded } from "../machines.ts";
import { nodeName } from "../model.ts";
import { type FaultName, FAULTS } from "./faults.ts";
import type { Roles, Scene } from "./scene.ts";

/** What a round has besides the scene. */
export interface RoundContext extends Roles {
  random: Random;
  /** Records a duration for the summary. */
  measure(what: string, ms: number): void;
  /** Adds to the line of the round. */
  note(text: string): void;
}

/** Causes faults in a cluster that has converged, and ends them. */
type Round = (scene: Scene, context: RoundContext) => Promise<void>;

/** Longest duration of a fault that ends at a random time, milliseconds. It may end before, during or after a failover. */
const MAX_FAULT_MS = 14_000;
const REFUSAL = /has a copy in sync, so it waits for node/g;
const OF_ANY_NODE = [
  "power cut",
  "killed agent",
  "stalled agent",
  "cut cable",
  "cut input",
  "cut output",
] as const;
const DURING_CATCH_UP: Record<keyof Roles, readonly FaultName[]> = {
  holder: [...OF_ANY_NODE, "killed front end", "killed back end"],
  mirror: [...OF_ANY_NODE, "killed export", "full disk"],
  voter: OF_ANY_NODE,
};

/** The kinds of rounds, by their names. */
export const ROUNDS: readonly (readonly [string, Round])[] = [
  ["holder: power cut", holderDies],
  ["mirror: power cut", mirrorDies],
  ...survived("holder", [
    "killed processes",
    "cut cable",
    "lost answers",
    "killed front end",
    "killed back end",
    "full disk",
    "hanging disk",
  ]),
  ...survived("mirror", [
    "killed processes",
    "cut cable",
    "cut input",
    "cut output",
    "killed export",
    "full disk",
    "hanging disk",
  ]),
  ...survived("voter", ["power cut"]),
  ...passing("holder", ["killed agent", "stalled agent", "cut input", "cut output"]),
  ...passing("mirror", ["stalled agent"]),
  ["cut between holder and mirror", cutBetween],
  ["power cut of all", outage],
  ["agent killed during a mount", interruptedMount],
  ["waiting volume without an agent", orphanedVolume],
  ["no safe choice", noSafeChoice],
  ["planned switch", plannedSwitch],
  ...Array.from({ length: 4 }, () => ["two faults during a catch-up", twoFaults] as const),
];

/** Returns rounds in which the database must commit while the fault lasts. */
function survived(role: keyof Roles, names: readonly FaultName[]): [string, Round][] {
  return names.map((name) => [`${role}: ${name}`, async (scene, context) => {
    const heal = await FAULTS[name](scene, context[role]);
    await setTimeout(2_000);
    await scene.clients.nextCommit();
    await heal();
  }]);
}

/** Returns rounds whose fault ends at a random time. */
function passing(role: keyof Roles, names: readonly FaultName[]): [string, Round][] {
  return names.map((name) => [`${role}: ${name}`, async (scene, context) => {
    const heal = await FAULTS[name](scene, context[role]);
    await setTimeout(context.random.int(MAX_FAULT_MS));
    await heal();
  }]);
}

async function holderDies(scene: Scene, { holder, voter, measure }: RoundContext): Promise<void> {
  const { machines, clients, stateless } = scene;
  const isElsewhere = () => Promise.resolve(machines.agent(holder)!.workloadPids(stateless).length === 0);
  await machines.insist(
    holder,
    ["move", stateless, "--to", nodeName(holder), "--min-uptime", "1s"],
    isElsewhere,
  );
  await until(
    "it can fail over",
    async () => (await machines.cli(voter, ["check", stateless])).out.includes("automatically"),
  );
  await machines.lan.unplug([holder]);
  const diedMs = Date.now(), page = { port: 8080, headers: { host: `${stateless}.example.com` } };
  const answers = async () => (await machines.ask(voter, () => page, 0.3)).status === 200;
  await allEnded([
    machines.powerOff([holder]),
    until("the stateless workload answers", answers, DEADLINE_MS, { isUrgent: true })
      .then(() => measure("holder's death to a stateless answer", Date.now() - diedMs)),
    clients.nextCommit().then(({ process, receivedMs }) => {
      measure("holder's death to PostgreSQL's start", Date.parse(process) - diedMs);
      measure("holder's death to a commit", receivedMs - diedMs);
    }),
  ]);
  await machines.powerOn(holder);
}

async function mirrorDies(scene: Scene, { mirror, measure }: RoundContext): Promise<void> {
  const diedMs = Date.now(), heal = await FAULTS["power cut"](scene, mirror);
  await scene.clients.nextCommit();
  measure("wait after a mirror's death", scene.clients.longestWaitMs(diedMs));
  await heal();
}

async function plannedSwitch(
  { machines, clients }: Scene,
  { holder, mirror, measure }: RoundContext,
): Promise<void> {
  // The move away from a full disk, in the round before, lasts until the database has its minimum uptime.
  const beganMs = await until("no other move is under way", async () => {
    const nowMs = Date.now(), move = ["move", "shop/db", "--to", nodeName(mirror), "--min-uptime", "1ms"];
    const { code, err } = await machines.cli(holder, move);
    assert(code === 0 || /is being moved to \w+ already/.test(err), err);
    return code === 0 ? nowMs : undefined;
  });
  measure("planned switch to a commit", (await clients.nextCommit()).receivedMs - beganMs);
}

/** Both have a majority with the voter. */
async function cutBetween(
  { machines: { lan }, clients }: Scene,
  { holder, mirror, random }: RoundContext,
): Promise<void> {
  await lan.cut([holder], [mirror]);
  await setTimeout(random.int(MAX_FAULT_MS));
  await clients.nextCommit();
  await lan.heal();
}

async function outage({ machines }: Scene, { random }: RoundContext): Promise<void> {
  await machines.powerOff(machines.indexes);
  await allEnded(
    machines.indexes.map((node) =>
      setTimeout(random.int(MAX_FAULT_MS / 2)).then(() => machines.powerOn(node))
    ),
  );
}

async function interruptedMount(scene: Scene, { holder }: RoundContext): Promise<void> {
  await FAULTS["killed front end"](scene, holder);
  await untilFrontEnds(scene, { node: holder, count: 0 });
  await untilFrontEnds(scene, { node: holder, count: 1 });
  const heal = await FAULTS["killed agent"](scene, holder);
  await heal();
}

/** The takeover makes the former holder's writes wait. That must end, or it would block `sync` on its machine. */
async function orphanedVolume(scene: Scene, { holder }: RoundContext): Promise<void> {
  const heal = await FAULTS["killed agent"](scene, holder);
  await untilFrontEnds(scene, { node: holder, count: 0 });
  await scene.clients.nextCommit();
  await heal();
}

async function noSafeChoice(scene: Scene, { holder, mirror }: RoundContext): Promise<void> {
  await FAULTS["lost answers"](scene, holder);
  await until("only the holder is in sync", async () => (await scene.inSync(holder)).length === 1);
  await scene.clients.nextCommit();
  const heal = await FAULTS["power cut"](scene, holder), diedMs = Date.now();
  const refusals = () =>
    scene.machines.agents.flatMap(({ logFile }) => Deno.readTextFileSync(logFile).match(REFUSAL) ?? [])
      .length;
  const before = refusals();
  await until("events say why it waits", () => refusals() > before + 1);
  assert.deepEqual(scene.clients.commits.filter(({ sentMs }) => sentMs > diedMs), []);
  assert.equal((await scene.volume(mirror))?.problem, "its node is unreachable");
  await heal();
}

async function twoFaults(scene: Scene, context: RoundContext): Promise<void> {
  const { holder, mirror, random, note } = context;
  const resume = FAULTS["stalled agent"](scene, mirror);
  await FAULTS["killed export"](scene, mirror);
  await scene.write(holder, { name: "backlog", mebibytes: 24 });
  const changedMs = () => statSync(scene.image(mirror)).mtimeMs, beforeMs = changedMs();
  resume();
  await until("the catch-up begins", () => changedMs() > beforeMs, DEADLINE_MS, { isUrgent: true });
  await setTimeout(random.int(500));
  const roles = (["holder", "mirror", "voter"] as const).toSpliced(random.int(3), 1);
  await allEnded(roles.map(async (role) => {
    const name = DURING_CATCH_UP[role][random.int(DURING_CATCH_UP[role].length)],
      forMs = random.int(MAX_FAULT_MS);
    note(`${role}: ${name}`);
    const heal = await FAULTS[name](scene, context[role]);
    await setTimeout(forMs);
    await heal();
  }));
}

function untilFrontEnds(scene: Scene, { node, count }: { node: number; count: number }): Promise<boolean> {
  return until(
    `${nodeName(node)} has ${count} front ends`,
    () => scene.signal(node, "front", "SIGCONT") === count,
  );
}
