import assert from "node:assert/strict";
import { NO_WAIT_MS, VOLUME } from "./database.ts";
import type { Machine } from "./machine.ts";
import { record } from "./timeline.ts";
import { CALM_MS, type World } from "./world.ts";

/** Time after which an outage must be reported, milliseconds. */
const NOTICED_MS = 30_000;
/** Time in which a report must catch up with a recovery, milliseconds. Gossip tries a member that it takes for failed every 30 s. */
const LAG_MS = 60_000;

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
  for (const machine of world.machines.filter(({ isHealthy }) => isHealthy)) {
    for (let waitedMs = 0;; waitedMs += CALM_MS) {
      const report = await readReport(machine);
      const hidden = hiddenTrouble(world, report), alarm = falseAlarm(world, report);
      assert(hidden === undefined, `${machine.name} does not report that ${hidden}`);
      if (alarm === undefined) break;
      assert(waitedMs < LAG_MS, `${machine.name} does not report that ${alarm}`);
      await world.pass(CALM_MS);
    }
  }
}

/** Returns the bad news that a report lacks. */
function hiddenTrouble(world: World, { isRunning, ready, copies, outcome }: Report): string | undefined {
  const { database, machines } = world;
  if (database.waitMs >= NOTICED_MS && (isRunning || ready > 0 || outcome !== "down")) {
    return "the database is down";
  }
  if (!isSteady(world)) return undefined;
  const behind = machines.find((each) =>
    !database.copies.includes(each) && copies.includes(`${each.name} in sync`)
  );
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
  const canFailOver = database.copies.length > 1 && machines.every(({ isHealthy }) => isHealthy);
  if (canFailOver && outcome !== "returns") return "the database can fail over";
}

function isSteady({ database }: World): boolean {
  return database.waitMs < NO_WAIT_MS && database.steadyMs >= CALM_MS;
}

async function readReport(machine: Machine): Promise<Report> {
  const [apps, check] = await Promise.all(["apps", "check shop"].map(async (line) => {
    const { out, err } = await machine.run(`${line} --json`);
    assert(out !== "", `${line} fails on ${machine.name}: ${err}`);
    return JSON.parse(out);
  }));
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
