import assert from "node:assert/strict";
import { survive } from "../../sim/nodes/simulate.ts";

Deno.test("a seed of real nodes repeats its timeline to the millisecond", async () => {
  const run = () => survive(2, ["the holder of much data dies", "a storm"]);
  assert.equal(await run(), await run());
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

Deno.test("a drain says what it waits for, and outlives its command and any agent", async () => {
  await survive(0, ["a drain finds no node, and is canceled or completes later", "drains are interrupted"]);
});

Deno.test("a home node fails back at once after a planned reboot, and only then", async () => {
  await survive(0, [
    "the machines are rebooted by the guide, and the home gets the database back at once",
    "the home fails after a planned reboot, and is rebooted during its wait",
  ]);
});

Deno.test("a move survives a missed ping of its target", async () => {
  await survive(0, [
    "the target of the database's move misses a ping",
    "the target of a web server's move misses a ping",
  ]);
});
