/** Moves whose target is silent for a few seconds, at several moments of the move. @module */
import assert from "node:assert/strict";
import { PEER_LIMITS } from "../../../agent/cluster/peer/limits.ts";
import { HEARTBEAT_LATE_MS, HEARTBEAT_MS, MACHINE_PROBE_MS } from "../../../agent/cluster/core/limits.ts";
import type { Machine } from "./machine.ts";
import { CALM_MS, type World } from "./world.ts";

const { clientPingMs, pingTimeoutMs } = PEER_LIMITS;
/** Time that the target takes to create a container, in which the call that starts it is pinged twice; milliseconds. */
const SLOW_START_MS = 2.5 * clientPingMs;
/** Length of an agent's stall that makes it miss one ping, milliseconds. */
const STALL_MS = pingTimeoutMs + 2_000;
/**
 * When the target's agent stalls, in milliseconds since the move began: while the target is asked for its offer, before
 * each ping of the slow start, and while the new instance is watched.
 */
const STALLS_AT_MS = [0, clientPingMs - 500, 2 * clientPingMs - 500, SLOW_START_MS + 3_000];
/** Length of a link failure after which the other nodes count a machine as unreachable, milliseconds. */
const CUT_MS = HEARTBEAT_MS + HEARTBEAT_LATE_MS + MACHINE_PROBE_MS + 200;
/** When the target's link fails, in milliseconds since the move began: during the start, and while the new instance is watched. */
const CUTS_AT_MS = [100, 2_000, 5_000];

/** Asserts that a move of the database succeeds with one start, although its target misses a ping. */
export async function missPingsInDatabaseMoves(world: World): Promise<void> {
  for (const atMs of STALLS_AT_MS) {
    const { mirror: target, third } = world.roles();
    const { starts } = target.containers;
    target.containers.createDelayMs = SLOW_START_MS;
    const moved = world.move(third, target);
    await world.pass(atMs);
    target.starveAgent(STALL_MS);
    assert(await moved, `the move fails if its target stalls after ${atMs} ms`);
    assert(world.database.primary === target, "the database has not moved");
    assert.equal(target.containers.starts, starts + 1, "the database is started more than once");
    target.containers.createDelayMs = 0;
    await world.heal();
  }
}

/** Asserts that a move of a web server succeeds although its target misses a ping, or is briefly unreachable. */
export async function missPingsInWebMoves(world: World): Promise<void> {
  const [first] = world.machines;
  assert(
    await world.operate(first, "spawn web:1 --name visited --ports 8080:80"),
    "the web server does not start",
  );
  await world.pass(CALM_MS);
  for (const atMs of STALLS_AT_MS) {
    await moveWebServer(world, async (target) => {
      target.containers.createDelayMs = SLOW_START_MS;
      await world.pass(atMs);
      target.starveAgent(STALL_MS);
    });
  }
  for (const atMs of CUTS_AT_MS) {
    await moveWebServer(world, async (target) => {
      await world.pass(atMs);
      target.losePackets(1);
      await world.pass(CUT_MS);
      target.losePackets(0);
    });
  }
  assert(await world.operate(first, "stop visited"), "the web server does not stop");
}

/** Moves the web server while `disturb` acts on the target. A third machine coordinates the move. */
async function moveWebServer(world: World, disturb: (target: Machine) => Promise<void>): Promise<void> {
  const [target, third] = world.machines.filter(({ containers }) => !containers.runs("web"));
  const [isMoved] = await Promise.all([
    world.operate(third, `move visited --to ${target.name}`),
    disturb(target),
  ]);
  assert(isMoved, "the move fails");
  target.containers.createDelayMs = 0;
  await world.heal({ allowsExtraCopy: true });
  const hosts = world.machines.filter(({ containers }) => containers.has("web"));
  assert.deepEqual(hosts.map(({ name }) => name), [target.name]);
}
