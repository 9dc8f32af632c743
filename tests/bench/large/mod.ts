import { setTimeout as delay } from "node:timers/promises";
import { MixedBuilds } from "../../faults/mixed_builds.ts";
import { type Figures, measureEach, report } from "../scale/figures.ts";
import { machineFacts } from "../support/agent.ts";
import { setting } from "../support/setting.ts";
import { median } from "../support/stats.ts";
import { MigratedProject } from "./migrated_project.ts";
import { ProjectSteps } from "./project_steps.ts";
import { Site } from "./site.ts";

/** Time for which the database writes before a failover, and as a control of its waits; milliseconds. */
const SETTLE_MS = 10_000;

const BACKUP = "longest wait of a commit during a backup, s";
const RESTART = "`restart`, s";
const RESTORE = "`restore`, s";
const RESTORE_ALONE = "`restore` without the database's recovery, s";
const RESYNC = "catch-up of scattered blocks, CPU s per GiB";
const COPY_RATE = "new copy at 20 ms, MiB/s";
const COPY_CPU = "new copy, CPU s per GiB";
const failoverWith = (copies: number) => `failover with ${copies} copies, s`;

/**
 * Measures the outages of PostgreSQL under pgbench, and the cost of copies: with 512 MiB and 20,000 files, and once with
 * eight times as much. Then takes a project from Docker through a failover, a resync, a backup and a restore, with 70 MiB and with
 * 10 GiB in 200,000 files. $SYSTEMS selects among `small`, `large`, `tiny-project` and `project`. Needs about 60 GiB of disk.
 * Returns Markdown.
 */
export async function largeBench(): Promise<string> {
  const facts = machineFacts(), rounds = setting("HYPERCORE_ROUNDS", 3);
  await using builds = await MixedBuilds.create({ from: "HEAD", isEarlier: [false] });
  const atSmallSize = async (bundle: string) => {
    await using site = await Site.create(bundle, 1);
    return { ...await medians(rounds, () => copies(site)), ...await medians(rounds, () => outages(site)) };
  };
  const results = await measureEach({
    small: () => atSmallSize(builds.bundleOf(0)),
    large: async () => {
      await using site = await Site.create(builds.bundleOf(0), 8);
      return { ...await medians(1, () => outages(site)), ...await failovers(site) };
    },
    "tiny-project": () => migratedProject(builds.bundleOf(0), 1),
    project: () => migratedProject(builds.bundleOf(0), 200),
  });
  const { small = {}, large = {} } = results;
  const tables = report(results, [
    { title: "backup, large ÷ small", of: large[BACKUP], by: small[BACKUP], atMost: 1.5 },
    { title: "or else: backup, large ÷ one second", of: large[BACKUP], by: 1, atMost: 1 },
    { title: "restore ÷ restart", of: small[RESTORE], by: small[RESTART], atMost: 2 },
    { title: "restore, large ÷ small", of: large[RESTORE_ALONE], by: small[RESTORE_ALONE], atMost: 1.5 },
    { title: "failover, 3 copies ÷ 2", of: large[failoverWith(3)], by: large[failoverWith(2)], atMost: 1.5 },
  ]);
  return `${facts}; medians of ${rounds} at the small size\n\n${tables}`;
}

async function migratedProject(bundle: string, units: number): Promise<Figures> {
  await using project = await MigratedProject.create(bundle);
  const steps = new ProjectSteps(project, units);
  await steps.fill();
  await steps.migrate();
  await steps.failOver();
  await steps.resync();
  await steps.backUp();
  await steps.restore();
  return steps.figures;
}

async function medians(rounds: number, measure: () => Promise<Figures>): Promise<Figures> {
  const all: Figures[] = [];
  while (all.length < rounds) {
    all.push(await measure());
    console.error(all.at(-1));
  }
  return Object.fromEntries(Object.keys(all[0]).map((name) => [name, median(all.map((each) => each[name]))]));
}

async function copies(site: Site): Promise<Figures> {
  const copy = await site.newCopy(20), resync = await site.catchUp();
  return {
    [COPY_RATE]: copy.mibPerSecond,
    [COPY_CPU]: copy.cpuSecondsPerGib,
    [RESYNC]: resync.cpuSecondsPerGib,
  };
}

async function outages(site: Site): Promise<Figures> {
  await site.untilInSync(2);
  await using clients = site.startClients();
  const during = (...command: string[]) => clients.waitDuring(() => site.command(...command, "site"));
  const control = await clients.waitDuring(() => delay(SETTLE_MS));
  const backup = await during("backup"), restart = await during("restart");
  const restore = await during("backup", "restore");
  return {
    "longest wait of a commit with nothing under way, s": control.whole,
    [BACKUP]: backup.whole,
    [RESTART]: restart.whole,
    [RESTORE]: restore.whole,
    [RESTORE_ALONE]: restore.untilStart,
  };
}

/** Three copies have `min_copies: 2`. The survivors of their failover are the two copies of the next one. */
async function failovers(site: Site): Promise<Figures> {
  await using clients = site.startClients();
  const figures: Figures = {};
  for (const count of [3, 2]) {
    await site.setCopies(count, "--min-copies", `${count - 1}`);
    await site.revive();
    const [primary] = await site.untilInSync(count);
    await delay(SETTLE_MS);
    figures[failoverWith(count)] = (await clients.waitDuring(() => site.kill(primary))).whole;
  }
  return figures;
}
