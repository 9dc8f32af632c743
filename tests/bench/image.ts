import { LiveCluster } from "../e2e/support/live_cluster.ts";
import { buildImage } from "../support/images.ts";
import { TestLan } from "../support/lan.ts";
import { randomBytes } from "../support/random.ts";
import { until } from "../support/until.ts";
import { machineFacts, measureInside } from "./support/agent.ts";
import { cpuMs } from "./support/measure.ts";
import { median } from "./support/stats.ts";

const HTTP_PORT = 8090;
const LAYERS = 4;
/** Parameters of the link between the nodes. */
const LINK = ["rate", "1gbit", "burst", "1m", "latency", "50ms"];

/**
 * Pulls an image from another agent, and downloads a file of the same size with `curl` over the same link, in turns. Returns
 * Markdown.
 */
export async function imageBench({ megabytes = 200, rounds = 5 } = {}): Promise<string> {
  await using cluster = await LiveCluster.start(2, { flags: ["--profile", "lan"], isUrgent: true });
  const { agents: [n1, n2], lan } = cluster;
  for (const host of lan.hosts) {
    await host.run("tc", "qdisc", "add", "dev", "lan0", "root", "tbf", ...LINK);
  }
  const layerBytes = megabytes * 1e6 / LAYERS;
  const image = buildImage({
    layers: Array.from({ length: LAYERS }, (_, i) => ({ [`data${i}`]: { bytes: randomBytes(layerBytes) } })),
  });
  await n1.load(image, "127.0.0.1:1/bench/image:1");
  // No registry has it.
  const name = `127.0.0.1:1/bench/image@${image.manifest.digest}`;
  const file = `${n1.dir}/file`;
  await Deno.writeFile(file, randomBytes(megabytes * 1e6));
  lan.hosts[0].spawn("busybox", ["httpd", "-f", "-p", `${HTTP_PORT}`, "-h", n1.dir], { stdin: "null" });
  const url = `http://${TestLan.address(0)}:${HTTP_PORT}/file`;
  await until("the file is served", async () => (await n2.curl("-I", url)).includes("200"));
  const [received, unpacked, downloads]: number[][] = [[], [], []];
  const processes = {
    "the sending agent": n1.pid!,
    "the receiving agent": n2.pid!,
    "its containerd": n2.containerdPid,
  };
  const spentMs = () => Object.values(processes).map(cpuMs);
  const spent: number[][] = Object.values(processes).map(() => []);
  for (let round = 0; round < rounds; round++) {
    downloads.push(Number(await n2.curl("-w", "%{time_total}", "-o", `${n2.dir}/copy`, url)));
    await n2.host.run("sync"); // otherwise the disk is still busy with the file during the pull
    const script = new URL("support/image_inside.ts", import.meta.url);
    const beforeMs = spentMs();
    const pull = await measureInside<{ received: number; unpacked: number }>(n2, script, [name]);
    received.push(pull.received);
    unpacked.push(pull.unpacked);
    spentMs().forEach((ms, i) => spent[i].push((ms - beforeMs[i]) / 1_000));
    await n2.ok("image", "rm", name);
  }
  const row = (title: string, values: number[]) =>
    `| ${title} | ${
      [median(values), Math.min(...values), Math.max(...values)].map((s) => s.toFixed(2)).join(" | ")
    } |`;
  return [
    `${machineFacts()}; 1 Gbit/s between the nodes, ${megabytes} MB in ${LAYERS} layers, ${rounds} of each in turns`,
    "",
    "| seconds | median | best | worst |",
    "|---|---|---|---|",
    row("layers from the other node", received),
    row("layers from the other node, unpacked", unpacked),
    row("`curl` of a file of this size", downloads),
    ...Object.keys(processes).map((name, i) => row(`CPU time of ${name}`, spent[i])),
    "",
    `Ratio of the rates: ${(median(downloads) / median(received)).toFixed(2)}.`,
  ].join("\n");
}

// Stand-alone: `deno run -A tests/bench/image.ts`, with MEGABYTES and ROUNDS as options.
if (import.meta.main) {
  const { MEGABYTES = "200", ROUNDS = "5" } = Deno.env.toObject();
  console.log(await imageBench({ megabytes: Number(MEGABYTES), rounds: Number(ROUNDS) }));
}
