import assert from "node:assert/strict";
import type { Fault } from "./faults.ts";
import type { Machine } from "./machine.ts";
import { shuffled } from "./os/random.ts";
import { ask } from "./reports.ts";
import type { Roles, World } from "./world.ts";

const DAY_MS = 86_400_000;
/** Lengths of an absence, days: longer than gossip remembers a member, than a month, and than a year. */
const DAYS = [2, 40, 420] as const;
/** Time in which gossip reports a failure; milliseconds. */
const FAILED_MS = 45_000;
/** Time after a leap in which gossip forgets old members, and the agents act on that; milliseconds. */
const SETTLED_MS = 30_000;
/** Time after which a machine that has returned gets the right time, milliseconds. */
const NTP_MS = 20_000;
/** The bounds of a failover. To the history, a leap is a time in which no agent has watched. */
const BOUNDS = { maxWaitMs: 25_000, maxStarts: 1, isUnwatched: () => true };

/** Deaths and partitions that last for days. */
export const FOR_DAYS = {
  ...forEachLength("a machine is off", async (world, roles, ms) => {
    const [away, other] = shuffled([roles.holder, roles.mirror, roles.third]);
    await createRetired(world, away);
    away.powerOff();
    await world.pass(FAILED_MS);
    await removeRetired(world, other);
    world.leap(ms);
    await world.pass(SETTLED_MS);
    await welcomeBack(world, { away, ms });
  }),
  ...forEachLength("a machine is cut off", async (world, { holder: away, mirror, third }, ms) => {
    await createRetired(world, away);
    await operate(world, third, "spawn --name invoices --schedule @daily web:2");
    away.severed.add(third).add(mirror);
    const { starts } = away.containers;
    await world.pass(FAILED_MS);
    await world.until("gossip has reported both failures", () => away.isAlone);
    await removeRetired(world, third);
    world.leap(ms);
    await world.pass(SETTLED_MS);
    // The job is due just after this leap, by the clock of the minority.
    world.leap(DAY_MS - (Date.now() + away.clockOffsetMs + 5_000) % DAY_MS);
    await world.pass(SETTLED_MS);
    assert.equal(away.containers.starts, starts, "the minority starts a container");
    assert(await lacksMajority(away), "the minority sees a majority");
    await operate(world, third, "remove invoices");
    await welcomeBack(world, { away, ms });
  }),
  "two agents are stopped for 2 days": {
    ...BOUNDS,
    maxStarts: 0,
    async story(world, { holder, mirror, third }) {
      for (const machine of [mirror, third]) await machine.stopAgent();
      await world.pass(5_000);
      world.leap(2 * DAY_MS);
      await world.pass(SETTLED_MS);
      assert(!await lacksMajority(holder), "stopped agents count as failed");
      for (const machine of [mirror, third]) machine.start();
    },
  },
} satisfies Record<string, Fault>;

/** Returns a fault for each of {@linkcode DAYS}. Its story gets the length in milliseconds. */
function forEachLength<Name extends string>(
  name: Name,
  story: (world: World, roles: Roles, ms: number) => Promise<void>,
) {
  const faults = DAYS.map((days): [string, Fault] => [
    `${name} for ${days} days`,
    { ...BOUNDS, story: (world, roles) => story(world, roles, days * DAY_MS) },
  ]);
  return Object.fromEntries(faults) as Record<`${Name} for ${typeof DAYS[number]} days`, Fault>;
}

/** Creates an application on all machines, a workload on this one, a token and a secret. */
async function createRetired(world: World, machine: Machine): Promise<void> {
  const services = { web: { image: "web:1", restart: "always", deploy: { replicas: 3 } } };
  machine.disk.put("/compose.yaml", JSON.stringify({ name: "retired", services }));
  machine.disk.put("/password", "marker");
  await operate(world, machine, "deploy --yes");
  await operate(world, machine, `spawn --name retired-worker --restart always --node ${machine.name} web:1`);
  await operate(world, machine, "token create retired --role admin");
  await operate(world, machine, "secret set retired --from-file /password");
  await world.pass(5_000);
}

async function removeRetired(world: World, machine: Machine): Promise<void> {
  for (
    const line of ["remove retired", "remove retired-worker", "token remove retired", "secret remove retired"]
  ) {
    await operate(world, machine, line);
  }
}

/** Ends an absence of `ms`. At first, the machine's clock is behind or ahead by that much. Nothing that was removed may return. */
async function welcomeBack(world: World, { away, ms }: { away: Machine; ms: number }): Promise<void> {
  const [wrongMs] = shuffled([-ms, ms]);
  away.stepClock(wrongMs);
  away.severed.clear();
  away.start();
  await world.pass(NTP_MS);
  away.stepClock(-wrongMs);
  world.afterRound = async () => {
    for (const machine of world.machines) {
      for (const line of ["apps", "list -A", "token list", "secret list"]) {
        const listed = JSON.stringify(await ask(machine, line));
        assert(!/retired|"invoices"/.test(listed), `"${line}" on ${machine.name} shows what was removed`);
      }
      assert(!machine.containers.runs("web"), `a removed container runs on ${machine.name}`);
    }
  };
}

async function lacksMajority(machine: Machine): Promise<boolean> {
  return /^Critical: The cluster has no majority/m.test((await machine.run("check")).out);
}

async function operate(world: World, machine: Machine, line: string): Promise<void> {
  assert(await world.operate(machine, line), `"${line}" fails`);
}
