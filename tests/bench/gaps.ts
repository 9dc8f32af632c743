import type { LiveAgent } from "../e2e/support/live_agent.ts";
import { LiveCluster } from "../e2e/support/live_cluster.ts";
import { busyboxImage } from "../support/images.ts";
import { until } from "../support/until.ts";
import { BENCH_IMAGE, machineFacts } from "./support/agent.ts";
import { median } from "./support/stats.ts";

/** Default number of rounds; overridden by ROUNDS. */
const ROUNDS = 8;
/** Pause before each measurement, in which the agents complete the previous one and prepare networks, milliseconds. */
const IDLE_MS = 700;
/** Records its start and its end as the modification times of two files in the volume. */
const STAMP = "trap ': >/data/ended; exit 0' TERM; : >/data/started; sleep 9999 & wait";
const compose = (revision: string) => `services:
  db:
    image: ${BENCH_IMAGE}
    command: ["/bin/sh", "-c", "${STAMP}"]
    environment: {REVISION: "${revision}"}
    mem_limit: 16m
    volumes: ["data:/data"]
    healthcheck: {test: "true"}
volumes: {data: {}}
`;

/**
 * Measures the time between the end of a process with a volume and the start of its successor, in updates and in moves between two
 * agents. If $HYPERCORE_BEFORE is the directory of an earlier build's bundle, the builds take turns. Returns Markdown.
 */
export async function gapsBench(rounds = Number(Deno.env.get("ROUNDS") ?? ROUNDS)): Promise<string> {
  await using stack = new AsyncDisposableStack();
  const before = Deno.env.get("HYPERCORE_BEFORE");
  const builds: { name: string; agents: readonly LiveAgent[]; update: number[]; move: number[] }[] = [];
  for (const bundle of before === undefined ? [undefined] : [before, undefined]) {
    const { agents } = stack.use(await LiveCluster.start(2, { flags: ["--profile", "lan"], bundle }));
    for (const agent of agents) await agent.load(busyboxImage(), BENCH_IMAGE);
    await deploy(agents[0], "first");
    const name = bundle === undefined ? "this build" : "earlier build";
    builds.push({ name, agents, update: [], move: [] });
  }
  const facts = machineFacts();
  for (let round = 0; round <= rounds; round++) {
    for (const { agents, update, move } of builds) {
      const updateMs = await gapOf(agents, () => deploy(agents[0], `${round}`));
      const moveMs = await gapOf(agents, async () => {
        const [{ id, node }] = await agents[0].list();
        await agents[0].ok("move", `${id}`, "--to", node === "n1" ? "n2" : "n1");
      });
      if (round === 0) continue; // a warm-up
      update.push(updateMs);
      move.push(moveMs);
    }
  }
  const rows = (["update", "move"] as const).flatMap((kind) =>
    builds.map(({ name, [kind]: ms }) => {
      const cells = [median(ms), Math.min(...ms), Math.max(...ms)].map((value) => value.toFixed(0));
      return `| ${kind}, ${name} | ${cells.join(" | ")} | ${
        (median(ms) / median(builds[0][kind])).toFixed(2)
      } |`;
    })
  );
  return [
    `${facts}; ${rounds} of each in turns`,
    "",
    `| time without a process, ms | median | least | most | ÷ ${builds[0].name} |`,
    "|---|---|---|---|---|",
    ...rows,
  ].join("\n");
}

async function deploy(agent: LiveAgent, revision: string): Promise<void> {
  const file = `${agent.dir}/compose.yaml`;
  await Deno.writeTextFile(file, compose(revision));
  await agent.ok("deploy", "-f", file, "-p", "shop");
}

/** Replaces the process with `change`. Returns the time between its end and the start of the next one, milliseconds. */
async function gapOf(agents: readonly LiveAgent[], change: () => Promise<void>): Promise<number> {
  await new Promise((resolve) => setTimeout(resolve, IDLE_MS));
  await change();
  return await until("the next process has started", async () => {
    const [{ node }] = await agents[0].list();
    const data = `${agents.find(({ name }) => name === node)!.dataDir}/volumes/shop_data/data`;
    const stats = await Promise.all(["ended", "started"].map((name) => Deno.stat(`${data}/${name}`)))
      .catch(() => undefined); // the list is outdated
    return stats && Math.max(0, Number(stats[1].mtime) - Number(stats[0].mtime));
  });
}

if (import.meta.main) console.log(await gapsBench());
