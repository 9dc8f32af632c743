import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { setTimeout as delay } from "node:timers/promises";
import { allDone } from "../../../runtime/lib/async.ts";
import { run } from "../../../runtime/mirror/context.ts";
import { DAEMON_PROGRAM } from "../../../runtime/mirror/daemon.ts";
import { volumesOn } from "../../e2e/support/mirrored_volumes.ts";
import { agentPid, cpuMs } from "../../e2e/support/residue.ts";
import { TestLan } from "../../support/lan.ts";
import { mebibytesIn } from "../../support/node_meter.ts";
import { until } from "../../support/until.ts";
import { machineFacts } from "../support/agent.ts";
import { type Figures, measureEach, report } from "./figures.ts";
import { Hypercore, SERVICE } from "./systems.ts";

/** Number of services of each application. */
const APPLICATIONS = [3, 3, 3, 3, 3, 2, 2, 2, 2, 2];
/** Pause after the deploys, and the time after it for which CPU time is measured, before memory is; milliseconds. */
const [SETTLE_MS, IDLE_MS] = [60_000, 60_000];
/** Time in which the idle threads of a storage daemon end, milliseconds. */
const DAEMON_SETTLE_MS = 15_000;
const BACKUP_BYTES = 200 << 20;
const POLL_MS = 50;

const PROCESSES = "processes beside 25 containers";
const WEIGHT = "their weight, MiB";
const MIRRORED_WEIGHT = "weight with ten mirrored volumes, MiB";
const IDLE_CPU = "idle CPU of that agent, % of a core";
/** By then V8 has collected the garbage of the deploys. */
const LATER_CPU = "its idle CPU a minute later, % of a core";
const DEPLOY_CPU = "CPU time of an agent that deploys ten volumes, s";
const DAEMON = "a storage daemon after parallel writes, MiB";
const RESTIC = "restic's peak in a backup, MiB";
/** Upper bound of each ratio to the earlier build. The margin is for noise. */
const MAX_RATIO = 1.1;

/**
 * Measures what a small node needs beside its containers, without volumes and with ten mirrored ones. Then it does the same with the
 * bundle of an earlier build in the directory $HYPERCORE_BEFORE. Returns Markdown. Throws if a deploy or the backup fails.
 */
export async function weightBench(): Promise<string> {
  const facts = machineFacts();
  const before = Deno.env.get("HYPERCORE_BEFORE");
  const measure = async (bundle?: string): Promise<Figures> =>
    Object.assign({}, ...await allDone([withoutVolumes(bundle), withVolumes(bundle)]));
  const results = await measureEach({
    Hypercore: () => measure(),
    earlier: before === undefined ? undefined : () => measure(before),
  });
  const targets = [PROCESSES, WEIGHT, MIRRORED_WEIGHT, IDLE_CPU, DAEMON, RESTIC].map((title) => (
    { title, of: results.Hypercore?.[title], by: results.earlier?.[title], atMost: MAX_RATIO }
  ));
  return `${facts}\n\n${report(results, targets)}`;
}

async function withoutVolumes(bundle: string | undefined): Promise<Figures> {
  await using system = new Hypercore(await TestLan.create(1), { bundle });
  await fill(system, { hasVolumes: false });
  await delay(SETTLE_MS + IDLE_MS);
  const [meter] = system.meters;
  return { [PROCESSES]: meter.footprint().processes, [WEIGHT]: meter.weightMebibytes() };
}

async function withVolumes(bundle: string | undefined): Promise<Figures> {
  await using system = new Hypercore(await TestLan.create(3), {
    bundle,
    flags: ["--respawn-on-node-failure"],
  });
  await fill(system, { hasVolumes: true });
  const { agents: [agent], meters: [meter] } = system;
  await delay(SETTLE_MS);
  const idle = {
    [DEPLOY_CPU]: cpuMs(agentPid(agent)) / 1_000,
    [IDLE_CPU]: await idlePercent(agentPid(agent)),
    [MIRRORED_WEIGHT]: meter.weightMebibytes(),
    [LATER_CPU]: await idlePercent(agentPid(agent)),
  };
  const copies = (await volumesOn(agent)).flatMap(({ copies = [] }) => copies);
  assert.equal(copies.filter(({ state }) => state === "in sync").length, 2 * APPLICATIONS.length);
  return { ...idle, [DAEMON]: await daemonAfterWrites(system), [RESTIC]: await resticPeak(system) };
}

/** Returns the share of a core that a process uses during the next {@linkcode IDLE_MS}. */
async function idlePercent(pid: number): Promise<number> {
  const beforeMs = cpuMs(pid);
  await delay(IDLE_MS);
  return 100 * (cpuMs(pid) - beforeMs) / IDLE_MS;
}

/** Starts all nodes, and deploys the applications on the first one. */
async function fill(system: Hypercore, { hasVolumes }: { hasVolumes: boolean }): Promise<void> {
  await system.growTo(system.lan.hosts.length);
  const service = {
    ...SERVICE,
    deploy: { ...SERVICE.deploy, placement: { constraints: ["node.hostname == n1"] } },
  };
  const volumes = hasVolumes
    ? { data: { "x-hypercore": { copies: 2, min_copies: 1, size: "1g" } } }
    : undefined;
  for (const [index, count] of APPLICATIONS.entries()) {
    const services: Record<string, object> = { s0: { ...service, volumes: volumes && ["data:/data"] } };
    for (let i = 1; i < count; i++) services[`s${i}`] = service;
    await system.up(`app${index}`, services, { volumes });
  }
}

/**
 * Writes 400 MiB, four at a time, through a lone daemon with the environment of the node's own, which get parallel writes only with a later
 * QEMU. Returns the anonymous memory that it keeps, MiB.
 */
async function daemonAfterWrites({ agents: [{ dir }], meters: [meter] }: Hypercore): Promise<number> {
  const environment = await Deno.readTextFile(`/proc/${meter.pidsOf(DAEMON_PROGRAM)[0]}/environ`);
  await run(["truncate", "--size=64M", `${dir}/disk`]);
  await using daemon = new Deno.Command("env", {
    cwd: dir,
    args: [
      ...environment.split("\0").slice(0, -1),
      DAEMON_PROGRAM,
      "--blockdev=driver=file,node-name=disk,filename=disk",
      "--nbd-server=addr.type=unix,addr.path=nbd",
      "--export=type=nbd,id=disk,node-name=disk,writable=on",
      "--pidfile=ready",
    ],
  }).spawn();
  await until("the daemon is ready", () => existsSync(`${dir}/ready`));
  await run([
    ..."qemu-img bench -f raw -w -s 1M -d 4 -c 400".split(" "),
    `nbd+unix:///disk?socket=${dir}/nbd`,
  ]);
  await delay(DAEMON_SETTLE_MS);
  return mebibytesIn(`/proc/${daemon.pid}/status`, "RssAnon");
}

/** Backs up a volume with random data. Returns the most resident memory that a process of restic has had, MiB. */
async function resticPeak(system: Hypercore): Promise<number> {
  await system.command("exec", "app0/s0", "sh", "-c", `head -c ${BACKUP_BYTES} /dev/urandom >/data/file`);
  const peaks: number[] = [];
  const timer = setInterval(() => {
    for (const pid of system.meters[0].pidsOf("restic")) {
      peaks.push(mebibytesIn(`/proc/${pid}/status`, "VmHWM"));
    }
  }, POLL_MS);
  await system.command("volume", "backup", "app0_data").finally(() => clearInterval(timer));
  assert.ok(peaks.length > 0, "no process of restic was seen");
  return Math.max(...peaks);
}
