import { run } from "../../runtime/mirror/context.ts";
import { copyNodes, FULL_SPEED } from "../../runtime/mirror/testing.ts";
import { pgbench, startPostgres } from "./support/postgres_server.ts";
import { median } from "./support/stats.ts";

const ROUNDS = Number(Deno.env.get("HYPERCORE_ROUNDS") ?? 7);
const FILE_MIB = 64;

/** `cached` are the files below the directory in whose page cache its data can also be. */
type Measure = (place: { dir: string; port: number; cached: string[] }) => Promise<number>;

const MEASURES: Record<string, Measure> = {
  "`pgbench -N`, 1 client, per s": transactions("-N", 1),
  "`pgbench -N`, 8 clients, per s": transactions("-N", 8),
  "`pgbench -S` (cached reads), 8 clients, per s": transactions("-S", 8),
  "sequential writes, MiB/s": ({ dir }) => dd("if=/dev/zero", `of=${dir}/file`, "conv=fsync"),
  "sequential reads from the disk, MiB/s": async ({ dir, cached }) => {
    for (const path of [`${dir}/file`, ...cached]) {
      await run(["dd", `if=${path}`, "iflag=nocache", "count=0"]);
    }
    return await dd(`if=${dir}/file`, "of=/dev/null");
  },
};

/** Measures PostgreSQL on a volume with two copies and in a directory, in turns. Both copies share this machine. Returns Markdown. */
export async function mirrorBench(): Promise<string> {
  await using nodes = await copyNodes(2, { hasOwnDisks: false });
  const [holder, mirror] = nodes;
  for (const node of nodes) await node.copy.create({ sizeBytes: 2 ** 31, isBlank: node === mirror });
  await holder.copy.holder.catchUp(mirror, FULL_SPEED);
  await holder.mount([mirror]);
  await using servers = new AsyncDisposableStack();
  const places = [];
  for (const dir of [await Deno.makeTempDir({ dir: holder.site.dir }), holder.data]) {
    const { port } = servers.use(await startPostgres(dir));
    await pgbench(port, ["-i", "-s", "5"]);
    await run(["sync", "--file-system", dir]);
    places.push({ dir, port, cached: dir === holder.data ? [holder.device, holder.image] : [] });
  }
  const rows = ["| | directory | two copies | ratio |", "|---|---|---|---|"];
  for (const [name, measure] of Object.entries(MEASURES)) {
    const pairs: number[][] = [];
    for (let round = 0; round < ROUNDS; round++) {
      pairs.push([await measure(places[0]), await measure(places[1])]);
    }
    const medians = [0, 1].map((index) => median(pairs.map((pair) => pair[index])).toFixed(0));
    const ratio = median(pairs.map(([plain, mirrored]) => mirrored / plain));
    rows.push(`| ${name} | ${medians.join(" | ")} | ${ratio.toFixed(2)} |`);
  }
  return rows.join("\n");
}

function transactions(script: string, clients: number): Measure {
  return ({ port }) => pgbench(port, ["-n", script, "-c", String(clients), "-T", "2"]);
}

async function dd(...args: string[]): Promise<number> {
  const startedMs = performance.now();
  await run(["dd", "bs=1M", `count=${FILE_MIB}`, ...args]);
  return 1_000 * FILE_MIB / (performance.now() - startedMs);
}
