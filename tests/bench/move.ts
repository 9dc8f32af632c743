import { LiveCluster } from "../e2e/support/live_cluster.ts";
import { DATA, IMAGE, SPAWN, Table } from "../e2e/support/postgres_table.ts";
import { TestLan } from "../support/lan.ts";
import { postgresImage } from "../support/postgres.ts";
import { until } from "../support/until.ts";
import { machineFacts } from "./support/agent.ts";
import { median } from "./support/stats.ts";
import { sleep } from "../../runtime/lib/async.ts";

const RSYNC_PORT = 8730;
const MIB = 1 << 20;
/** Parameters of the link between the nodes. */
const LINK = ["rate", "1gbit", "burst", "1m", "latency", "50ms"];
/** Rows of about 1 KiB; their table has its files in the volume, but is not in the write-ahead log. */
const FILL = (rows: number) =>
  `create unlogged table filler as select n, repeat(md5(n::text), 31) from generate_series(1, ${rows}) n; checkpoint`;
/** Writes a row about twenty times per second until the database ends. */
const BEAT =
  "while psql -qc 'insert into beat select clock_timestamp()'; do busybox usleep 50000; done 2>/dev/null";
/** Time between the last row before the move and the start of the database after it, seconds. */
const DOWNTIME =
  "select extract(epoch from pg_postmaster_start_time() - max(at)) from beat where at < pg_postmaster_start_time()";

/**
 * Moves a PostgreSQL database under light writes between two agents, and compares the time with `rsync -a` of the same files
 * over the same link, in turns. Returns Markdown.
 */
export async function moveBench({ mebibytes = 1_024, rounds = 3 } = {}): Promise<string> {
  await using cluster = await LiveCluster.start(2, { flags: ["--profile", "lan"] });
  const { agents, lan } = cluster;
  for (const host of lan.hosts) {
    await host.run("tc", "qdisc", "add", "dev", "lan0", "root", "tbf", ...LINK);
  }
  const image = await postgresImage();
  for (const agent of agents) await agent.load(image, IMAGE);
  const { id } = JSON.parse(await agents[0].ok(...SPAWN, "--node", "n1", "--volume", `pg:${DATA}`));
  const table = new Table(agents[0], id);
  await table.create();
  const query = (sql: string) => agents[0].ok("exec", id, "psql", "-qAtc", sql);
  await query("create table beat (at timestamptz)");
  await query(FILL(mebibytes * 1_000));
  const [moves, copies, downtimes, rates]: number[][] = [[], [], [], []];
  for (let round = 0; round < rounds; round++) {
    const [from, to] = round % 2 === 0 ? [0, 1] : [1, 0];
    copies.push(await copyByRsync(lan, { from, to, path: `${agents[from].dataDir}/volumes/pg/data` }));
    const beat = agents[0].cli(["exec", id, "sh", "-c", BEAT]);
    await until("rows are written", async () => Number(await query("select count(*) from beat")) > 0);
    const startMs = performance.now();
    const moved = agents[0].ok("move", "db", "--to", agents[to].name, "--min-uptime", "0s")
      .then(() => moves.push((performance.now() - startMs) / 1_000));
    while (await Promise.race([moved, sleep(1_000)]) === undefined) {
      const { text } = await agents[to].call("hypercore.v1.VolumeService/ListOperations");
      const rate = JSON.parse(text).operations?.[0].bytesPerSecond;
      if (rate > MIB) rates.push(rate);
    }
    await beat;
    await until("the database answers", async () => {
      return (await agents[0].cli(["exec", id, "psql", "-qAtc", "select 1"])).code === 0;
    });
    downtimes.push(Number(await query(DOWNTIME)));
  }
  const row = (title: string, values: number[]) =>
    `| ${title} | ${
      [median(values), Math.min(...values), Math.max(...values)].map((s) => s.toFixed(1)).join(" | ")
    } |`;
  const bytes = Number(await query("select pg_database_size('postgres')"));
  return [
    `${machineFacts()}; 1 Gbit/s between the nodes, ${mebibytes} MiB, ${rounds} of each in turns`,
    "",
    "| | median | least | most |",
    "|---|---|---|---|",
    row("`move`: files copied while the database runs, MiB/s", rates.map((rate) => rate / MIB)),
    row("`rsync -a` of its files over the same link, MiB/s", copies.map((seconds) => bytes / MIB / seconds)),
    row("`move` in all, with the start on the new node, seconds", moves),
    row("time without the database, seconds", downtimes),
  ].join("\n");
}

/** Copies a directory from one host to another. Returns the duration, seconds. */
async function copyByRsync(
  lan: TestLan,
  { from, to, path }: { from: number; to: number; path: string },
): Promise<number> {
  const dir = await Deno.makeTempDir({ prefix: "hc-bench-" });
  try {
    const config = `${dir}/rsyncd.conf`;
    await Deno.writeTextFile(config, `use chroot = no\nuid = 0\ngid = 0\n[data]\npath = ${path}\n`);
    const args = ["--daemon", "--no-detach", `--config=${config}`, `--port=${RSYNC_PORT}`];
    const server = lan.hosts[from].spawn("rsync", args, { stdin: "null" });
    const source = `rsync://${TestLan.address(from)}:${RSYNC_PORT}/data/`;
    const list = ["rsync", "--contimeout=1", source];
    await until("rsync answers", async () => {
      const [program, ...args] = list;
      return (await lan.hosts[to].runCommand({ program, args, timeoutMs: 5_000 })).code === 0;
    });
    const startMs = performance.now();
    const { code } = await lan.hosts[to].spawn("rsync", ["-a", source, `${dir}/copy`], { stdin: "null" })
      .status;
    const seconds = (performance.now() - startMs) / 1_000;
    server.kill("SIGTERM");
    await server.status;
    // Files of a running database can change meanwhile.
    if (code !== 0 && code !== 24) throw new Error(`rsync ended with ${code}`);
    return seconds;
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
}

// Stand-alone: `deno run -A tests/bench/move.ts`, with MEBIBYTES and ROUNDS as options.
if (import.meta.main) {
  const { MEBIBYTES = "1024", ROUNDS = "3" } = Deno.env.toObject();
  console.log(await moveBench({ mebibytes: Number(MEBIBYTES), rounds: Number(ROUNDS) }));
}
