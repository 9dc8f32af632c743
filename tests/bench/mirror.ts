import { ForeignTrees } from "../../runtime/files/foreign_trees.ts";
import { silentLog } from "../../runtime/lib/log.ts";
import { run } from "../../runtime/mirror/context.ts";
import { Daemon } from "../../runtime/mirror/daemon.ts";
import { FileSystem } from "../../runtime/mirror/file_system.ts";
import { Image } from "../../runtime/mirror/image.ts";
import { SystemCalls } from "../../runtime/mirror/system_calls.ts";
import { copyNodes } from "../../runtime/mirror/testing/qemu_nodes.ts";
import { FULL_SPEED } from "../../runtime/mirror/testing/store_node.ts";
import { pgbench, startPostgres } from "./support/postgres_server.ts";
import { median } from "./support/stats.ts";

const ROUNDS = Number(Deno.env.get("HYPERCORE_ROUNDS") ?? 7);
const FILE_MIB = 256;
const SIZE_BYTES = 2 ** 31;

interface Place {
  dir: string;
  /** The files below the directory in whose page cache its data can also be. */
  cached: string[];
}

type Measure = (server: Place & { port: number }) => Promise<number>;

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

/**
 * Measures PostgreSQL in a directory, on a volume with two copies, and on two controls that have only the volume's upper layers, in turns.
 * Both copies share this machine. Returns Markdown.
 */
export async function mirrorBench(): Promise<string> {
  await using stack = new AsyncDisposableStack();
  const nodes = stack.use(await copyNodes(2, { hasOwnDisks: false })), [holder, mirror] = nodes;
  for (const node of nodes) await node.copy.create({ sizeBytes: SIZE_BYTES, isBlank: node === mirror });
  await holder.copy.holder.catchUp(mirror, FULL_SPEED);
  await holder.mount([mirror]);
  const newDir = () => Deno.makeTempDir({ dir: holder.site.dir });
  const places: Record<string, Place> = {
    "directory": { dir: await newDir(), cached: [] },
    "loop device": await mountControl(stack, { dir: await newDir(), hasFuse: false }),
    "loop device and FUSE": await mountControl(stack, { dir: await newDir(), hasFuse: true }),
    "two copies": { dir: holder.data, cached: [holder.device, holder.image] },
  };
  const servers = [];
  for (const place of Object.values(places)) {
    const { port } = stack.use(await startPostgres(place.dir));
    await pgbench(port, ["-i", "-s", "5"]);
    await run(["sync", "--file-system", place.dir]);
    servers.push({ ...place, port });
  }
  const rows = [`| | ${Object.keys(places).join(" | ")} |`, `|---|${"---|".repeat(servers.length)}`];
  for (const [name, measure] of Object.entries(MEASURES)) {
    const results = servers.map((): number[] => []);
    for (let round = 0; round < ROUNDS; round++) {
      for (const [index, server] of servers.entries()) results[index].push(await measure(server));
    }
    const [plain, ...others] = results;
    const cells = others.map((values) => {
      const ratio = median(values.map((value, round) => value / plain[round]));
      return `${median(values).toFixed(0)} (${ratio.toFixed(2)})`;
    });
    rows.push(`| ${name} | ${median(plain).toFixed(0)} | ${cells.join(" | ")} |`);
  }
  return rows.join("\n");
}

/** Mounts a local image in `dir` until the stack's disposal; with `hasFuse`, through a daemon that only exports it. */
async function mountControl(
  stack: AsyncDisposableStack,
  { dir, hasFuse }: { dir: string; hasFuse: boolean },
): Promise<Place> {
  const calls = stack.use(new SystemCalls()), image = new Image(`${dir}/image`, calls);
  const device = hasFuse ? `${dir}/device` : image.path;
  const fileSystem = new FileSystem({ dir, trees: stack.use(new ForeignTrees()), log: silentLog }, device);
  await Deno.chmod(dir, 0o711);
  await image.create({ sizeBytes: SIZE_BYTES });
  stack.defer(() => fileSystem.remove());
  if (hasFuse) {
    const daemon = new Daemon({ dir, calls, log: silentLog, inNetwork: (create) => create() }, "front");
    stack.defer(() => daemon.remove());
    await Deno.writeFile(device, new Uint8Array());
    await daemon.start([
      ["blockdev", image.blockdev],
      ["export", { type: "fuse", id: "device", "node-name": "disk", mountpoint: device, writable: true }],
    ], {});
  }
  await fileSystem.mount(SIZE_BYTES, FULL_SPEED.signal);
  return { dir: await fileSystem.files(FULL_SPEED.signal), cached: [device, image.path] };
}

function transactions(script: string, clients: number): Measure {
  return ({ port }) => pgbench(port, ["-n", script, "-c", String(clients), "-T", "2"]);
}

async function dd(...args: string[]): Promise<number> {
  const startedMs = performance.now();
  await run(["dd", "bs=1M", `count=${FILE_MIB}`, ...args]);
  return 1_000 * FILE_MIB / (performance.now() - startedMs);
}
