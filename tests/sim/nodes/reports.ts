import assert from "node:assert/strict";
import { checkCode } from "../../../cli/exit.ts";
import { NO_WAIT_MS, VOLUME } from "./database.ts";
import type { Machine } from "./machine.ts";
import { DISK_BYTES } from "./os/disk.ts";
import { record, seconds } from "./timeline.ts";
import { CALM_MS, type World } from "./world.ts";

/** Time after which an outage must be reported, milliseconds. */
export const NOTICED_MS = 30_000;
/**
 * Time after {@linkcode CALM_MS} in which a report must catch up with a recovery, and the pause between attempts; milliseconds. Gossip
 * dials a member that it takes for failed within 11 s, and its state is fetched after that.
 */
const [LAG_MS, RETRY_MS] = [6_000, 2_000];
/** Time in which a command has read its node's state, and a database that had just started has answered; milliseconds. */
const READ_MS = 500;

/** What `apps` and `check` say about the database. */
interface Report {
  isRunning: boolean;
  ready: number;
  holder: string;
  copies: string;
  outcome: string;
  text: string;
}

/** Asserts that `apps` and `check` say on each healthy machine what the client sees, unless that has just changed. */
export async function checkReports(world: World): Promise<void> {
  for (const machine of world.machines) {
    if (machine.isReady && !machine.isHealthy) await checkAilingMachine(world, machine);
  }
  for (const machine of world.machines.filter(({ isHealthy }) => isHealthy)) {
    for (let waitedMs = 0;; waitedMs += RETRY_MS) {
      const report = await readReport(machine);
      const hidden = hiddenProblem(world, report), alarm = falseAlarm(world, report);
      assert(hidden === undefined, `${machine.name} does not report that ${hidden}`);
      if (alarm === undefined) break;
      assert(waitedMs < LAG_MS, `${machine.name} does not report that ${alarm}`);
      await world.pass(RETRY_MS);
    }
  }
}

/** Asks each healthy machine at the moment when the client has waited for {@linkcode NOTICED_MS}. Ends only with a failed assertion. */
export async function watchOutages(world: World): Promise<never> {
  const { database, machines } = world;
  while (true) {
    while (database.waitMs < NOTICED_MS) await world.pass(NOTICED_MS - database.waitMs);
    record("client", `has had no answer for ${seconds(database.waitMs)}`);
    // Nothing waits for the answers, because a machine can lose power meanwhile.
    for (const machine of machines.filter(({ isHealthy }) => isHealthy && !world.isStopped)) {
      void checkOutageIsShown(world, machine);
    }
    while (database.waitMs >= NOTICED_MS) await world.pass(1_000);
  }
}

async function checkOutageIsShown(world: World, machine: Machine): Promise<void> {
  const { database } = world, { interruptedMs } = database;
  const asked = Promise.all(["apps shop", "list", "check"].map((line) => machine.run(`${line} --json`)));
  await world.pass(READ_MS);
  if (database.interruptedMs !== interruptedMs || !machine.isHealthy) return;
  const [apps, list, check] = await asked;
  // Its agent has ended during the commands.
  if (check.code === checkCode.unknown) return record(machine.name, check.err);
  const { status, services: [{ ready }] } = JSON.parse(apps.out);
  const { outcome, text } =
    JSON.parse(check.out).findings.find(({ subject }: { subject: string }) => subject === "shop") ?? {};
  record(machine.name, `apps: ${status}, ${ready} ready; check ends with ${check.code}: ${text}`);
  const claim = (command: string) =>
    `${command} on ${machine.name} does not report that the database is down`;
  assert(status !== "running" && ready === 0, claim("apps"));
  assert(!isListedAsRunning(JSON.parse(list.out)), claim("list"));
  assert(check.code === checkCode.critical && outcome === "down", claim("check"));
}

function isListedAsRunning(workloads: { image: string; status: string }[]): boolean {
  return workloads.some(({ image, status }) => image.includes("db:") && status === "running");
}

/** Asserts that a machine whose agent runs despite its fault hides no outage, and calls no copy in sync that lacks writes. */
async function checkAilingMachine(world: World, machine: Machine): Promise<void> {
  const { database } = world;
  if (database.waitMs >= NOTICED_MS) {
    const { status, troubles } = await ask(machine, "apps shop");
    record(machine.name, `apps: ${status}: ${troubles}`);
    assert(
      status !== "running" || database.waitMs < NOTICED_MS,
      `${machine.name} does not report that the database is down`,
    );
  }
  if (!isSteady(world) || database.steadyMs < NOTICED_MS) return;
  const { services: [{ copies = {} }] } = await ask(machine, "apps shop");
  const listed = machine.disk.hangs ? "" : (await machine.run("volume list")).out;
  record(machine.name, `apps: ${copies[VOLUME]}`);
  const behind = falselyInSync(world, `${copies[VOLUME]} ${listed}`);
  if (database.steadyMs < NOTICED_MS) return;
  assert(
    behind === undefined,
    `${machine.name} does not report that the copy on ${behind?.name} lacks writes`,
  );
}

function falselyInSync({ database, machines }: World, text: string): Machine | undefined {
  return machines.find((each) => !database.copies.includes(each) && text.includes(`${each.name} in sync`));
}

/** Returns the bad news that a report lacks. */
function hiddenProblem(world: World, { isRunning, ready, copies, outcome }: Report): string | undefined {
  const { database } = world;
  if (database.waitMs >= NOTICED_MS && (isRunning || ready > 0 || outcome !== "down")) {
    return "the database is down";
  }
  if (!isSteady(world)) return undefined;
  const behind = falselyInSync(world, copies);
  if (behind !== undefined) return `the copy on ${behind.name} lacks writes`;
  if (database.copies.length === 1 && !["lost", "down"].includes(outcome)) {
    return "the data has only one copy";
  }
}

/** Returns the good news that a report lacks. */
function falseAlarm(
  world: World,
  { isRunning, ready, holder, copies, outcome, text }: Report,
): string | undefined {
  const { database, machines } = world, primary = database.primary!;
  if (!isSteady(world)) return undefined;
  // Without its agent, nobody knows.
  if (!primary.isHealthy) {
    return outcome === "down" && !/may be down/.test(text) ? "the database may serve" : undefined;
  }
  if (!isRunning || ready !== 1 || outcome === "down" || holder !== primary.name) {
    return `the database serves on ${primary.name}`;
  }
  const unlisted = database.copies.find(({ name, isHealthy }) =>
    isHealthy && !copies.includes(`${name} in sync`)
  );
  if (unlisted !== undefined) return `the copy on ${unlisted.name} is in sync`;
  const able = machines.filter((each) =>
    database.copies.includes(each) || each.disk.freeBytes > DISK_BYTES / 10
  );
  const canFailOver = database.copies.length > 1 && able.length > database.minCopies &&
    machines.every(({ isHealthy }) => isHealthy);
  if (canFailOver && outcome !== "returns") return "the database can fail over";
}

function isSteady({ database }: World): boolean {
  return database.waitMs < NO_WAIT_MS && database.steadyMs >= CALM_MS;
}

async function readReport(machine: Machine): Promise<Report> {
  const [apps, check] = await Promise.all(["apps", "check shop"].map((line) => ask(machine, line)));
  const [{ status, services: [{ ready, volumes = {}, copies = {} }] }] = apps,
    [{ outcome, text }] = check.findings;
  record(machine.name, `apps: ${status}, ${ready} ready, ${copies[VOLUME]}; check: ${text}`);
  return {
    isRunning: status === "running",
    ready,
    holder: volumes[VOLUME],
    copies: copies[VOLUME] ?? "",
    outcome,
    text,
  };
}

/** Runs a command with `--json`, and returns its parsed output. */
export async function ask(machine: Machine, line: string) {
  const { out, err } = await machine.run(`${line} --json`);
  assert(out !== "", `${line} fails on ${machine.name}: ${err}`);
  return JSON.parse(out);
}
