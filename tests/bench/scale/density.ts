import assert from "node:assert/strict";
import { setTimeout as delay } from "node:timers/promises";
import { TestLan } from "../../support/lan.ts";
import { machineFacts } from "../support/agent.ts";
import { setting } from "../support/setting.ts";
import { type Figures, type IdleFigures, idleFigures, measureEach, report, usedDuring } from "./figures.ts";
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

const EARLY_START = "CPU of a start at 51 containers, ms";
const LATE_START = "CPU of a start on the full node, ms";
const NET_EARLY_START = "that of a start at 51 containers without the idle CPU, ms";
const NET_LATE_START = "that of a start on the full node without the idle CPU, ms";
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
    earlier: bundle === undefined ? undefined : on((lan) => new Hypercore(lan, { bundle })),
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
    {
      title: "the same without the idle CPU",
      of: own?.[NET_LATE_START],
      by: own?.[NET_EARLY_START],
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
  const { idle } = late;
  const containers = meter.containers();
  assert.equal(containers.length, applications * PER_APPLICATION);
  const figures = {
    [EARLY_START]: early.cpuMs,
    [LATE_START]: late.cpuMs,
    [NET_EARLY_START]: early.netCpuMs,
    [NET_LATE_START]: late.netCpuMs,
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

/** What a node uses at one size. */
interface Stage {
  /** Its CPU time per started container, with all that it does meanwhile, and without what it would have used while idle. */
  cpuMs: number;
  netCpuMs: number;
  deploySeconds: number;
  idle: IdleFigures;
}

/** Deploys the applications with the numbers `from` up to `to`. Measures the last ones, and then the idle node. */
async function fill(system: System, { from, to }: { from: number; to: number }): Promise<Stage> {
  let next = from;
  const deployUpTo = async (end: number) => {
    while (next < end) await system.up(`app${next++}`, SERVICES);
  };
  await Promise.all(Array.from({ length: FILLING }, () => deployUpTo(to - MEASURED)));
  const { cpuSeconds, seconds } = await usedDuring(system.meters, () => deployUpTo(to));
  await delay(SETTLE_SECONDS * 1000);
  const idle = await idleFigures(system.meters, IDLE_SECONDS);
  const msPerStart = (totalSeconds: number) => 1000 * totalSeconds / (MEASURED * PER_APPLICATION);
  return {
    cpuMs: msPerStart(cpuSeconds),
    netCpuMs: msPerStart(cpuSeconds - seconds * idle.cpuPercent / 100),
    deploySeconds: seconds / MEASURED,
    idle,
  };
}
