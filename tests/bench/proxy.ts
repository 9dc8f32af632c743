import { writeCertificate } from "../../agent/proxy/testing/certificate.ts";
import { freePort } from "../support/free_port.ts";
import { proxyMemoryBench } from "./proxy_memory.ts";
import { constantRate } from "./support/constant_rate.ts";
import {
  type Peer,
  start,
  startCaddy,
  startHaproxy,
  startNginxProxy,
  startUpstream,
} from "./support/proxy_peers.ts";
import { cpuMs, rssMiB, wrk } from "./support/measure.ts";
import { setting } from "./support/setting.ts";
import { median } from "./support/stats.ts";

/** Options of {@linkcode proxyBench}; the defaults take about four minutes. */
export interface ProxyBenchOptions {
  /** Repetitions of each proxy per case. */
  rounds?: number;
  /** Duration of one repetition, seconds. */
  seconds?: number;
  /** Path or name of Caddy's executable; `caddy` by default. */
  caddy?: string;
  /** Receives progress messages. */
  onProgress?: (line: string) => void;
}

type Effort = Required<ProxyBenchOptions>;

const FILES = { small: 100, medium: 20 * 1024, large: 1 << 20 };
const CONNECTIONS = 64;
const RATE_PER_SECOND = 5000;
const HEADER = [
  "case",
  "proxy",
  "req/s",
  "min–max",
  "÷ nginx",
  "÷ Caddy",
  "p50 ms",
  "p99 ms",
  "p99 − upstream's",
  "CPU µs/req",
  "RSS MiB before → after",
];

/** Result of one repetition of one proxy. */
interface Sample {
  requestsPerSecond: number;
  p50Ms: number;
  p99Ms: number;
  cpuMicros: number;
}

/** All repetitions of one proxy in one case. */
interface Series {
  peer: Peer;
  samples: Sample[];
  rssBefore: number;
  rssAfter: number;
}

/**
 * Compares the proxy with nginx, HAProxy and Caddy in front of one static nginx, alternating; peers that are
 * not installed are skipped. Returns a Markdown table of medians. CPU per request counts only the proxy's
 * process and is therefore the most reliable figure on a busy machine.
 */
export async function proxyBench(options: ProxyBenchOptions = {}): Promise<string> {
  const effort: Effort = { rounds: 5, seconds: 1, caddy: "caddy", onProgress: () => {}, ...options };
  const loadBefore = Deno.loadavg()[0];
  const dir = await Deno.makeTempDir();
  const rows: string[][] = [HEADER, HEADER.map(() => "---")];
  try {
    await using upstream = await serveFiles(dir);
    {
      await using peers = await startAll(dir, upstream.port, effort);
      await using bare = await startBareRelay(upstream.port);
      rows.push(...await throughput("100 B", [...peers.all, bare], "http", "/small", effort));
      rows.push(...await throughput("1 MiB", peers.all, "http", "/large", effort));
      rows.push(...await latency([{ ...upstream, name: "none: upstream alone" }, ...peers.all], effort));
    }
    {
      const tls = await writeCertificate(dir, "app.test");
      await using peers = await startAll(dir, upstream.port, effort, tls);
      await using bare = await startBareRelay(upstream.port, tls);
      rows.push(...await throughput("100 B, TLS", [...peers.all, bare], "https", "/small", effort));
      rows.push(...await throughput("1 MiB, TLS", peers.all, "https", "/large", effort));
    }
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
  const load = `${loadBefore.toFixed(1)} before, ${Deno.loadavg()[0].toFixed(1)} after`;
  return `${CONNECTIONS} kept connections; medians of ${effort.rounds} turns of ${effort.seconds} s; load average ${load}.\n\n` +
    rows.map((cells) => `| ${cells.join(" | ")} |`).join("\n") + "\n";
}

/**
 * Compares the proxy with one that is built on Hono and `fetch`, each on one thread in front of one static nginx, alternating. Returns a
 * Markdown table of medians.
 */
export async function honoBench({ rounds = 5, seconds = 2 }: ProxyBenchOptions = {}): Promise<string> {
  const effort: Effort = { rounds, seconds, caddy: "", onProgress: () => {} };
  const header = [...HEADER.slice(0, 4), "÷ nginx", "÷ Hono", ...HEADER.slice(6)];
  const rows = [header, header.map(() => "---")];
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const { port: upstreamPort } = stack.use(await serveFiles(dir));
  const peers = [
    stack.use(await startOurs({ upstreamPort, workers: 1 })),
    stack.use(await startHono(upstreamPort)),
    stack.use(await startNginxProxy({ dir, port: freePort(), upstreamPort })),
  ];
  for (const [title, path] of [["100 B", "/small"], ["20 KB", "/medium"], ["1 MiB", "/large"]]) {
    rows.push(...await throughput(title, peers, "http", path, effort, "Hono"));
  }
  const load = Deno.loadavg()[0].toFixed(1);
  return `${CONNECTIONS} kept connections; medians of ${rounds} turns of ${seconds} s; load average ${load} after.\n\n` +
    rows.map((cells) => `| ${cells.join(" | ")} |`).join("\n") + "\n";
}

/**
 * Compares the proxy's workers, which serve all requests, with those of an earlier build, alternating. $HYPERCORE_BUNDLE and
 * $HYPERCORE_BEFORE are the directories of the two bundles. Returns a Markdown table of medians.
 */
export async function proxyChangeBench(
  { rounds = setting("ROUNDS", 61), seconds = 1 }: ProxyBenchOptions = {},
): Promise<string> {
  const [now, before] = ["HYPERCORE_BUNDLE", "HYPERCORE_BEFORE"].map((name) => Deno.env.get(name));
  if (!now || !before) return "Not measured: HYPERCORE_BUNDLE and HYPERCORE_BEFORE must name two bundles.";
  const effort: Effort = { rounds, seconds, caddy: "", onProgress: () => {} };
  const header = [...HEADER.slice(0, 5), "÷ before", ...HEADER.slice(6)];
  const rows = [header, header.map(() => "---")];
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const { port: upstreamPort } = stack.use(await serveFiles(dir));
  for (const tls of [undefined, await writeCertificate(dir, "app.test")]) {
    await using earlier = await startOurs({ upstreamPort, workers: 1, tls, bundle: before });
    await using current = await startOurs({ upstreamPort, workers: 1, tls, bundle: now });
    const peers = [{ ...earlier, name: "before" }, current];
    rows.push(
      ...await throughput(
        tls ? "100 B, TLS" : "100 B",
        peers,
        tls ? "https" : "http",
        "/small",
        effort,
        "before",
      ),
    );
  }
  const load = Deno.loadavg()[0].toFixed(1);
  return `${CONNECTIONS} kept connections; medians of ${rounds} turns of ${seconds} s; load average ${load} after.\n\n` +
    rows.map((cells) => `| ${cells.join(" | ")} |`).join("\n") + "\n";
}

/** Writes {@linkcode FILES} to a directory, and starts the upstream that serves them. */
async function serveFiles(dir: string): Promise<Peer> {
  await Deno.chmod(dir, 0o755); // readable for nginx's workers
  for (const [name, bytes] of Object.entries(FILES)) {
    await Deno.writeFile(`${dir}/${name}`, new Uint8Array(bytes).fill(120));
  }
  return await startUpstream({ dir, port: freePort(), root: dir });
}

/** Measures the maximum throughput with wrk. The rates are also given as ratios to those of nginx and of `rival`. */
async function throughput(
  title: string,
  peers: Peer[],
  scheme: string,
  path: string,
  effort: Effort,
  rival = "Caddy",
): Promise<string[][]> {
  const all = await takeTurns(title, peers, effort, async (peer) => {
    const url = `${scheme}://127.0.0.1:${peer.port}${path}`;
    const cpuBefore = cpuMs(peer.pid);
    const { requests, ...rest } = await wrk(url, { seconds: effort.seconds, connections: CONNECTIONS });
    return { ...rest, cpuMicros: (cpuMs(peer.pid) - cpuBefore) * 1000 / requests };
  });
  const rates = ({ samples }: Series) => samples.map((one) => one.requestsPerSecond);
  const named = (name: string) => all.find(({ peer }) => peer.name === name);
  return all.map((series) => {
    // Returns the ratio to another proxy. Compares rates of the same round, measured under similar
    // conditions.
    const over = (name: string) => {
      const reference = named(name);
      return reference
        ? median(rates(series).map((rate, round) => rate / rates(reference)[round])).toFixed(2)
        : "";
    };
    const own = rates(series);
    const span = `${Math.min(...own).toFixed(0)}–${Math.max(...own).toFixed(0)}`;
    return row(title, series, [median(own).toFixed(0), span, over("nginx"), over(rival)], "");
  });
}

/**
 * Measures latency of 20 KB responses at a constant rate. The first peer is the upstream without a proxy, as
 * the lower bound.
 */
async function latency(peers: Peer[], effort: Effort): Promise<string[][]> {
  const { seconds } = effort;
  const title = `20 KB at ${RATE_PER_SECOND}/s`;
  const rate = { path: "/medium", ratePerSecond: RATE_PER_SECOND, seconds, connections: CONNECTIONS };
  const all = await takeTurns(title, peers, effort, async (peer) => {
    const cpuBefore = cpuMs(peer.pid);
    const startMs = performance.now();
    const { sorted, requests } = await constantRate({ ...rate, port: peer.port });
    const at = (share: number) => sorted[Math.floor(sorted.length * share)];
    return {
      requestsPerSecond: requests * 1000 / (performance.now() - startMs),
      p50Ms: at(0.5),
      p99Ms: at(0.99),
      cpuMicros: (cpuMs(peer.pid) - cpuBefore) * 1000 / requests,
    };
  });
  return all.map((series) => {
    const added = series.samples.map((one, round) => one.p99Ms - all[0].samples[round].p99Ms);
    return row(title, series, ["", "", "", ""], series === all[0] ? "" : median(added).toFixed(1));
  });
}

/** Runs each peer once per round, so that other load affects all of them equally. */
async function takeTurns(
  title: string,
  peers: Peer[],
  { rounds, onProgress }: Effort,
  measure: (peer: Peer) => Promise<Sample>,
): Promise<Series[]> {
  const all = peers.map((peer): Series => ({ peer, samples: [], rssBefore: rssMiB(peer.pid), rssAfter: 0 }));
  for (let round = 1; round <= rounds; round++) {
    onProgress(`${title}: round ${round} of ${rounds}`);
    for (const { peer, samples } of all) samples.push(await measure(peer));
  }
  for (const series of all) series.rssAfter = rssMiB(series.peer.pid);
  return all;
}

function row(title: string, series: Series, rates: string[], addedP99: string): string[] {
  const { peer, samples, rssBefore, rssAfter } = series;
  const middle = (of: (sample: Sample) => number) => median(samples.map(of)).toFixed(1);
  return [
    title,
    peer.name,
    ...rates,
    middle((sample) => sample.p50Ms),
    middle((sample) => sample.p99Ms),
    addedP99,
    middle((sample) => sample.cpuMicros),
    `${rssBefore.toFixed(0)} → ${rssAfter.toFixed(0)}`,
  ];
}

interface Peers extends AsyncDisposable {
  all: Peer[];
}

async function startAll(
  dir: string,
  upstreamPort: number,
  { caddy, onProgress }: Effort,
  tls?: { certFile: string; keyFile: string },
): Promise<Peers> {
  const starters = [
    () => startOurs({ upstreamPort, workers: 1, tls }),
    () => startOurs({ upstreamPort, workers: 2, tls }),
    () => startNginxProxy({ dir, port: freePort(), upstreamPort, tls }),
    () => startHaproxy({ dir, port: freePort(), upstreamPort, tls }),
    () => startCaddy({ dir, port: freePort(), upstreamPort, tls, binary: caddy }),
  ];
  await using stack = new AsyncDisposableStack();
  const all: Peer[] = [];
  for (const starter of starters) {
    try {
      all.push(stack.use(await starter()));
    } catch (error) {
      onProgress(`left out: ${error instanceof Error ? error.message : error}`);
    }
  }
  const started = stack.move();
  return { all, [Symbol.asyncDispose]: () => started.disposeAsync() };
}

async function startOurs(
  { upstreamPort, workers, tls, bundle = "" }: {
    upstreamPort: number;
    workers: number;
    /** Directory of the bundle whose workers it runs; the sources by default. */
    bundle?: string;
    tls?: { certFile: string; keyFile: string };
  },
): Promise<Peer> {
  const port = freePort();
  const script = new URL("./support/proxy_process.ts", import.meta.url).pathname;
  const files = tls ? [tls.certFile, tls.keyFile] : [];
  const args = [script, `${port}`, `${upstreamPort}`, `${workers}`, ...files];
  return await start(
    `hypercore ×${workers}`,
    ["env", `HYPERCORE_WORKERS_OF=${bundle}`, Deno.execPath(), "run", "-A", "--unstable-net", ...args],
    port,
  );
}

async function startHono(upstreamPort: number): Promise<Peer> {
  const port = freePort();
  const script = new URL("./support/hono_process.ts", import.meta.url).pathname;
  return await start("Hono", [Deno.execPath(), "run", "-A", script, `${port}`, `${upstreamPort}`], port);
}

/** Starts the lower bound for small responses: a relay in Deno that parses nothing. */
async function startBareRelay(
  upstreamPort: number,
  tls?: { certFile: string; keyFile: string },
): Promise<Peer> {
  const port = freePort();
  const script = new URL("./support/bare_relay_process.ts", import.meta.url).pathname;
  const args = [script, `${port}`, `${upstreamPort}`, ...tls ? [tls.certFile, tls.keyFile] : []];
  return await start("bare relay in Deno", [Deno.execPath(), "run", "-A", ...args], port);
}

// Stand-alone: `deno run -A --unstable-net tests/bench/proxy.ts`, with ROUNDS, SECONDS and CADDY as options;
// with PROXY_CPU=1 and `taskset -c 0` each proxy has a CPU of its own. The argument `memory` measures the
// proxy's memory instead, for MINUTES with WORKERS.
if (import.meta.main) {
  const { ROUNDS, SECONDS, CADDY, MINUTES, WORKERS } = Deno.env.toObject();
  const onProgress = (line: string) => console.error(line);
  console.log(
    Deno.args[0] === "memory"
      ? await proxyMemoryBench({
        ...(MINUTES ? { minutes: Number(MINUTES) } : {}),
        ...(WORKERS ? { workers: Number(WORKERS) } : {}),
        onProgress,
      })
      : await proxyBench({
        ...(ROUNDS ? { rounds: Number(ROUNDS) } : {}),
        ...(SECONDS ? { seconds: Number(SECONDS) } : {}),
        ...(CADDY ? { caddy: CADDY } : {}),
        onProgress,
      }),
  );
}
