/** Hours of load and faults, after which the agents must not have grown: `tests/long/soak.sh`. See docs/development/testing.md. */
import { parseArgs } from "node:util";
import { untilAborted } from "../../../runtime/lib/async.ts";
import { postgresImage } from "../../support/postgres.ts";
import { Machines } from "../machines.ts";
import { Clients } from "../mirrors/clients.ts";
import { Scene } from "./scene.ts";
import { stopSignal } from "../stop_signal.ts";
import { judgeFlatness } from "./flatness.ts";
import { Shop } from "./shop.ts";
import { Soak } from "./soak.ts";

/** Longest run whose commits fit into the volume. */
const MAX_MINUTES = 300;

async function main(): Promise<number> {
  const { values } = parseArgs({
    options: {
      minutes: { type: "string", default: "120" },
      "deploy-seconds": { type: "string", default: "60" },
      seed: { type: "string", default: `${crypto.getRandomValues(new Uint32Array(1))[0]}` },
    },
  });
  const [minutes, seconds, seed] = [values.minutes, values["deploy-seconds"], values.seed].map(Number);
  if (!(Number.isInteger(seed) && seconds > 0 && minutes > 0 && minutes <= MAX_MINUTES)) {
    console.error(
      `Cannot run: --seed and --deploy-seconds are numbers, and --minutes is at most ${MAX_MINUTES}`,
    );
    return 2;
  }
  const signal = stopSignal(), logDir = await Deno.makeTempDir({ prefix: "hc-soak-" });
  console.log(`seed ${seed}, logs and samples in ${logDir}`);
  const agentOptions = () => ({ inspector: true });
  await using machines = await Machines.start({
    count: 3,
    image: await postgresImage(),
    logDir,
    agentOptions,
  });
  await using clients = new Clients(machines.lan.hosts.at(-1)!);
  const scene = new Scene(machines, clients, logDir);
  await using shop = new Shop(scene);
  const soak = new Soak(scene, { shop, seed, durationMs: minutes * 60_000, intervalMs: seconds * 1_000 });
  try {
    await untilAborted(soak.run(), signal);
  } catch (error) {
    console.error(`FAILED with seed ${seed}:`, error);
    return 1;
  }
  const { trends, problems } = judgeFlatness(soak.samples);
  console.log([...trends, ...problems.map((problem) => `not flat: ${problem}`)].join("\n"));
  const totals =
    `${soak.deploys} deploys, ${soak.faults} faults, ${clients.commits.length} confirmed commits, ${shop.requests} requests`;
  console.log(`${problems.length === 0 ? "ok" : "FAILED"}: ${totals}; seed ${seed}`);
  return problems.length === 0 ? 0 : 1;
}

Deno.exit(await main());
