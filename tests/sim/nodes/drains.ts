/** Drains of the database's machine that continue without their command. @module */
import assert from "node:assert/strict";
import { DRAIN_RETRY } from "../../../agent/scheduling/moves/node_drain.ts";
import { MOVE_PEER_MS } from "../../../agent/storage/mirrors/repairs.ts";
import { DATABASE_EVENTS, hostsOf } from "./interrupted_moves.ts";
import { between, shuffled } from "./os/random.ts";
import { scheduler } from "./os/scheduler.ts";
import { CALM_MS, type Roles, type World } from "./world.ts";

/**
 * Stops the agent of the drained machine, of the target or of the operator's machine after a random step of a
 * drain. Asserts that the database leaves the drained machine without a second command.
 */
export async function interruptDrains(world: World): Promise<void> {
  for (const role of ["holder", "mirror", "third"] as const) {
    const roles = world.roles(), { holder, third } = roles;
    void world.operate(third, `node drain ${holder.name} --min-uptime 5s`);
    await world.until("the drain stops the database", () => !holder.containers.runs("db"), { everyMs: 5 });
    await scheduler.passEvents(between(0, DATABASE_EVENTS));
    const [stop] = shuffled([() => roles[role].killAgent(), () => roles[role].stopAgent()]);
    await stop();
    await world.pass(0, shuffled([3_000, 50_000])[0]);
    roles[role].start();
    await world.until("the database has left", () => {
      const hosts = hostsOf(world, "db");
      return hosts.length === 1 && hosts[0] !== holder;
    });
    await world.heal({ allowsExtraCopy: true });
    assert(world.database.primary !== holder, "the database is back on the drained machine");
    assert.doesNotMatch((await third.run("check")).out, /being drained/);
    assert(await world.operate(third, `node uncordon ${holder.name}`), "the machine stays cordoned");
    // The move may have made an extra copy, which is kept for a while.
    await world.pass(MOVE_PEER_MS);
    await world.heal();
  }
}

/**
 * Drains the database's machine while the others are cordoned. Asserts that the commands report the reason,
 * that `uncordon` cancels the drain, and that the drain otherwise completes once a machine is available.
 */
export async function blockDrain(world: World, { holder, mirror, third }: Roles): Promise<void> {
  const setOthers = async (verb: string) => {
    for (const { name } of [mirror, third]) assert(await world.operate(third, `node ${verb} ${name}`));
  };
  const reason = new RegExp(`shop/db.1 must still leave ${holder.name}, which is being drained: .*cordoned`);
  await setOthers("cordon");
  const { code, err } = await third.run(`node drain ${holder.name}`);
  assert.equal(code, 1);
  assert.match(err, /The drain continues/);
  for (const line of ["check", "check shop", "apps", "apps shop"]) {
    assert.match((await mirror.run(line)).out.replaceAll(/\s+/g, " "), reason);
  }
  assert(await world.operate(third, `node uncordon ${holder.name}`));
  await setOthers("uncordon");
  await world.pass(DRAIN_RETRY.maxMs);
  assert(world.database.primary === holder, "a canceled drain moves the database");
  assert.doesNotMatch((await mirror.run("check")).out, /being drained/);

  await setOthers("cordon");
  assert(!await world.operate(holder, `node drain ${holder.name}`), "the drain succeeds without a target");
  await world.pass(CALM_MS);
  assert(await world.operate(third, `node uncordon ${mirror.name}`));
  await world.until("the database has left", () => world.database.primary === mirror);
  await world.pass(2 * CALM_MS);
  for (const { name } of [holder, third]) assert(await world.operate(third, `node uncordon ${name}`));
}
