import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { HomeNodeSchema } from "../../../proto/gen/hypercore/v1/home_pb.ts";
import { REPLACE_MS } from "../../../agent/storage/mirrors/repairs.ts";
import { HomeNodeRecords } from "../../../agent/storage/volumes/home_node_records.ts";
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
const PORTS = [{ target: 8080, app_protocol: "http" }];

// These machines have no mounts, so a story publishes the home. No agent may withdraw it for lack of root's consent.
HomeNodeRecords.prototype.published = () => [];

/** Faults of a home: the machine on which the database's folder is covered, or on which a project has moved in. */
export const OF_HOME_NODES = {
  "the home fails, and gets the database back": {
    maxWaitMs: FAILOVER_MS,
    maxStarts: 2,
    keepsUnsynced: true,
    async story(world, { holder }) {
      await makeHome(world, holder);
      await moveIn(world, holder);
      await failOver(world, holder);
      assert.notEqual(siteHost(world).name, holder.name);
      using _single = watchSingle(world);
      await returnsAfter(world, { home: holder, waitMs: failbackMs });
      assert.equal(siteHost(world).name, holder.name);
    },
  },
  "the machines are rebooted by the guide, and the home gets the database back at once": {
    maxWaitMs: FAILOVER_MS,
    maxStarts: 6,
    keepsUnsynced: true,
    async story(world, { holder, mirror, third }) {
      await makeHome(world, holder);
      await moveIn(world, holder);
      using _single = watchSingle(world);
      for (const machine of [holder, mirror, third]) {
        await reboot(world, machine);
        await untilSafeToReboot(machine);
        assert(world.database.primary === holder, "the database is not at home");
        assert.equal(siteHost(world).name, holder.name);
        assert(world.database.copies.length > 1, "the database has one copy");
      }
    },
  },
  "the home fails after a planned reboot, and is rebooted during its wait": {
    maxWaitMs: FAILOVER_MS,
    maxStarts: 4,
    // At both shutdowns, the home node ends up as a mirror that `min_copies` needs, whose loss ends the database.
    withoutSpareCopy: { maxWaitMs: FAILOVER_MS, maxStarts: 6 },
    keepsUnsynced: true,
    async story(world, { holder, third }) {
      await makeHome(world, holder);
      await reboot(world, holder);
      await untilSafeToReboot(holder);
      await failOver(world, holder);
      const { code, out } = await third.run("check --safe-to-reboot --timeout 2m");
      assert.match(out, /"shop" has not yet failed back to n\d/);
      assert.equal(code, 1);
      await reboot(world, holder);
      await returnsAfter(world, { home: holder, waitMs: failbackMs });
    },
  },
  "a home without covered folders fails twice": {
    maxWaitMs: FAILOVER_MS,
    maxStarts: 4,
    keepsUnsynced: true,
    async story(world, { holder }) {
      await assignHomeNode(world, holder, { application: "shop", replicas: { db: 1 } });
      await moveIn(world, holder);
      for (const waitMs of [failbackMs, 2 * failbackMs]) {
        await failOver(world, holder);
        await staysAway(world, { home: holder, waitMs });
        assert.notEqual(siteHost(world).name, holder.name);
        await untilHome(world, holder);
        assert.equal(siteHost(world).name, holder.name);
      }
    },
  },
  "a web server's home makes offers, but starts nothing": {
    maxWaitMs: NO_WAIT_MS,
    maxStarts: 0,
    async story(world, { third: home }) {
      await moveIn(world, home, { ports: PORTS });
      const serves = () => world.machines.some(({ containers }) => containers.runs("web"));
      const watch = setInterval(() => assert(serves(), "no web server is left"), 100);
      home.containers.failsStarts = true;
      await deploySite(world, home, { image: "web:2", ports: PORTS });
      const host = siteHost(world);
      const { starts } = host.containers;
      home.containers.failedStarts = 0;
      await world.pass(3.5 * failbackMs);
      assert.deepEqual([home.containers.failedStarts, host.containers.starts], [2, starts]);
      assert.match(
        (await host.run("check site --all")).out,
        /web.1 moves back to its home node .* lacks one of its sysctls/,
      );
      home.containers.failsStarts = false;
      await world.pass(4 * failbackMs);
      assert.equal(siteHost(world).name, home.name);
      clearInterval(watch);
    },
  },
  "a service that stops first cannot start at its home": {
    maxWaitMs: NO_WAIT_MS,
    maxStarts: 0,
    async story(world, { third: home }) {
      const keys = { ports: PORTS, deploy: { update_config: { order: "stop-first" } } };
      await moveIn(world, home, keys);
      using _single = watchSingle(world);
      home.containers.failsStarts = true;
      await deploySite(world, home, { ...keys, image: "web:2" });
      await world.pass(failbackMs + MOVE_MS);
      assert.notEqual(siteHost(world).name, home.name);
      home.containers.failsStarts = false;
      await world.pass(2 * failbackMs + MOVE_MS);
      assert.equal(siteHost(world).name, home.name);
    },
  },
  "the source dies while a scheduler moves home": schedulerMoveFails("mirror"),
  "the home dies while a scheduler moves there": schedulerMoveFails("third"),
  "a web server is moved away from its home": {
    maxWaitMs: NO_WAIT_MS,
    maxStarts: 0,
    async story(world, { mirror, third: home }) {
      await moveIn(world, home);
      assert(await world.operate(home, `move site/web --to ${mirror.name}`), "the move fails");
      await world.pass(failbackMs + 30_000);
      assert.equal(siteHost(world).name, mirror.name);
      const [, advice] = /"hypercore (move .*?)"/.exec((await mirror.run("check site --all")).out)!;
      assert(await world.operate(mirror, advice), "the advised move fails");
      assert.equal(siteHost(world).name, home.name);
    },
  },
  "the home of a web server that uses host-gateway fails": {
    maxWaitMs: FAILOVER_MS,
    async story(world, { mirror, third: home }) {
      await moveIn(world, home, { extra_hosts: ["host:host-gateway"] });
      await failOver(world, home);
      assert(!world.machines.some(({ containers }) => containers.runs("web")), "it runs on another machine");
      await world.until("it runs again", () => home.containers.runs("web"));
      await world.pass(FAILOVER_MS);
      assert.match((await mirror.run("check site --all")).out, /stays on n\d, because it uses host-gateway/);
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
        /\/srv\/pg on n\d is unavailable: .* until n\d is back/,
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
      assert(await world.operate(third, `node drain ${holder.name}`), "the drain fails");
      await staysAway(world, { home: holder, waitMs: failbackMs + 30_000 });
      assert(await world.operate(third, `node uncordon ${holder.name}`), "the node stays cordoned");
      await returnsAfter(world, { home: holder, waitMs: failbackMs });
      assert(await world.move(mirror, third), "the move fails");
      await staysAway(world, { home: holder, waitMs: failbackMs + 30_000 });
      assert(world.database.copies.includes(holder), "the home has lost its copy");
      const [, advice] = /"hypercore (move .*?)"/.exec((await third.run("check shop --all")).out)!;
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
      assert.match((await holder.run("check shop --all")).out, /no longer its home.*\n.*checkout shop/);
    },
  },
  "the home of a stopped database dies, and a mirror becomes the home": idleHomeNodeDies("stop", "mirror"),
  "the home of a removed database dies, and the third machine becomes the home": idleHomeNodeDies(
    "down",
    "third",
  ),
  "the holder of a stopped database dies, and up starts it elsewhere": idlePrimaryDies("stop", "up --yes"),
  "the holder of a stopped database dies, and start starts it elsewhere": idlePrimaryDies(
    "stop",
    "start shop",
  ),
  "the holder of a removed database dies, and up starts it elsewhere": idlePrimaryDies("down", "up --yes"),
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

/** The machine dies after the new instance has started, and before the old node has given the replica up. */
function schedulerMoveFails(role: keyof Roles): Fault {
  return {
    maxWaitMs: FAILOVER_MS,
    async story(world, { holder, mirror, third: home, [role]: victim }) {
      await moveIn(world, home);
      using _single = watchSingle(world);
      assert(await world.operate(holder, `move site/web --to ${mirror.name}`), "the move fails");
      await world.pass(MOVE_MS);
      const moving = holder.run(`move site/web --to ${home.name}`);
      await world.until("it starts at home", () => home.containers.runs("web"), { everyMs: 50 });
      victim.powerOff();
      await world.pass(2 * FAILOVER_MS);
      assert.notEqual(siteHost(world).name, victim.name);
      victim.start();
      await moving;
      await world.pass(2 * FAILOVER_MS);
      siteHost(world);
    },
  };
}

/** No service fails over, so only the new home makes a mirror take over. */
function idleHomeNodeDies(command: string, role: keyof Roles): Fault {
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

/** The volume belongs to no managed directory, so only the command that needs the volume makes a mirror take over. */
function idlePrimaryDies(halt: string, resume: string): Fault {
  return {
    maxWaitMs: Infinity,
    maxStarts: 2,
    async story(world, { holder, third }) {
      // The third machine then has the present Compose file.
      assert(await world.deploy(third), "the update fails");
      assert(await world.operate(holder, `${halt} shop`), "the database does not stop");
      world.isStopped = true;
      await world.pass(MOVE_MS);
      holder.powerOff();
      await world.pass(FAILOVER_MS);
      assert(await world.operate(third, resume), "the database does not start");
      world.isStopped = false;
      await world.until("the database runs elsewhere", () => world.database.primary !== holder);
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
  afterRound(world, async () => {
    for (const each of world.machines) await each.withHomes((homes) => homes.withdraw("shop"));
  });
}

/** Does what a move from Docker does, for the time of the round. */
async function assignHomeNode(
  world: World,
  machine: Machine,
  { application, replicas }: { application: string; replicas?: Record<string, number> },
): Promise<void> {
  const { name: node, nodeId } = machine;
  const home = create(HomeNodeSchema, { node, nodeId, askedAtMs: Date.now(), isMovedIn: true, replicas });
  await machine.withHomes((homes) => homes.assign(application, home));
  afterRound(world, async () => {
    await machine.withHomes((homes) => homes.assign(application, undefined));
    // Without the application's lock, the next round's home would conflict with this removal.
    await world.pass(MOVE_MS);
  });
}

/** Starts a web server without data that has this home. `keys` are those of Compose. */
async function moveIn(world: World, home: Machine, keys = {}): Promise<void> {
  await assignHomeNode(world, home, { application: "site" });
  await deploySite(world, home, keys);
  assert.equal(siteHost(world).name, home.name);
  afterRound(world, async () => assert(await world.operate(home, "down site"), "the site stays"));
}

async function deploySite(world: World, machine: Machine, keys: object): Promise<void> {
  const web = { image: "web:1", restart: "always", ...keys };
  machine.disk.put("/site.yaml", JSON.stringify({ name: "site", services: { web } }));
  assert(await world.operate(machine, "deploy -f site.yaml --yes"), "the site does not start");
  await world.pass(MOVE_MS);
}

/** Returns the only machine on which the web server runs. */
function siteHost({ machines }: World): Machine {
  const hosts = machines.filter(({ containers }) => containers.runs("web"));
  assert.equal(hosts.length, 1);
  return hosts[0];
}

/** Fails the round if the web server runs twice before the disposal. */
function watchSingle({ machines }: World): Disposable {
  const count = () => machines.filter(({ containers }) => containers.runs("web")).length;
  const timer = setInterval(() => assert(count() <= 1, "the service runs twice"), 100);
  return { [Symbol.dispose]: () => clearInterval(timer) };
}

function afterRound(world: World, undo: () => Promise<void>): void {
  const earlier = world.afterRound;
  world.afterRound = () => undo().then(earlier);
}

async function failOver(world: World, machine: Machine): Promise<void> {
  machine.powerOff();
  await world.pass(2 * FAILOVER_MS);
  machine.start();
}

/** Shuts a machine down in order, and boots it. */
async function reboot(world: World, machine: Machine): Promise<void> {
  await machine.stopAgent({ isShutdown: true });
  machine.powerOff();
  await world.pass(FAILOVER_MS);
  const other = world.machines.find((each) => each !== machine)!;
  const { out } = await other.run("check --safe-to-reboot --timeout 0s");
  assert.match(out, new RegExp(`not safe.*\n  node ${machine.name} `));
  machine.start();
}

/** Fails the round unless the cluster has recovered long before an ordinary failback would begin. */
async function untilSafeToReboot(machine: Machine): Promise<void> {
  const { code, out, err } = await machine.run(`check --safe-to-reboot --timeout ${failbackMs / 2}ms`);
  assert.equal(code, 0, err + out);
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
