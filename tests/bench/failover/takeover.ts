import { LiveCluster } from "../../e2e/support/live_cluster.ts";
import { untilInSync } from "../../e2e/support/mirrored_volumes.ts";
import { DATA, IMAGE, SPAWN } from "../../e2e/support/postgres_table.ts";
import { postgresImage } from "../../support/postgres.ts";
import { median } from "../support/stats.ts";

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
  await using cluster = await LiveCluster.start(3, { flags, isUrgent: true });
  const [via, ...others] = cluster.agents, image = await postgresImage();
  for (const agent of others) await agent.load(image, IMAGE);
  // So it runs nothing, and gets only the third copy.
  await via.ok("node", "cordon", via.name);
  const { id } = JSON.parse(await via.ok(...SPAWN, "--volume", `pg:${DATA}`));
  const until: LiveCluster["until"] = (what, holds) => cluster.until(what, holds, { isUrgent: true });
  const commit = () =>
    until(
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
  for (let done = 0; done < ROUNDS; done++) await measure("`move` of a directory, until a commit", move());
  const round = async (count: number) => {
    const inSync = async () =>
      (await untilInSync(cluster, { name: "pg", count })).filter((each) => each !== via);
    const timed = (name: string, work: Promise<unknown>) => measure(`${count} copies: ${name}`, work);
    await inSync();
    await timed("`move`, until a commit", move());
    const [primary, mirror] = await inSync();
    await via.ok("node", "cordon", mirror.name);
    const stateless = await via.spawn("--image-ref", IMAGE, ...IDLE);
    await via.ok("node", "uncordon", mirror.name);
    await until(
      "both can fail over",
      async () => (await via.cli(["check", "--all", stateless])).out.includes("automatically"),
    );
    await primary.killMachine();
    const runs = (id: string) => until("it runs again", () => mirror.workloadPids(id).length > 0);
    const database = runs(id);
    await Promise.all([
      timed("death of the holder, until a stateless process runs", runs(stateless)),
      timed("death of the holder, until PostgreSQL's process runs", database),
      timed("death of the holder, until a commit", database.then(commit)),
    ]);
    await via.ok("stop", stateless);
    await primary.run();
    await inSync();
    await primary.killMachine();
    await timed("death of a mirror, until a commit", commit());
    await primary.run();
  };
  for (const count of [2, 3]) {
    await via.ok("volume", "set", "pg", "--copies", String(count), "--min-copies", "1", "--size", "2g");
    for (let done = 0; done < ROUNDS; done++) await round(count);
  }
  const rows = Array.from(
    times,
    ([name, all]) => `| ${name} | ${median(all).toFixed(2)} | ${Math.max(...all).toFixed(2)} |`,
  );
  return ["| | median, s | longest, s |", "|---|---|---|", ...rows].join("\n");
}
