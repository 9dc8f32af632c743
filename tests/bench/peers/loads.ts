import { runCommand } from "../../../runtime/lib/command.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { inNetwork } from "../../support/local_request.ts";
import { BENCH_IMAGE } from "../support/agent.ts";
import { wrk } from "../support/measure.ts";
import { PORTS } from "./application.ts";

/** A client's network namespace, and the address at which it reaches the servers. */
export interface Path {
  netnsPath: string;
  address: string;
}

/** Takes one sample, with load for about `seconds`. Throws if a request or connection fails. */
export type Load = (seconds: number) => Promise<number>;

/** Time after which a sample counts as hanging, milliseconds. */
const TIMEOUT_MS = 30_000;
/** Number of PINGs in the first sample of a load, and the minimum for later ones. */
const MIN_PINGS = 500;
/** Pause after a spawn or stop, in which the agent completes its work, milliseconds. */
const IDLE_MS = 200;

/** HTTP requests per second on 32 persistent connections. */
export function requests({ netnsPath, address }: Path, port: number): Load {
  return async (seconds) => {
    // wrk takes only whole seconds, but also reports when it is interrupted.
    const wrapper = ["nsenter", `--net=${netnsPath}`, "timeout", "--signal=INT", `${seconds}`];
    const options = { seconds: Math.ceil(seconds), connections: 32, wrapper };
    return (await wrk(`http://${address}:${port}/`, options)).requestsPerSecond;
  };
}

/** Mean time of a Redis PING on one connection, microseconds. */
export function latency(path: Path): Load {
  const rate = pings(path, ["-c", "1"]);
  return async (seconds) => 1e6 / await rate(seconds);
}

/** New connections per second by 8 clients, with one PING on each. */
export function connections(path: Path): Load {
  const rate = pings(path, ["-c", "8", "-k", "0"]);
  return async (seconds) => {
    // Otherwise sockets in TIME-WAIT would use up the client's ports within a few samples.
    await runAtClient(path, ["sysctl", "-w", "net.ipv4.tcp_max_tw_buckets=0"]);
    return await rate(seconds);
  };
}

/** Throughput of one TCP stream, Gbit/s. */
export function bulk(path: Path): Load {
  const chunk = new Uint8Array(1 << 20);
  return async (seconds) => {
    const signal = AbortSignal.timeout(TIMEOUT_MS);
    using conn = await inNetwork(
      path,
      () => Deno.connect({ hostname: path.address, port: PORTS.sink, signal }),
    );
    signal.addEventListener("abort", () => conn[Symbol.dispose]());
    const beganMs = performance.now();
    let bytes = 0;
    while (performance.now() - beganMs < seconds * 1000) bytes += await conn.write(chunk);
    await conn.closeWrite();
    await conn.read(chunk); // the sink closes when it has read everything
    return bytes * 8 / 1e6 / (performance.now() - beganMs);
  };
}

/** Time of one spawn into a private network that has another member, milliseconds. The agent must have {@linkcode BENCH_IMAGE}. */
export async function spawns(agent: LiveAgent): Promise<Load> {
  const call = async (method: string, body: unknown) => {
    const beganMs = performance.now();
    const { status, text } = await agent.call(`cluster.services.api.ClusterService/${method}`, body);
    const ms = performance.now() - beganMs;
    if (status !== 200) throw new Error(`Cannot call "${method}": ${status} ${text}`);
    await new Promise((resolve) => setTimeout(resolve, IDLE_MS));
    return { id: JSON.parse(text).id, ms };
  };
  let count = 0;
  const spawn = () =>
    call("Spawn", { name: `w${count++}`, cores: 1, memory: 16, image_ref: BENCH_IMAGE, networks: ["bench"] });
  await spawn();
  return async () => {
    const { id, ms } = await spawn();
    await call("Stop", { id, grace_ms: 0 });
    return ms;
  };
}

/** PINGs per second. redis-benchmark takes no duration, so their number follows from the previous sample. */
function pings(path: Path, flags: readonly string[]): Load {
  let perSecond = 0;
  return async (seconds) => {
    const count = Math.max(MIN_PINGS, Math.round(perSecond * seconds));
    const output = await runAtClient(path, [
      ...["redis-benchmark", "-h", path.address, "-p", `${PORTS.redis}`],
      ...["-t", "ping_mbulk", "-n", `${count}`, "--csv", ...flags],
    ]);
    perSecond = Number(/"PING_MBULK","([\d.]+)"/.exec(output)?.[1]);
    if (Number.isNaN(perSecond)) throw new Error(`Cannot measure "${path.address}": ${output}`);
    return perSecond;
  };
}

async function runAtClient({ netnsPath }: Path, command: readonly string[]): Promise<string> {
  const args = [`--net=${netnsPath}`, ...command];
  const { code, stdout, stderr } = await runCommand({ program: "nsenter", args, timeoutMs: TIMEOUT_MS });
  if (code !== 0) throw new Error(`Cannot run "${command.join(" ")}": ${stderr}`);
  return stdout;
}
