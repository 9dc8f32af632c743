import { setTimeout as delay } from "node:timers/promises";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { LiveCluster } from "../../e2e/support/live_cluster.ts";
import { type ListedVolume, volumesOn } from "../../e2e/support/mirrored_volumes.ts";
import { busyboxImage } from "../../support/images.ts";
import { until } from "../../support/until.ts";
import { BENCH_IMAGE, machineFacts } from "../support/agent.ts";
import { setting } from "../support/setting.ts";
import { median } from "../support/stats.ts";

const VOLUME = "site_data";
/** Size of the files that fill the volume. Each is written by a command of its own, which has a time limit. */
const FILE_MIB = 128;
/** Pause between two questions to the cluster, in milliseconds. */
const POLL_MS = 250;
/** Longest wait for one step, in milliseconds. */
const PATIENCE_MS = 3_600_000;

/** Unmounts the volumes in the directory `$0`, and evicts their copies from the page cache, as a reboot does. */
const FORGET_VOLUMES = /* sh */ `findmnt --raw --noheadings --output TARGET | grep "^$0/" |
  xargs --no-run-if-empty --max-args=1 umount --lazy
for image in "$0"/.mirrors/*; do
  sync --data "$image"
  dd if="$image" iflag=nocache count=0
done`;

/** Seconds by their titles. */
type Times = Record<string, number>;

/**
 * Cuts the power of all three nodes of a volume with `copies: 2` and $HYPERCORE_DATA_MIB of data, and measures
 * how long its service waits after the boot. Needs three times that much disk. Returns Markdown.
 */
export async function powerCutBench(): Promise<string> {
  const facts = machineFacts();
  const dataMib = setting("HYPERCORE_DATA_MIB", 10_240);
  const rounds = setting("HYPERCORE_ROUNDS", 3);
  await using cluster = await LiveCluster.start(3, { flags: ["--profile", "lan"] });
  const [via] = cluster.agents;
  await deploy(cluster, dataMib);
  const all: Times[] = [];
  while (all.length < rounds) {
    all.push(await cutPower(cluster));
    console.error(all.at(-1));
  }
  await via.ok("remove", "--volumes", "site");
  const rows = Object.keys(all[0]).map((title) => {
    const seconds = all.map((times) => times[title]);
    return `| ${title} | ${median(seconds).toFixed(1)} | ${Math.max(...seconds).toFixed(1)} |`;
  });
  return [
    `${facts}; ${dataMib} MiB, ${rounds} rounds`,
    "",
    "| | median, s | longest, s |",
    "|---|---|---|",
    ...rows,
  ]
    .join("\n");
}

async function deploy({ agents }: LiveCluster, dataMib: number): Promise<void> {
  const [via] = agents;
  for (const agent of agents) await agent.load(busyboxImage(), BENCH_IMAGE);
  const db = {
    image: BENCH_IMAGE,
    command: ["sleep", "1000000"],
    restart: "always",
    stop_signal: "SIGKILL",
    volumes: ["data:/data"],
  };
  const volumes = { data: { "x-hypercore": { copies: 2, size: `${Math.ceil(1.25 * dataMib) + 512}m` } } };
  const file = `${via.dir}/compose.yaml`;
  await Deno.writeTextFile(file, JSON.stringify({ services: { db }, volumes }));
  await via.ok("deploy", "--no-in-place", "-f", file, "-p", "site");
  for (let doneMib = 0; doneMib < dataMib; doneMib += FILE_MIB) {
    const size = ["bs=1M", `count=${Math.min(FILE_MIB, dataMib - doneMib)}`];
    await via.ok("exec", "site/db", "dd", "if=/dev/urandom", `of=/data/${doneMib}`, ...size, "conv=fsync");
  }
  await poll("three copies are in sync", () => hasAllCopies(via));
}

async function cutPower({ agents }: LiveCluster): Promise<Times> {
  const [via] = agents;
  await Promise.all(agents.map((agent) => agent.killMachine()));
  for (const agent of agents) {
    await agent.host.run("sh", "-c", FORGET_VOLUMES, `${agent.dataDir}/volumes`);
    await agent.loseState();
  }
  const bootMs = performance.now();
  const elapsed = () => (performance.now() - bootMs) / 1_000;
  await Promise.all(agents.map((agent) => agent.run()));
  const ready = elapsed();
  await poll("the volume is mounted", async () => (await listed(via)).problem === undefined);
  const mounted = elapsed();
  await poll(
    "the service runs",
    async () => (await via.cli(["exec", "site/db", "test", "-s", "/data/0"])).code === 0,
  );
  const running = elapsed();
  await poll("three copies are in sync", () => hasAllCopies(via));
  return {
    "from the start of the agents until they are ready": ready,
    "from then until the copies are compared and the volume is mounted": mounted - ready,
    "from the start of the agents until the service runs": running,
    "from the start of the agents until all three copies are in sync": elapsed(),
  };
}

async function listed(via: LiveAgent): Promise<ListedVolume> {
  return (await volumesOn(via)).find(({ name }) => name === VOLUME)!;
}

async function hasAllCopies(via: LiveAgent): Promise<boolean> {
  const { problem, copies = [] } = await listed(via);
  return problem === undefined && copies.filter(({ state }) => state === "in sync").length === 3;
}

async function poll(what: string, holds: () => Promise<boolean>): Promise<void> {
  await until(what, () => delay(POLL_MS).then(holds), PATIENCE_MS);
}
