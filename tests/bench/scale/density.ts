import assert from "node:assert/strict";
import { setTimeout as delay } from "node:timers/promises";
import { TestLan } from "../../support/lan.ts";
import { machineFacts } from "../support/agent.ts";
import { setting } from "../support/setting.ts";
import { type Figures, idleFigures, measureEach, report, usedDuring } from "./figures.ts";
import { Docker, Hypercore, PATIENCE_MS, SERVICE, type System } from "./systems.ts";

const SERVICES = { a: SERVICE, b: SERVICE, c: SERVICE };
const PER_APPLICATION = Object.keys(SERVICES).length;
/** Number of applications with which the early starts are measured; they have 51 containers. */
const FEW_APPLICATIONS = 17;
/** Number of applications that are deployed at the same time while the node fills. */
const FILLING = 4;
/** Number of applications whose deploys, one after the other, give the cost of a start. */
const MEASURED = 5;
/** Two intervals of the health checks, seconds. */
const [SETTLE_SECONDS, IDLE_SECONDS] = [60, 60];
/** Without them, 0.1.0 ends at 225 containers. */
const EARLIER_FLAGS = ["--vcpu-limit", "1000", "--subnet", "192.168.124.0/22"];

const EARLY_START = "CPU of a start at 51 containers, ms";
const LATE_START = "CPU of a start on the full node, ms";
const IDLE_CPU = "idle CPU, % of a core";
const READY = "ready after `kill -9`, s";

/**
 * Fills one node with $CONTAINERS containers (501) in applications of three, and measures their starts, the idle node, and the agent's return
 * after a crash. Then it does the same with Docker, and with the bundle of an earlier build in the directory $HYPERCORE_BEFORE.
 * Returns Markdown. Throws if a deploy fails, or if a container ends.
 */
export async function densityBench(): Promise<string> {
  const facts = machineFacts(), bundle = Deno.env.get("HYPERCORE_BEFORE");
  const applications = Math.max(
    FEW_APPLICATIONS + MEASURED,
    Math.ceil(setting("CONTAINERS", 501) / PER_APPLICATION),
  );
  const on = (create: (lan: TestLan) => System) => async () => {
    await using system = create(await TestLan.create(1));
    return await measure(system, applications);
  };
  const results = await measureEach({
    Hypercore: on((lan) => new Hypercore(lan)),
    Docker: on((lan) => new Docker(lan)),
    earlier: bundle === undefined
      ? undefined
      : on((lan) => new Hypercore(lan, { bundle, flags: EARLIER_FLAGS })),
  });
  const { Hypercore: own, Docker: docker, earlier } = results;
  const tables = report(results, [
    { title: "idle CPU ÷ the earlier build", of: own?.[IDLE_CPU], by: earlier?.[IDLE_CPU], atMost: 0.25 },
    { title: "idle CPU ÷ Docker", of: own?.[IDLE_CPU], by: docker?.[IDLE_CPU], atMost: 0.5 },
    { title: "ready ÷ the earlier build", of: own?.[READY], by: earlier?.[READY], atMost: 0.25 },
    {
      title: "CPU of a late start ÷ an early one",
      of: own?.[LATE_START],
      by: own?.[EARLY_START],
      atMost: 1.5,
    },
  ]);
  return `${facts}; ${applications * PER_APPLICATION} containers, each checked every 30 s\n\n${tables}`;
}

async function measure(system: System, applications: number): Promise<Figures> {
  await system.growTo(1);
  const [meter] = system.meters;
  const early = await fill(system, { from: 0, to: FEW_APPLICATIONS });
  const late = await fill(system, { from: FEW_APPLICATIONS, to: applications });
  await delay(SETTLE_SECONDS * 1000);
  const idle = await idleFigures([meter], IDLE_SECONDS);
  const containers = meter.containers();
  assert.equal(containers.length, applications * PER_APPLICATION);
  const figures = {
    [EARLY_START]: early.cpuMs,
    [LATE_START]: late.cpuMs,
    "deploy of three services on the full node, s": late.deploySeconds,
    [IDLE_CPU]: idle.cpuPercent,
    "memory outside of containers, MiB": idle.mebibytes,
    "processes outside of containers": idle.processes,
  };
  if (!(system instanceof Hypercore)) return figures;
  const [agent] = system.agents;
  await agent.end("SIGKILL");
  const restart = await usedDuring([meter], () => agent.run({ deadlineMs: PATIENCE_MS }));
  assert.deepEqual(meter.containers(), containers);
  return { ...figures, [READY]: restart.seconds };
}

/**
 * Deploys the applications with the numbers `from` up to `to`. Returns what the last ones took: the node's CPU time per container,
 * which includes all that it does meanwhile, and the duration of a deploy.
 */
async function fill(
  system: System,
  { from, to }: { from: number; to: number },
): Promise<{ cpuMs: number; deploySeconds: number }> {
  let next = from;
  const deployUpTo = async (end: number) => {
    while (next < end) await system.up(`app${next++}`, SERVICES);
  };
  await Promise.all(Array.from({ length: FILLING }, () => deployUpTo(to - MEASURED)));
  const { cpuSeconds, seconds } = await usedDuring(system.meters, () => deployUpTo(to));
  return { cpuMs: 1000 * cpuSeconds / (MEASURED * PER_APPLICATION), deploySeconds: seconds / MEASURED };
}
