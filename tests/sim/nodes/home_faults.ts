import assert from "node:assert/strict";
import { REPLACE_MS } from "../../../agent/storage/mirrors/repairs.ts";
import { HomeRecords } from "../../../agent/storage/volumes/home_records.ts";
import { TEST_CONFIG } from "../../cluster/nodes.ts";
import { NO_WAIT_MS, VOLUME } from "./database.ts";
import type { Fault } from "./faults.ts";
import type { Machine } from "./machine.ts";
import { shuffled } from "./os/random.ts";
import { record } from "./timeline.ts";
import type { Roles, World } from "./world.ts";

const { failbackMs } = TEST_CONFIG;
/** Longest waits of a client for a move, and for a failover; milliseconds. */
const [MOVE_MS, FAILOVER_MS] = [10_000, 25_000];

// These machines have no mounts, so a story publishes the home. No agent may withdraw it for lack of root's consent.
HomeRecords.prototype.published = () => [];

/** Faults of the machine on which the database's folder is covered. */
export const OF_HOMES = {
  "the home fails, and gets the database back": {
    maxWaitMs: FAILOVER_MS,
    maxStarts: 2,
    keepsUnsynced: true,
    async story(world, { holder }) {
      await makeHome(world, holder);
      await failOver(world, holder);
      await returnsAfter(world, { home: holder, waitMs: failbackMs });
    },
  },
  "the home fails twice": {
    maxWaitMs: FAILOVER_MS,
    maxStarts: 4,
    keepsUnsynced: true,
    async story(world, { holder }) {
      await makeHome(world, holder);
      for (const waitMs of [failbackMs, 2 * failbackMs]) {
        await failOver(world, holder);
        await returnsAfter(world, { home: holder, waitMs });
      }
    },
  },
  "the home returns after its copy was replaced": {
    maxWaitMs: FAILOVER_MS,
    maxStarts: 2,
    keepsUnsynced: true,
    async story(world, { holder, third }) {
      await makeHome(world, holder);
      holder.powerOff();
      await world.pass(REPLACE_MS + 60_000);
      assert.match(
        (await third.run("apps shop")).out,
        /\/srv\/pg on n\d is unavailable: .* return after n\d is back/,
      );
      holder.start();
      await returnsAfter(world, { home: holder, waitMs: failbackMs });
    },
  },
  "the home is cordoned, and later left by a move": {
    maxWaitMs: MOVE_MS,
    maxStarts: 4,
    keepsUnsynced: true,
    async story(world, { holder, mirror, third }) {
      await makeHome(world, holder);
      assert(await world.operate(third, `drain ${holder.name}`), "the drain fails");
      await staysAway(world, { home: holder, waitMs: failbackMs + 30_000 });
      assert(await world.operate(third, `uncordon ${holder.name}`), "the node stays cordoned");
      await returnsAfter(world, { home: holder, waitMs: failbackMs });
      assert(await world.move(mirror, third), "the move fails");
      await staysAway(world, { home: holder, waitMs: failbackMs + 30_000 });
      assert(world.database.copies.includes(holder), "the home has lost its copy");
      const [, advice] = /"hypercore (move .*?)"/.exec((await third.run("check shop")).out)!;
      assert(await world.operate(third, advice), "the advised move fails");
    },
  },
  "another machine becomes the home while the first is down": {
    maxWaitMs: FAILOVER_MS,
    maxStarts: 2,
    keepsUnsynced: true,
    async story(world, { holder, third }) {
      await makeHome(world, holder);
      holder.powerOff();
      await world.pass(2 * FAILOVER_MS);
      await makeHome(world, third);
      holder.start();
      await staysAway(world, { home: holder, waitMs: failbackMs + 60_000 });
      assert.match((await holder.run("check shop")).out, /no longer its home.*checkout shop/);
    },
  },
  "the home of a stopped database dies, and a mirror becomes the home": idleHomeDies("stop", "mirror"),
  "the home of a removed database dies, and the third machine becomes the home": idleHomeDies(
    "down",
    "third",
  ),
  "a machine dies during the failback": {
    maxWaitMs: 2 * FAILOVER_MS,
    async story(world, { holder }) {
      await makeHome(world, holder);
      await failOver(world, holder);
      await world.until("the home is in sync", () => world.database.copies.includes(holder));
      const [victim] = shuffled([holder, world.database.primary!]);
      await world.pass(failbackMs, failbackMs + 3_000);
      await failOver(world, victim);
      await world.pass(2 * failbackMs);
      await untilHome(world, holder);
    },
  },
} satisfies Record<string, Fault>;

/** No service fails over, so only the new home makes a mirror take over. */
function idleHomeDies(command: string, role: keyof Roles): Fault {
  return {
    maxWaitMs: Infinity,
    maxStarts: 2,
    async story(world, { holder, [role]: heir }) {
      // It then has the present Compose file.
      assert(await world.deploy(heir), "the update fails");
      await makeHome(world, holder);
      assert(await world.operate(holder, `${command} shop`), "the database does not stop");
      world.isStopped = true;
      await world.pass(MOVE_MS);
      holder.powerOff();
      await world.pass(FAILOVER_MS);
      await publishHome(world, heir);
      await world.pass(FAILOVER_MS);
      assert(await world.operate(heir, "up --yes"), "up at the new home fails");
      world.isStopped = false;
      await world.until("the database runs at its new home", () => world.database.primary === heir);
    },
  };
}

async function makeHome(world: World, machine: Machine): Promise<void> {
  await publishHome(world, machine);
  await untilHome(world, machine);
}

/** Does what the agent does after root's consent, for the time of the round. */
async function publishHome(world: World, machine: Machine): Promise<void> {
  record(machine.name, "* becomes the home");
  const folders = [{ path: "/srv/pg", volume: VOLUME }];
  await machine.withHomes((homes) =>
    homes.publish("shop", { node: machine.name, askedAtMs: Date.now(), folders })
  );
  world.afterRound = async () => {
    for (const each of world.machines) await each.withHomes((homes) => homes.withdraw("shop"));
  };
}

async function failOver(world: World, machine: Machine): Promise<void> {
  machine.powerOff();
  await world.pass(2 * FAILOVER_MS);
  machine.start();
}

async function staysAway(world: World, { home, waitMs }: { home: Machine; waitMs: number }): Promise<void> {
  await world.pass(waitMs);
  assert(world.database.primary !== home, "the database returns too early");
}

async function returnsAfter(world: World, wait: { home: Machine; waitMs: number }): Promise<void> {
  await staysAway(world, wait);
  await untilHome(world, wait.home);
}

async function untilHome(world: World, home: Machine): Promise<void> {
  const { database } = world;
  await world.until(
    "the database serves at home",
    () => database.primary === home && database.waitMs < NO_WAIT_MS && database.copies.length > 1,
  );
  await world.pass(FAILOVER_MS);
}
