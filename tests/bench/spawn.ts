import { machineFacts, measureInside, startBenchAgent } from "./support/agent.ts";
import type { SpawnTimes } from "./support/spawn_inside.ts";
import { median, quantile } from "./support/stats.ts";

/** Default number of spawns of each kind, and of starts of 50 containers at once; overridden by ROUNDS and CROWDS. */
const [ROUNDS, CROWDS] = [30, 3];
/** Extent of the comparison with an earlier build. */
const [TURNS, SPAWNS_PER_TURN] = [10, 5];

/**
 * Measures the overhead of engine, agent and API: compares spawns through the API with the same containerd
 * and CNI calls made directly, alternating. RUNTIME selects the container runtime. Returns Markdown.
 */
export async function spawnBench(rounds = Deno.env.get("ROUNDS") ?? String(ROUNDS)): Promise<string> {
  await using agent = await startBenchAgent();
  const script = new URL("./support/spawn_inside.ts", import.meta.url);
  const facts = machineFacts();
  const crowds = Deno.env.get("CROWDS") ?? String(CROWDS);
  const runtime = Deno.env.get("RUNTIME") ?? "runc";
  const times = await measureInside<SpawnTimes>(agent, script, [rounds, crowds, runtime]);
  const measured = times.rounds;
  const row = (name: string, values: number[]) =>
    `| ${name} | ${median(values).toFixed(0)} | ${quantile(values, 0.1).toFixed(0)} | ${
      quantile(values, 0.9).toFixed(0)
    } |`;
  const ratio = (kind: "spawn" | "restart" | "stop") =>
    (median(measured.map((round) => round[kind])) / median(measured.map((round) => round.floor[kind])))
      .toFixed(2);
  return [
    `${facts}, ${runtime}; ${rounds} of each, one after the other in turns`,
    "",
    "| ms | median | p10 | p90 |",
    "|---|---|---|---|",
    row("spawn through the API", measured.map(({ spawn }) => spawn)),
    row("spawn by hand", measured.map(({ floor }) => floor.spawn)),
    row("restart after a crash, by the agent", measured.map(({ restart }) => restart)),
    row("restart by hand", measured.map(({ floor }) => floor.restart)),
    row("stop through the API", measured.map(({ stop }) => stop)),
    row("stop by hand", measured.map(({ floor }) => floor.stop)),
    "",
    `Ratio of the medians: spawn ${ratio("spawn")}, restart ${ratio("restart")}, stop ${ratio("stop")}.`,
    "",
    "| 50 at once, ms | through the API | by `ctr run` | API's rate ÷ this | by calls of containerd | API's rate ÷ this |",
    "|---|---|---|---|---|---|",
    ...times.crowds.map(({ api, ctr, floor }, i) => {
      const others = [ctr, floor].flatMap((ms) => [ms.toFixed(0), (ms / api).toFixed(2)]);
      return `| ${i + 1} | ${api.toFixed(0)} | ${others.join(" | ")} |`;
    }),
    "",
    "| a spawn by hand, ms | median |",
    "|---|---|",
    ...Object.keys(measured[0].floor).filter((name) => !["spawn", "restart", "stop"].includes(name)).map((
      name,
    ) => `| ${name} | ${median(measured.map(({ floor }) => floor[name])).toFixed(1)} |`),
  ].join("\n");
}

/**
 * Compares warm spawns with those of an earlier build, whose bundle is in the directory $HYPERCORE_BEFORE. The builds and runtimes take
 * turns. Returns Markdown.
 */
export async function spawnChangeBench(): Promise<string> {
  const bundle = Deno.env.get("HYPERCORE_BEFORE");
  if (bundle === undefined) return "Not measured: HYPERCORE_BEFORE names no bundle of an earlier build.";
  await using before = await startBenchAgent({ bundle });
  await using now = await startBenchAgent();
  const facts = machineFacts();
  const script = new URL("./support/node_inside.ts", import.meta.url);
  const kinds = [
    { name: "earlier build, runc", agent: before, runtime: "runc", ms: [] as number[] },
    { name: "this build, runc", agent: now, runtime: "runc", ms: [] as number[] },
    { name: "this build, crun", agent: now, runtime: "crun", ms: [] as number[] },
  ];
  for (let turn = 0; turn <= TURNS; turn++) {
    for (const { agent, runtime, ms } of kinds) {
      const measured = await measureInside<number[]>(agent, script, [
        "spawns",
        `${SPAWNS_PER_TURN}`,
        runtime,
      ]);
      if (turn > 0) ms.push(...measured); // the first turn is a warm-up
    }
  }
  return [
    `${facts}; ${TURNS} turns of ${SPAWNS_PER_TURN} spawns`,
    "",
    "| spawn, ms | median | p10 | p90 | ÷ earlier build |",
    "|---|---|---|---|---|",
    ...kinds.map(({ name, ms }) => {
      const cells = [0.5, 0.1, 0.9].map((share) => quantile(ms, share).toFixed(0));
      return `| ${name} | ${cells.join(" | ")} | ${(median(ms) / median(kinds[0].ms)).toFixed(2)} |`;
    }),
  ].join("\n");
}

if (import.meta.main) console.log(await spawnBench());
