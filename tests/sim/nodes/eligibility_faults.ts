import assert from "node:assert/strict";
import { ELIGIBLE_MS, INELIGIBLE_MS } from "../../../agent/storage/mirrors/eligible_nodes.ts";
import { NO_WAIT_MS } from "./database.ts";
import type { Fault } from "./faults.ts";
import type { Machine } from "./machine.ts";
import type { World } from "./world.ts";

/** The bounds while a fit machine has a copy in sync. */
const PASSED_ON = { maxWaitMs: 45_000, maxStarts: 1 } satisfies Partial<Fault>;
const NO_CGROUP = "the kernel has no memory cgroup";

/** Faults of machines that can store a copy, but cannot run the database. */
export const OF_ELIGIBILITY = {
  "the holder cannot start the database again": {
    ...PASSED_ON,
    async story(_, { holder }) {
      holder.containers.failsStarts = true;
      await crashDatabase(holder);
    },
  },
  "the holder dies, and its successor cannot start the database": {
    ...PASSED_ON,
    appliesTo: ({ copies }) => copies === 3,
    async story(world, { holder, mirror, third }) {
      const heirs = [mirror.containers, third.containers];
      for (const each of heirs) each.failsStarts = true;
      holder.powerOff();
      await world.until("a mirror takes over", () => heirs.some(({ failedStarts }) => failedStarts > 0));
      for (const each of heirs) each.failsStarts = each.failedStarts > 0;
    },
  },
  "the holder reboots, and the only mirror cannot start the database": {
    ...PASSED_ON,
    appliesTo: ({ copies }) => copies === 2,
    async story(world, { holder, mirror }) {
      mirror.containers.failsStarts = true;
      holder.powerOff();
      await world.until("the mirror takes over", () => mirror.containers.failedStarts > 0);
      holder.start();
    },
  },
  "no machine can start the database": {
    maxWaitMs: Infinity,
    async story(world, { holder, mirror, third }) {
      for (const { containers } of world.machines) containers.failsStarts = true;
      await crashDatabase(holder);
      await world.pass(300_000);
      for (const each of [mirror, third]) {
        const tries = each.containers.failedStarts;
        assert(tries === Number(world.database.copies.includes(each)), `${each.name} has had ${tries} tries`);
      }
      assert.match(
        (await third.run("apps shop")).out,
        /db.1 must still leave n\d, where starts keep failing: /,
      );
      for (const { containers } of world.machines) containers.failsStarts = false;
      await untilServing(world);
      // Otherwise the next round would begin with the longest backoff of restarts.
      assert(await world.deploy(holder), "the update fails");
    },
  },
  "the database keeps crashing": {
    maxWaitMs: Infinity,
    async story(world, { holder }) {
      for (let count = 0; count < 5; count++) {
        await crashDatabase(holder);
        await untilServing(world);
        assert(world.database.primary === holder, "a broken database is moved");
      }
      assert(await world.deploy(holder), "its repair fails");
    },
  },
  "a mirror becomes unfit, and then the holder dies": {
    ...PASSED_ON,
    async story(world, { holder, mirror, third }) {
      mirror.runtimeCheck.failure = NO_CGROUP;
      if (world.options.copies === 2) await world.pass(ELIGIBLE_MS + INELIGIBLE_MS + 30_000);
      assert(world.database.copies.includes(third), "the fit machine gets no copy");
      holder.powerOff();
    },
  },
  "only the holder is fit": {
    maxWaitMs: NO_WAIT_MS,
    maxStarts: 0,
    async story(world, { holder, mirror, third }) {
      mirror.runtimeCheck.failure = third.runtimeCheck.failure = NO_CGROUP;
      await world.pass(2 * INELIGIBLE_MS);
      assert(world.database.copies.includes(mirror), "the data is not kept");
      assert.match((await holder.run("check shop --json")).out, /would stay down: no other node can run it/);
      third.runtimeCheck.failure = undefined;
      await world.until("the fit machine has a copy", () => world.database.copies.includes(third));
    },
  },
} satisfies Record<string, Fault>;

async function crashDatabase({ containers }: Machine): Promise<void> {
  for (const { id, image } of await containers.list()) if (image.includes("db:")) containers.killTask(id);
}

async function untilServing(world: World): Promise<void> {
  await world.pass(NO_WAIT_MS);
  await world.until("the database serves", () => world.database.waitMs < NO_WAIT_MS);
}
