import { TimeSlices } from "../../../runtime/deno/time_slices.ts";
import { freePort } from "../../support/free_port.ts";
import { BENCH_IMAGE, BenchApi } from "./agent.ts";
import { constantRate } from "./constant_rate.ts";
import { startUpstream } from "./proxy_peers.ts";
import { quantile } from "./stats.ts";

/** Latencies of responses, milliseconds. */
export interface Latency {
  p50Ms: number;
  p99Ms: number;
}

/** Latencies of the neighbor through the proxy, and of a control: nginx as a plain process, without a proxy. */
type Latencies = Record<"neighbor" | "control", Latency>;

/** Measurements of one round: alone, and beside the misbehaving workload. */
export type ContainRound = Record<"alone" | "beside", Latencies>;

const RATE_PER_SECOND = 200;
/** Time for the misbehaving workload to reach its limits, milliseconds. */
const ESCALATION_MS = 1_000;

const [dataDir, , script, rounds, seconds, image] = Deno.args;
const api = new BenchApi(dataDir);
// This process stands for clients on other machines, which do not wait for a CPU of the node.
const slices = new TimeSlices();
slices.shorten();

await using stack = new AsyncDisposableStack();
const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
await Deno.writeTextFile(`${dir}/index.html`, "Hello.\n");
// It inherits the short time slices.
const control = stack.use(await startUpstream({ dir, port: freePort(), root: dir }));

async function measure(): Promise<Latencies> {
  return { neighbor: await measurePort(8080), control: await measurePort(control.port) };
}

async function measurePort(port: number): Promise<Latency> {
  const load = {
    port,
    path: "/",
    ratePerSecond: RATE_PER_SECOND,
    seconds: Number(seconds),
    connections: 16,
  };
  const sorted = [...(await constantRate(load)).sorted];
  return { p50Ms: quantile(sorted, 0.5), p99Ms: quantile(sorted, 0.99) };
}

/** Measures beside a workload that runs the script. */
async function measureBeside(): Promise<Latencies> {
  const id = await api.spawn({
    image_ref: BENCH_IMAGE,
    memory: 128,
    ports: {},
    args: ["/bin/sh", "-c", script],
  });
  await new Promise((resolve) => setTimeout(resolve, ESCALATION_MS));
  const latency = await measure();
  await api.stop(id);
  return latency;
}

const neighbor = await api.spawn({ image_ref: image, memory: 64, domains: ["app.test"] });
const measured: ContainRound[] = [];
await measure();
for (let round = 0; round < Number(rounds); round++) {
  // The order changes, so that drifts of the machine's load cancel out.
  if (round % 2 === 0) {
    const alone = await measure();
    measured.push({ alone, beside: await measureBeside() });
  } else {
    const beside = await measureBeside();
    measured.push({ alone: await measure(), beside });
  }
}
await api.stop(neighbor);
console.log(JSON.stringify(measured));
