/** Moves with a fault after any of their steps, of the database and of a web server without volumes. @module */
import assert from "node:assert/strict";
import type { Machine } from "./machine.ts";
import { between, shuffled } from "./os/random.ts";
import { scheduler } from "./os/scheduler.ts";
import { record } from "./timeline.ts";
import { CALM_MS, type Roles, type World } from "./world.ts";

/** Number of interrupted moves in a round. */
const MOVES = 3;
/** Number of events of all machines in which a move takes its steps. Most steps are too brief for a random time to hit them. */
export const [DATABASE_EVENTS, WEB_EVENTS] = [600, 300];
/** Time after which the lock of an interrupted move has expired, milliseconds. */
const UNLOCKED_MS = 30_000;
/** Interval at which the web server's instances and routes are checked, milliseconds. */
const CHECK_MS = 50;

/** Asserts that each interrupted move of the database ends with one container, which serves with all its copies. */
export async function interruptDatabaseMoves(world: World): Promise<void> {
  for (let count = 0; count < MOVES; count++) {
    const { holder, mirror, third } = world.roles();
    void world.move(shuffled(world.machines)[0], shuffled([mirror, third])[0]);
    await world.until("the move stops the database", () => !holder.containers.runs("db"), { everyMs: 5 });
    await interrupt(world, DATABASE_EVENTS);
    await world.pass(UNLOCKED_MS);
    await world.until("one instance of the database is left", () => hostsOf(world, "db").length === 1);
  }
}

/** Asserts that a moving web server always has an instance, and only one in the end. Without a fault, all nodes always route to it. */
export async function interruptWebMoves(world: World, roles: Roles): Promise<void> {
  await reportWebMoves(world, roles);
  const operate = (line: string) => world.operate(shuffled(world.machines)[0], line);
  const running = () => world.machines.filter(({ containers }) => containers.runs("web"));
  const move = () => {
    const [target] = shuffled(world.machines.filter((each) => !running().includes(each)));
    return operate(`move visited --to ${target.name} --min-uptime 0s`);
  };
  assert(await operate("spawn web:1 --name visited --ports 8080:80"), "the web server does not start");
  await world.pass(CALM_MS);
  const instances = setInterval(() => assert(running().length > 0, "no web server is left"), CHECK_MS);
  const routes = setInterval(() => world.machines.forEach(checkRoute), CHECK_MS);
  assert(await move(), "the move fails");
  clearInterval(routes);
  for (let count = 0; count < MOVES; count++) {
    void move();
    await interrupt(world, WEB_EVENTS);
    await world.until("one web server is left", () => hostsOf(world, "web").length === 1);
  }
  world.machines.forEach(checkRoute);
  clearInterval(instances);
  assert(await operate("stop visited"), "the web server does not stop");
}

/**
 * Asserts that reports count the old instance of a moving web server, and show the move as in progress. A drain
 * of the old machine must wait for the move.
 */
async function reportWebMoves(
  world: World,
  { holder, mirror: target, third: source }: Roles,
): Promise<void> {
  const site = { name: "site", services: { web: { image: "web:1", ports: ["80"] } } };
  holder.disk.put("/site.yaml", JSON.stringify(site));
  const workloads = [
    { name: "site/web", owner: "site", start: "deploy -f site.yaml --yes", stop: "down site" },
    { name: "visited", owner: "visited", start: "spawn web:1 --name visited", stop: "stop visited" },
  ];
  for (const { name, owner, start, stop } of workloads) {
    assert(await world.operate(holder, start), "the web server does not start");
    await world.pass(CALM_MS);
    // Begin on the machine without the database, so that the drain has nothing else to move.
    if (!source.containers.runs("web")) {
      assert(await world.operate(holder, `move ${name} --to ${source.name}`), "the first move fails");
      await world.pass(CALM_MS);
    }
    const moved = world.operate(holder, `move ${name} --to ${target.name} --min-uptime 60s`);
    await world.until("the new instance runs", () => target.containers.runs("web"));
    await world.pass(5_000);
    const progress = `must still leave ${source.name}: the move to ${target.name} is in progress`;
    for (const line of ["check", `check ${owner}`, ...owner === "site" ? ["apps", "apps site"] : []]) {
      const out = (await holder.run(line)).out.replaceAll(/\s+/g, " ");
      assert(out.includes(progress), out);
      assert.doesNotMatch(out, /lacks|is down|down now|is starting|degraded|0\/1/);
    }
    assert(await world.operate(holder, `node drain ${source.name}`), "the drain fails");
    await world.pass(1_000);
    assert(!source.containers.runs("web"), "the drain ends while the old instance serves");
    assert(await world.operate(holder, `node uncordon ${source.name}`), "the machine stays cordoned");
    assert(await moved, "the move fails");
    assert.doesNotMatch((await holder.run("check")).out, /must still leave/);
    assert(await world.operate(holder, stop), "the web server does not stop");
  }
}

/** After a random step of a move, crashes agents or breaks links for a while. All containers go on running. */
async function interrupt(world: World, maxEvents: number): Promise<void> {
  await scheduler.passEvents(between(0, maxEvents));
  const [machine, other] = shuffled(world.machines);
  const [act] = shuffled([
    () => machine.killAgent(),
    () => [machine, other].forEach((each) => each.killAgent()),
    () => machine.losePackets(1),
    () => {
      record(machine.name, `* the link to ${other.name} breaks`);
      machine.severed.add(other);
    },
  ]);
  act();
  await world.pass(0, shuffled([3_000, 50_000])[0]);
  await world.heal({ allowsExtraCopy: true });
}

/** Returns the machines that have a container of `image`. */
export function hostsOf({ machines }: World, image: string): Machine[] {
  return machines.filter(({ containers }) => containers.has(image));
}

function checkRoute(machine: Machine): void {
  const hosts = machine.proxy.routes.filter(({ aliases }) => aliases.includes("visited"))
    .flatMap(({ upstream, fallbacks = [] }) => [upstream, ...fallbacks])
    .map(({ kind, hostname }) => kind === "peer" ? machine.resolve(hostname) as Machine : machine);
  assert(
    hosts.some(({ containers }) => containers.runs("web")),
    `${machine.name} has no route to a web server`,
  );
}
