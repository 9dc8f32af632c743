import assert from "node:assert/strict";
import { allDone } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { TestLan } from "../../support/lan.ts";
import { mebibytesIn } from "../../support/node_meter.ts";
import { machineFacts } from "../support/agent.ts";
import { type Figures, report, type Target, usedDuring } from "./figures.ts";
import { Hypercore, SERVICE } from "./systems.ts";

const MIB = 2 ** 20;
/** Memory of the small node. */
const NODE_BYTES = 1_000_000_000;
/** Memory that the service of the small node occupies. */
const SERVICE_BYTES = 400 * MIB;
/** Numbers of volumes: for the two measurements of CPU time, and on the small node. */
const [FEW, MANY, ON_SMALL_NODE] = [3, 30, 12];
const POLL_MS = 20;

const FEW_CPU = `CPU time of a repeated backup of ${FEW} volumes, s`;
const MANY_CPU = `CPU time of a repeated backup of ${MANY} volumes, s`;
const FREE = "free memory of a node of 1 GB before a backup, MiB";
const PEAK = `restic's peak there in a backup of ${ON_SMALL_NODE} volumes, MiB`;
const PROCESSES = "most restic processes at once";
const FAILED = "failed backups there";

/**
 * Measures backups of empty volumes to a second node. The bundle of an earlier build in the directory $HYPERCORE_BEFORE
 * is measured at the same time, because no figure is a duration. Returns Markdown. Throws if a deploy fails, or a backup
 * with enough memory.
 */
export async function backupsBench(): Promise<string> {
  const facts = machineFacts();
  const before = Deno.env.get("HYPERCORE_BEFORE");
  const [now, earlier] = await allDone([measure(), ...before === undefined ? [] : [measure(before)]]);
  const targets: Target[] = [
    { title: "restic's peak ÷ free memory", of: now[PEAK], by: now[FREE], atMost: 1 },
    {
      title: `CPU time for each of ${MANY} volumes ÷ for each of ${FEW}`,
      of: now[MANY_CPU] / MANY,
      by: now[FEW_CPU] / FEW,
      atMost: 1,
    },
    {
      title: `CPU time for ${MANY} volumes ÷ earlier`,
      of: now[MANY_CPU],
      by: earlier?.[MANY_CPU],
      atMost: 0.5,
    },
  ];
  return `${facts}\n\n${report({ Hypercore: now, ...earlier && { earlier } }, targets)}`;
}

/** Grows one application, so that each volume's repository is created only once. */
async function measure(bundle?: string): Promise<Figures> {
  await using system = new Hypercore(await TestLan.create(2), { bundle, isContained: true });
  await system.growTo(2);
  const few = await repeatedCpuSeconds(system, FEW);
  const small = await onSmallNode(system);
  return { [FEW_CPU]: few, [MANY_CPU]: await repeatedCpuSeconds(system, MANY), ...small };
}

/** Returns the CPU time of both nodes for the second backup of this many volumes. */
async function repeatedCpuSeconds(system: Hypercore, volumes: number): Promise<number> {
  await deploy(system, volumes);
  await system.command("backup", "app");
  return (await usedDuring(system.meters, () => system.command("backup", "app"))).cpuSeconds;
}

/** Limits the memory of the first node, and measures the anonymous memory of all its restic processes in a backup. */
async function onSmallNode(system: Hypercore): Promise<Figures> {
  const [meter] = system.meters;
  const memory = meter.memory!;
  await deploy(system, ON_SMALL_NODE);
  await system.command("exec", "app/db", "sh", "-c", `head -c ${SERVICE_BYTES} /dev/zero >/dev/shm/data`);
  await memory.setLimit(NODE_BYTES);
  const figures = {
    [FREE]: (NODE_BYTES - memory.measure().usedBytes) / MIB,
    [PEAK]: 0,
    [PROCESSES]: 0,
    [FAILED]: 0,
  };
  const timer = setInterval(() => {
    const sizes = meter.pidsOf("restic").map((pid) => mebibytesIn(`/proc/${pid}/status`, "RssAnon"));
    figures[PEAK] = Math.max(figures[PEAK], sizes.reduce((sum, each) => sum + each, 0));
    figures[PROCESSES] = Math.max(figures[PROCESSES], sizes.length);
  }, POLL_MS);
  await system.command("backup", "app").catch((error) => {
    console.error(reasonOf(error));
    figures[FAILED]++;
  });
  clearInterval(timer);
  await memory.setLimit(Infinity);
  assert.ok(figures[PEAK] > 0, "no process of restic was seen");
  return figures;
}

function deploy(system: Hypercore, volumes: number): Promise<void> {
  const names = Array.from({ length: volumes }, (_, i) => `v${i}`);
  const db = {
    image: SERVICE.image,
    shm_size: SERVICE_BYTES + MIB,
    volumes: names.map((name) => `${name}:/${name}`),
    deploy: { placement: { constraints: ["node.hostname == n1"] } },
  };
  return system.up("app", { db }, { volumes: Object.fromEntries(names.map((name) => [name, {}])) });
}
