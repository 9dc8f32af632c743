import { LiveAgent } from "../e2e/support/live_agent.ts";
import { buildImage, ociLayoutTar } from "../support/images.ts";
import { randomBytes } from "../support/random.ts";
import { machineFacts } from "./support/agent.ts";
import { median } from "./support/stats.ts";

const NAME = "docker.io/bench/large:1";
const LAYERS = 4;
const FILE_BYTES = 100_000;

/**
 * Loads an image that the node does not have, and imports it into the same containerd by `ctr image import` followed by `sync`, in
 * turns. If $HYPERCORE_BEFORE is the directory of an earlier build's bundle, that build takes turns too. Returns Markdown.
 */
export async function loadBench(
  { megabytes = 300, rounds = Number(Deno.env.get("ROUNDS") ?? 7) } = {},
): Promise<string> {
  const bundle = Deno.env.get("HYPERCORE_BEFORE");
  await using agent = await LiveAgent.start();
  await using before = bundle === undefined ? undefined : await LiveAgent.start({ bundle });
  const file = `${agent.dir}/image.tar`;
  const files = megabytes * 1e6 / FILE_BYTES;
  await Deno.writeFile(file, archiveOf(files));
  const ctr = [
    "ctr",
    "-a",
    `${agent.dataDir}/containerd.sock`,
    "-n",
    agent.namespace,
    "image",
    "import",
    file,
  ];
  const load = (on: LiveAgent) => async () => {
    const { success, stderr } = await on.spawnCli(["image", "load", file]).output();
    if (!success) throw new Error(`Cannot load "${file}": ${new TextDecoder().decode(stderr)}`);
  };
  const ways = [
    {
      title: "`ctr image import`, `sync`",
      on: agent,
      run: () => agent.host.run("sh", "-c", '"$@" && sync', "sh", ...ctr),
    },
    { title: "`hypercore image load`", on: agent, run: load(agent) },
    ...before === undefined ? [] : [{ title: "the same, earlier build", on: before, run: load(before) }],
  ].map((way) => ({ ...way, seconds: [] as number[] }));
  const facts = machineFacts();
  for (let round = 0; round <= rounds; round++) {
    for (const { on, run, seconds } of ways) {
      await agent.host.run("sync");
      const beganMs = performance.now();
      await run();
      if (round > 0) seconds.push((performance.now() - beganMs) / 1_000); // the first round is a warm-up
      await on.ok("image", "rm", NAME);
    }
  }
  return [
    `${facts}; ${megabytes} MB in ${LAYERS} layers with ${files} files, ${rounds} of each in turns`,
    "",
    "| seconds | median | best | worst | ÷ `ctr` |",
    "|---|---|---|---|---|",
    ...ways.map(({ title, seconds }) => {
      const cells = [
        median(seconds),
        Math.min(...seconds),
        Math.max(...seconds),
        median(seconds) / median(ways[0].seconds),
      ];
      return `| ${title} | ${cells.map((cell) => cell.toFixed(2)).join(" | ")} |`;
    }),
  ].join("\n");
}

/** Returns an OCI layout with gzipped layers of incompressible files. */
function archiveOf(files: number): Uint8Array {
  const layers = Array.from({ length: LAYERS }, (_, layer) =>
    Object.fromEntries(
      Array.from({ length: files / LAYERS }, (_, i) => [`${layer}/${i}`, { bytes: randomBytes(FILE_BYTES) }]),
    ));
  return ociLayoutTar([{ name: NAME, image: buildImage({ layers }) }]);
}
