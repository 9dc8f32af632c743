/** Moves with a fault after any of their steps, of the database and of a web server without volumes. @module */
import assert from "node:assert/strict";
import type { Machine } from "./machine.ts";
import { between, shuffled } from "./os/random.ts";
import { scheduler } from "./os/scheduler.ts";
import { record } from "./timeline.ts";
import { CALM_MS, type World } from "./world.ts";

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
export async function interruptWebMoves(world: World): Promise<void> {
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
