import { ContainerdClient } from "../../../runtime/containerd/client.ts";
import { BenchApi } from "./agent.ts";
import { Floor, type FloorContainer, serves } from "./floor.ts";

/** Durations of one round, milliseconds. */
export interface SpawnRound {
  /** Response time of the API's Spawn. */
  spawn: number;
  /** Response time of the API's Stop. */
  stop: number;
  /** Time from the end of a killed process until its workload responds again. */
  restart: number;
  /** Durations of the direct calls: `spawn`, `restart`, `stop`, and each step. */
  floor: Record<string, number>;
}

/** Result of all measurements. */
export interface SpawnTimes {
  rounds: SpawnRound[];
  /**
   * Time until {@linkcode CROWD} containers run that are started at once, milliseconds: through the API, by `ctr run`, and by calls of
   * containerd.
   */
  crowds: { api: number; ctr: number; floor: number }[];
}

/** Number of containers that are started at once. */
const CROWD = 50;
const WARM_UP_ROUNDS = 3;
const CNI_PATH = ["/opt/cni/bin", "/usr/lib/cni"];

const [dataDir, namespace, rounds, crowds, runtime] = Deno.args;
const api = new BenchApi(dataDir);
await using client = new ContainerdClient({ socket: `${dataDir}/containerd.sock`, namespace });
const dir = await Deno.makeTempDir({ prefix: "hc-floor-" });
try {
  // Keeps the host port open, as on a node with other workloads.
  const template = await spawn();
  const floor = new Floor({ client, cniPath: CNI_PATH, dir, template });
  const measured: SpawnRound[] = [];
  for (let round = -WARM_UP_ROUNDS; round < Number(rounds); round++) {
    const beganMs = performance.now();
    const id = await spawn();
    const spawnedMs = performance.now();
    const restart = await crash(id);
    const beganStopMs = performance.now();
    await api.stop(id);
    const stoppedMs = performance.now();
    const byHand = await floor.cycle(crypto.randomUUID().slice(0, 8));
    if (round < 0) continue;
    measured.push({ spawn: spawnedMs - beganMs, stop: stoppedMs - beganStopMs, restart, floor: byHand });
  }
  const together: SpawnTimes["crowds"] = [];
  const runByCtr = await floor.ctrRunner();
  for (let i = 0; i < Number(crowds); i++) {
    together.push({
      api: await startCrowd(),
      ctr: await startCrowdByHand(floor, runByCtr),
      floor: await startCrowdByHand(floor, (id) => floor.start(id)),
    });
  }
  await api.stop(template);
  console.log(JSON.stringify({ rounds: measured, crowds: together } satisfies SpawnTimes));
} finally {
  await Deno.remove(dir, { recursive: true });
}

/** Kills a workload's process. Returns the milliseconds until it responds again. */
async function crash(id: string): Promise<number> {
  const { container } = await client.containers.get({ id });
  const address = JSON.parse(container!.labels["hypercore.engine/address"]);
  await serves(address);
  const { process } = await client.tasks.get({ containerId: id });
  const ended = client.tasks.wait({ containerId: id });
  Deno.kill(process!.pid, "SIGKILL");
  await ended;
  const beganMs = performance.now();
  await serves(address);
  return performance.now() - beganMs;
}

function spawn(): Promise<string> {
  return api.spawn({ runtime: { name: runtime } });
}

async function startCrowd(): Promise<number> {
  const beganMs = performance.now();
  const ids = await Promise.all(Array.from({ length: CROWD }, () => spawn()));
  const tookMs = performance.now() - beganMs;
  await Promise.all(ids.map((id) => api.stop(id)));
  return tookMs;
}

async function startCrowdByHand(
  floor: Floor,
  start: (id: string) => Promise<FloorContainer>,
): Promise<number> {
  const beganMs = performance.now();
  const all = await Promise.all(
    Array.from({ length: CROWD }, () => start(crypto.randomUUID().slice(0, 8))),
  );
  const tookMs = performance.now() - beganMs;
  await Promise.all(all.map((container) => floor.remove(container)));
  return tookMs;
}
