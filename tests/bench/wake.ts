import { LiveCluster } from "../e2e/support/live_cluster.ts";
import { busyboxImage } from "../support/images.ts";
import { TestLan } from "../support/lan.ts";
import { BENCH_IMAGE, machineFacts, measureInside } from "./support/agent.ts";
import { quantile } from "./support/stats.ts";

/** Number of requests per proxy. */
const ROUNDS = 20;

/** Measures single requests to sleeping workloads, through the proxy of their own node and of another one. Returns Markdown. */
export async function wakeBench(): Promise<string> {
  await using cluster = await LiveCluster.start(2, { flags: ["--profile", "lan"] });
  const { agents } = cluster;
  for (const agent of agents) await agent.load(busyboxImage(), BENCH_IMAGE);
  const facts = machineFacts();
  const proxies = { "its own node": TestLan.address(0), "another node": TestLan.address(1) };
  const script = new URL("./support/wake_inside.ts", import.meta.url);
  const times = await measureInside<number[][]>(agents[0], script, [
    ...[agents[0].name, String(ROUNDS)],
    ...Object.values(proxies),
  ]);
  const rows = Object.keys(proxies).map((name, i) =>
    `| ${name} | ${[0.5, 0.9, 1].map((share) => quantile(times[i], share).toFixed(1)).join(" | ")} |`
  );
  return [
    `${facts}; ${ROUNDS} requests each, in turns`,
    "",
    "| request to a sleeping workload through | first byte, median ms | p90 | worst |",
    "|---|---|---|---|",
    ...rows,
  ].join("\n");
}
