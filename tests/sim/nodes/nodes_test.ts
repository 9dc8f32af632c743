import { survive } from "./simulate.ts";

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
    "the holder of a stopped database dies, and up starts it elsewhere",
    "the holder of a removed database dies, and up starts it elsewhere",
    "a service fails over with a dependency that is slow to become healthy",
  ]);
});

Deno.test("rule 4j: a single worker never runs twice, and is not stopped without need", async () => {
  await survive(0, [
    "a worker's machine cannot send",
    "a worker's agent hangs",
    "a spawned worker's machine returns after the failover",
    "a worker loses the majority, and gets it back",
    "a worker is cut off while the other agents are stopped",
    "a worker's agent is stopped, and the other machines lose power",
    "a worker's agent is the first to return after all stopped at once",
    "a worker outlasts pauses of the network, and restarts of agents",
  ]);
});
