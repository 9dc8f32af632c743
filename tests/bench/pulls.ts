import { LiveCluster } from "../e2e/support/live_cluster.ts";
import type { LiveAgent } from "../e2e/support/live_agent.ts";
import { blobsOf, buildImage } from "../support/images.ts";
import { TestLan } from "../support/lan.ts";
import { randomBytes } from "../support/random.ts";
import { startRegistry } from "../support/registry.ts";
import { machineFacts } from "./support/agent.ts";
import { median } from "./support/stats.ts";

const LAYERS = 4;
/** Timeout of a pull while all other nodes use the same CPUs, milliseconds. */
const PULL_TIMEOUT_MS = 240_000;

/**
 * Lets all nodes of a cluster pull the same image at once, and counts how often its registry sends each blob. Returns
 * Markdown.
 */
export async function pullsBench({ nodes = 20, megabytes = 40, rounds = 3 } = {}): Promise<string> {
  const address = `${TestLan.address(nodes)}:5000`;
  await using registry = await startRegistry();
  await using cluster = await LiveCluster.start(nodes, {
    spareHosts: 1,
    flags: ["--insecure-registry", address],
  });
  await using served = await registry.serveOn(cluster.lan.hosts[nodes], address);
  const facts = machineFacts();
  const rows: string[] = [];
  for (let round = 1; round <= rounds; round++) {
    const layers = Array.from({ length: LAYERS }, (_, i) => ({
      [`data${i}`]: { bytes: randomBytes(megabytes * 1e6 / LAYERS) },
    }));
    const image = buildImage({ layers, compression: "none" });
    await registry.push(image, `bench/image:${round}`);
    const seconds = await Promise.all(
      cluster.agents.map((agent) => pull(agent, `${address}/bench/image:${round}`)),
    );
    const sent = await served.sentBlobs();
    const blobs = blobsOf(image).filter((blob) => blob !== image.manifest);
    const responses = blobs.map(({ digest }) => sent.filter((each) => each === digest).length);
    const times = [Math.min(...seconds), median(seconds), Math.max(...seconds)].map((s) => s.toFixed(1));
    rows.push(`| ${[round, responses.join(", "), ...times].join(" | ")} |`);
  }
  return [
    `${facts}; ${nodes} nodes, ${megabytes} MB in ${LAYERS} layers`,
    "",
    "| image | responses of the registry per blob | first node has it, s | median | last |",
    "|---|---|---|---|---|",
    ...rows,
  ].join("\n");
}

/** Pulls an image through the API of an agent. Returns the duration, seconds. */
async function pull(agent: LiveAgent, imageRef: string): Promise<number> {
  const message = new TextEncoder().encode(JSON.stringify({ imageRef }));
  const body = new Uint8Array(5 + message.length); // the message has a header of 5 bytes
  new DataView(body.buffer).setUint32(1, message.length);
  body.set(message, 5);
  const file = `${agent.dir}/pull`;
  await Deno.writeFile(file, body);
  const token = (await Deno.readTextFile(`${agent.dataDir}/token`)).trim();
  const headers = ["-H", "content-type: application/connect+json", "-H", `authorization: Bearer ${token}`];
  const startMs = performance.now();
  const url = "http://127.0.0.1:8000/hypercore.v1.ImageService/Pull";
  const { stdout } = await agent.host.runCommand({
    program: "curl",
    args: ["-s", ...headers, "--data-binary", `@${file}`, url],
    timeoutMs: PULL_TIMEOUT_MS,
  });
  if (!stdout.includes('"image"')) throw new Error(`Cannot pull "${imageRef}": ${stdout.slice(-500)}`);
  return (performance.now() - startMs) / 1_000;
}

// Stand-alone: `deno run -A tests/bench/pulls.ts`, with NODES, MEGABYTES and ROUNDS as options.
if (import.meta.main) {
  const { NODES = "20", MEGABYTES = "40", ROUNDS = "3" } = Deno.env.toObject();
  console.log(
    await pullsBench({ nodes: Number(NODES), megabytes: Number(MEGABYTES), rounds: Number(ROUNDS) }),
  );
}
