import { LiveCluster } from "../e2e/live_cluster.ts";
import { untilInSync } from "../e2e/mirrored_volumes.ts";
import { DATA, IMAGE, SPAWN } from "../e2e/postgres_table.ts";
import { postgresImage } from "../support/postgres.ts";
import { median } from "./support/stats.ts";

const ROUNDS = Number(Deno.env.get("HYPERCORE_ROUNDS") ?? 3);
const DATA_MIB = 1_024;
const IDLE = [
  "--mem",
  "32",
  "--cpu",
  "0.1",
  "--entrypoint",
  "sleep",
  "--stop-timeout",
  "1s",
  "--",
  "1000000",
];

/** Measures moves and failovers of PostgreSQL with 1 GiB on three agents, beside a directory and a stateless workload. Returns Markdown. */
export async function takeoverBench(): Promise<string> {
  const flags = ["--profile", "lan", "--respawn-on-node-failure"];
  await using cluster = await LiveCluster.start(3, {
    flags,
    flagsOf: (i) => i === 0 ? ["--tag", "copies=no"] : [],
    isUrgent: true,
  });
  const [via, ...others] = cluster.agents, image = await postgresImage();
  for (const agent of others) await agent.load(image, IMAGE);
  await via.ok("cordon", via.name);
  const { id } = JSON.parse(await via.ok(...SPAWN, "--volume", `pg:${DATA}`));
  const commit = () =>
    cluster.until(
      "it commits",
      async () => (await via.cli(["exec", id, "psql", "-c", "create table t (); drop table t"])).code === 0,
    );
  const times = new Map<string, number[]>();
  const measure = async (name: string, work: Promise<unknown>) => {
    const startMs = performance.now();
    await work;
    times.set(name, [...times.get(name) ?? [], (performance.now() - startMs) / 1_000]);
  };
  const move = () => via.ok("move", id, "--min-uptime", "1ms").then(commit);
  const inSync = () => untilInSync(cluster, { name: "pg", count: 2 });
  await commit();
  await via.ok(
    "exec",
    id,
    "dd",
    "if=/dev/urandom",
    `of=${DATA}/filler`,
    "bs=1M",
    `count=${DATA_MIB}`,
    "conv=fsync",
  );
  await via.ok("exec", id, "chown", "postgres", `${DATA}/filler`);
  for (let round = 0; round < ROUNDS; round++) await measure("`move` of a directory, until a commit", move());
  await via.cli(["volume", "set", "pg", "--copies", "2", "--size", "2g"], { deadlineMs: 600_000 });
  for (let round = 0; round < ROUNDS; round++) {
    await inSync();
    await measure("`move` with two copies, until a commit", move());
    const [holder, mirror] = await inSync();
    await via.ok("cordon", mirror.name);
    const stateless = JSON.parse(await via.ok("spawn", "--json", "--image-ref", IMAGE, ...IDLE)).id;
    await via.ok("uncordon", mirror.name);
    await cluster.until(
      "both can fail over",
      async () => (await via.cli(["check", stateless])).out.includes("automatically"),
    );
    await holder.killMachine();
    const runs = (id: string) => cluster.until("it runs again", () => mirror.workloadPids(id).length > 0);
    const database = runs(id);
    await Promise.all([
      measure("death of the node, until a stateless process runs", runs(stateless)),
      measure("death of the holder, until PostgreSQL's process runs", database),
      measure("death of the holder, until a commit", database.then(commit)),
    ]);
    await via.ok("stop", stateless);
    await holder.run();
    await inSync();
    await holder.killMachine();
    await measure("death of the mirror, until a commit", commit());
    await holder.run();
  }
  const rows = Array.from(
    times,
    ([name, all]) => `| ${name} | ${median(all).toFixed(1)} | ${Math.max(...all).toFixed(1)} |`,
  );
  return ["| | median, s | longest, s |", "|---|---|---|", ...rows].join("\n");
}
