import assert from "node:assert/strict";
import { NO_WAIT_MS } from "./database.ts";
import { BRIEF_MS, type Fault, type FaultName, FAULTS } from "./faults.ts";
import { IncidentAudit } from "./incidents.ts";
import { shuffled } from "./os/random.ts";
import { checkReports, watchOutages } from "./reports.ts";
import { record, seconds } from "./timeline.ts";
import { watchVisitors } from "./visitors.ts";
import { type Roles, World } from "./world.ts";

/** `copies` and `min_copies` of the volume, by the seed modulo their number. */
const SETTINGS = [[2, 1], [2, 2], [3, 1], [3, 2]];
/** Number of rounds of a seed that chooses its faults. */
const ROUNDS = 10;
/** Time for which a fault lasts at least after its story, milliseconds. */
const LASTING_MS = 60_000;

export interface RunOptions {
  seed: number;
  /** The faults of the rounds; random ones by default. */
  faults?: string[];
  isVerbose: boolean;
}

/** Starts a cluster, and runs one round after the other on it. Throws at the first broken promise. */
export async function runRounds({ seed, faults, isVerbose }: RunOptions): Promise<void> {
  const [copies, minCopies] = SETTINGS[seed % SETTINGS.length],
    world = new World({ copies, minCopies, isVerbose });
  const possible = Object.entries<Fault>(FAULTS).filter(([, fault]) =>
    fault.appliesTo?.(world.options) ?? true
  ).map(([name]) => name);
  const names = faults ?? shuffled(possible).slice(0, ROUNDS);
  for (const name of names) {
    assert(possible.includes(name), `"${name}" is none of this seed's faults:\n${possible.join("\n")}`);
  }
  record("world", `seed ${seed}: ${copies} copies, min_copies ${minCopies}`);
  await world.start();
  await world.heal();
  const incidents = new IncidentAudit(world);
  void watchOutages(world);
  for (const name of names) {
    const roles = world.roles();
    record("round", `${name}  holder=${roles.holder.name}  mirror=${roles.mirror.name}`);
    await runRound(world, { fault: FAULTS[name as FaultName], roles, incidents });
  }
}

async function runRound(
  world: World,
  { fault, roles, incidents }: { fault: Fault; roles: Roles; incidents: IncidentAudit },
): Promise<void> {
  const { database, options: { copies, minCopies } } = world,
    { keeps = [], withoutSpareCopy = fault } = fault;
  const { maxWaitMs, maxStarts = Infinity } = minCopies < copies ? fault : withoutSpareCopy;
  const kept = keeps.map((role) => roles[role]).filter((machine) => database.copies.includes(machine));
  database.observe();
  const checkVisitors = watchVisitors([roles.mirror, roles.third]);
  await fault.story(world, roles);
  await world.pass(LASTING_MS);
  // The service must return while the fault lasts.
  while (maxWaitMs < Infinity && database.waitMs > NO_WAIT_MS && database.waitMs <= maxWaitMs) {
    await world.pass(1_000);
  }
  const { longestWaitMs, starts, skipped, hasLostUnsynced } = database.observe();
  record("client", `longest wait ${seconds(longestWaitMs)}, ${starts} starts`);
  assert(!(fault.keepsUnsynced && hasLostUnsynced), "a planned stop loses what the database had not synced");
  assert(
    starts <= maxStarts,
    `the database is restarted without need: ${starts} starts, of ${maxStarts} allowed`,
  );
  for (const machine of kept) assert(!skipped.has(machine), `the healthy copy on ${machine.name} is dropped`);
  // Last, because the two mistakes above also make the client wait.
  assert(
    longestWaitMs <= maxWaitMs,
    `the client waits for ${seconds(longestWaitMs)}, of ${seconds(maxWaitMs)} allowed`,
  );
  if (maxWaitMs <= BRIEF_MS) checkVisitors();
  await checkReports(world);
  await world.heal();
  await checkReports(world);
  const isWatched = maxWaitMs < Infinity && !fault.isUnwatched?.(world.options);
  await incidents.check({ longestWaitMs, isWatched });
  await world.afterRound?.();
  world.afterRound = undefined;
}
