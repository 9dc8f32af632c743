import assert from "node:assert/strict";
import type { FaultName } from "./faults.ts";
import { simulate } from "./simulate.ts";

/** Runs a seed, which also selects the number of copies, and returns its timeline. */
async function survive(seed: number, faults: FaultName[]): Promise<string> {
  const { failure, rounds, timeline } = await simulate(seed, faults);
  if (failure !== undefined) assert.fail(failure);
  assert.equal(rounds, faults.length);
  return timeline;
}

Deno.test("a seed of real nodes repeats its timeline to the millisecond", async () => {
  const run = () => survive(2, ["the holder of much data dies", "a storm"]);
  assert.equal(await run(), await run());
});

Deno.test("weeks of absence make no majority, and bring back nothing that was removed", async () => {
  await survive(4, [
    "two agents are stopped for 2 days",
    "a machine is cut off for 40 days",
    "a machine is off for 420 days",
  ]);
});

Deno.test("a database on two copies survives faults of machines, agents and links", async () => {
  await survive(0, [
    "the holder shuts down without a hand-over",
    "the holder is cut off without its agent",
    "the holder's agent stays away",
    "the holder's agent starves",
    "the holder's proxy outlives its agent, and then the machine dies",
    "the holder's agent and proxy crash",
    "the home fails, and gets the database back",
    "only the mirror's agent runs",
    "a mirror loses packets",
    "the holder and a mirror die",
    "moves of a web server are interrupted",
    "all machines lose power at a second error of the file system",
  ]);
});

Deno.test("a database that needs both its copies gets a new one, moves and is updated", async () => {
  await survive(1, [
    "the holder loses packets until a mirror takes over",
    "a mirror dies",
    "the holder returns from a snapshot",
    "the database moves",
    "the holder cannot start the database again",
    "the holder dies, and the database is updated",
    "clocks jump during an outage",
    "the holder has a read-only disk",
    "the holder has a link for small frames",
    "the holder's copy differs, and it reboots at once",
    "the holder's file system finds a damaged block, and its successor's an error",
    "the holder's copy differs, and it reboots while no disk has room",
  ]);
});

Deno.test("a database that needs two of three copies keeps the healthy ones", async () => {
  await survive(3, [
    "a mirror's disk hangs",
    "the volume grows while a mirror's agent is away",
    "the holder's firewall blocks the mirrors' ports",
    "the target of a move dies",
    "the holder's file system finds a damaged block, and no disk has room",
    "two copies outvote a mirror that min_copies needs",
    "restores are interrupted",
  ]);
});
