import { setTimeout as delay } from "node:timers/promises";
import { DockerProject } from "../e2e/support/docker_project.ts";
import type { LiveAgent } from "../e2e/support/live_agent.ts";
import { LiveCluster } from "../e2e/support/live_cluster.ts";
import { MixedBuilds } from "../faults/mixed_builds.ts";
import { TestDocker } from "../support/docker.ts";
import { busyboxImage } from "../support/images.ts";
import { until } from "../support/until.ts";
import { type Figures, measureEach, report } from "./scale/figures.ts";
import { machineFacts } from "./support/agent.ts";
import { writeRandomFiles } from "./support/random_files.ts";
import { setting } from "./support/setting.ts";

/** 200,000 such files have 4 GiB. */
const FILE_BYTES = 21_475;
const PORT = 8090;
/** Pause between two requests of the visitor, and the time after which a move counts as hanging; milliseconds. */
const [VISIT_MS, MOVE_MS] = [50, 3_600_000];
const DOWNTIME = "downtime, s";
const COMPOSE = `
services:
  web: { image: bench/site:1, init: true, restart: always, ports: ["${PORT}:8080"], volumes: ["data:/data", "./uploads:/uploads"] }
volumes: { data: }`;

/**
 * Measures how long a site is down during `up --from-docker --copies 2 --min-copies 1`, with 4 GiB in 200,000 files ($HYPERCORE_FILES): half in a
 * volume, and half in a folder. $SYSTEMS selects among `large` and `small` (a tenth). Needs about 20 GiB of disk.
 * Returns Markdown.
 */
export async function migrationBench(): Promise<string> {
  const facts = machineFacts(), files = setting("HYPERCORE_FILES", 200_000);
  await using builds = await MixedBuilds.create({ from: "HEAD", isEarlier: [false] });
  const results = await measureEach({
    large: () => moveIn(builds.bundleOf(0), files),
    small: () => moveIn(builds.bundleOf(0), files / 10),
  });
  const { large = {}, small = {} } = results;
  const tables = report(results, [
    { title: "downtime, large ÷ small", of: large[DOWNTIME], by: small[DOWNTIME], atMost: 1.5 },
  ]);
  return `${facts}\n\n${tables}`;
}

async function moveIn(bundle: string, files: number): Promise<Figures> {
  await using cluster = await LiveCluster.start(3, { bundle, flags: ["--profile", "lan"] });
  const [agent] = cluster.agents;
  await using docker = await TestDocker.start(agent.host);
  await docker.load(busyboxImage(), "bench/site:1");
  const site = await DockerProject.create("site", { agent, docker, files: { "compose.yaml": COMPOSE } });
  await site.compose("up", "--detach");
  const volume = (await docker.ok("volume", "inspect", "--format", "{{.Mountpoint}}", "site_data")).trim();
  const half = { count: files / 2, fileBytes: FILE_BYTES };
  await Promise.all([volume, `${site.dir}/uploads`].map((dir) => writeRandomFiles(dir, half)));
  const hypercore = async (...args: string[]) => {
    const { code, out, err } = await site.hypercore(args, { bundle, deadlineMs: MOVE_MS });
    if (code !== 0) throw new Error(`hypercore ${args[0]} ended with ${code}: ${err}`);
    return out;
  };
  const beganMs = performance.now();
  const downMs = await downtimeDuring(
    agent,
    () => hypercore("up", "--from-docker", "--copies", "2", "--min-copies", "1", "--yes"),
  );
  return {
    [DOWNTIME]: downMs / 1_000,
    "whole command, s": (performance.now() - beganMs) / 1_000,
    "files that have arrived": Number(
      await hypercore("exec", "site/web", "sh", "-c", "busybox find /data /uploads -type f | busybox wc -l"),
    ),
  };
}

/** Returns the sum of the gaps between two pages in which a request has failed or a second has passed, milliseconds. */
async function downtimeDuring(agent: LiveAgent, work: () => Promise<unknown>): Promise<number> {
  const isUp = async () => (await agent.request({ port: PORT, timeoutMs: 1_000 })).status === 200;
  await until("Docker serves", isUp);
  let downMs = 0, lastMs = performance.now(), hasFailed = false, isOver = false;
  const visit = async () => {
    for (; !isOver; await delay(VISIT_MS)) {
      const isServed = await isUp(), gapMs = performance.now() - lastMs;
      if (isServed && (hasFailed || gapMs > 1_000)) downMs += gapMs;
      if (isServed) lastMs += gapMs;
      hasFailed = !isServed;
    }
  };
  const complete = async () => {
    await work();
    const endMs = performance.now();
    await until("Hypercore serves", () => lastMs > endMs);
  };
  await Promise.all([visit(), complete().finally(() => isOver = true)]);
  return downMs;
}
