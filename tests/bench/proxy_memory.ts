import { createInterface } from "node:readline";
import { Readable } from "node:stream";
import http2 from "../../runtime/deno/http2.ts";
import { writeCertificate } from "../../agent/proxy/testing/certificate.ts";
import { freePort } from "../support/free_port.ts";
import { machineFacts } from "./support/agent.ts";
import { rssMiB, wrk } from "./support/measure.ts";
import type { MemoryProcessOptions, ProxyMemory } from "./support/proxy_memory_process.ts";
import { startUpstream } from "./support/proxy_peers.ts";

export interface ProxyMemoryOptions {
  /** Duration, with two readings per minute; 5 by default. */
  minutes?: number;
  /** Threads of the proxy; 2 by default. */
  workers?: number;
  /** Receives each row. */
  onProgress?: (line: string) => void;
}

/** Generates one kind of load for a number of seconds. */
type Turn = (ports: { plain: number; tls: number }, seconds: number) => Promise<void>;

const CONNECTIONS = 64;
const SMALL_BYTES = 100;
const LARGE_BYTES = 1 << 20;
const SAMPLE_SECONDS = 30;
/** Number of concurrent requests on each HTTP/2 connection. */
const STREAMS = 50;
const READ_BYTES = 64 * 1024;
const MAX_ANSWER_SECONDS = 15;
/** Time for connections of the previous load to close, milliseconds. */
const SETTLE_MS = 500;

const TURNS: Turn[] = [
  ({ plain }, seconds) => load(`http://127.0.0.1:${plain}/small`, { seconds }),
  ({ plain }, seconds) => load(`http://127.0.0.1:${plain}/large`, { seconds }),
  ({ plain }, seconds) =>
    load(`http://127.0.0.1:${plain}/small`, { seconds, headers: ["Connection: close"] }),
  ({ plain }, seconds) => inLanes(seconds, () => leaveWithin(plain)),
  ({ plain }, seconds) => inLanes(seconds, () => askByHttp2(plain)),
  ({ tls }, seconds) => load(`https://127.0.0.1:${tls}/small`, { seconds }),
  ({ tls }, seconds) => load(`https://127.0.0.1:${tls}/large`, { seconds }),
  ({ tls }, seconds) => load(`https://127.0.0.1:${tls}/small`, { seconds, headers: ["Connection: close"] }),
];

/**
 * Checks that the proxy's memory stays constant under alternating kinds of load: small and large responses
 * over persistent connections, and a connection per request, each with and without TLS; clients that
 * disconnect during a response; short-lived HTTP/2 connections. Memory is read every half minute, before and
 * after garbage collection and `malloc_trim`. Returns Markdown.
 */
export async function proxyMemoryBench(options: ProxyMemoryOptions = {}): Promise<string> {
  const { minutes = 5, workers = 2, onProgress = () => {} } = options;
  const facts = machineFacts();
  const dir = await Deno.makeTempDir();
  const rows = [
    "| minutes | requests | RSS as found, MiB | RSS after GC and trim | JS heap after GC | buffers of it | connections |",
    "|---|---|---|---|---|---|---|",
  ];
  try {
    await Deno.chmod(dir, 0o755); // readable for nginx's workers
    await Deno.writeFile(`${dir}/small`, new Uint8Array(SMALL_BYTES).fill(120));
    await Deno.writeFile(`${dir}/large`, new Uint8Array(LARGE_BYTES).fill(120));
    const tls = await writeCertificate(dir, "app.test");
    await using upstream = await startUpstream({ dir, port: freePort(), root: dir });
    const ports = { plain: freePort(), tls: freePort() };
    await using proxy = new MeasuredProxy({
      plainPort: ports.plain,
      tlsPort: ports.tls,
      upstreamPort: upstream.port,
      workers,
      tls,
    });
    const sample = async (minute: number) => {
      await new Promise((resolve) => setTimeout(resolve, SETTLE_MS));
      const found = rssMiB(proxy.pid);
      const { requests, heapUsed, external, openConnections } = await proxy.collect();
      const mebibytes = [heapUsed, external].map((bytes) => (bytes / 1_048_576).toFixed(1));
      const cells = [
        minute,
        requests,
        found.toFixed(0),
        rssMiB(proxy.pid).toFixed(0),
        ...mebibytes,
        openConnections,
      ];
      rows.push(`| ${cells.join(" | ")} |`);
      onProgress(rows.at(-1)!);
    };
    await proxy.collect(); // waits until it listens
    for (const turn of TURNS) await turn(ports, 1); // warm-up: code is compiled and buffers are allocated
    await sample(0);
    const samples = minutes * 60 / SAMPLE_SECONDS;
    for (let n = 1; n <= samples; n++) {
      for (const turn of TURNS) await turn(ports, Math.floor(SAMPLE_SECONDS / TURNS.length));
      await sample(n * SAMPLE_SECONDS / 60);
    }
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
  return [`${facts}; ${CONNECTIONS} connections, ${workers} workers`, "", ...rows].join("\n");
}

async function load(url: string, options: { seconds: number; headers?: readonly string[] }): Promise<void> {
  // Allows slow responses, because only memory is measured.
  await wrk(url, { connections: CONNECTIONS, timeoutSeconds: MAX_ANSWER_SECONDS, ...options });
}

/** Repeats an operation in {@linkcode CONNECTIONS} concurrent loops for a number of seconds. */
async function inLanes(seconds: number, work: () => Promise<void>): Promise<void> {
  const endMs = performance.now() + seconds * 1000;
  const lane = async () => {
    while (performance.now() < endMs) await work();
  };
  await Promise.all(Array.from({ length: CONNECTIONS }, lane));
}

/** Requests a large response and disconnects after its first bytes. */
async function leaveWithin(port: number): Promise<void> {
  using connection = await Deno.connect({ hostname: "127.0.0.1", port });
  await connection.write(new TextEncoder().encode("GET /large HTTP/1.1\r\nHost: app.test\r\n\r\n"));
  await connection.read(new Uint8Array(READ_BYTES));
}

/** Sends many small requests over one connection, then closes it gracefully. */
async function askByHttp2(port: number): Promise<void> {
  const session = http2.connect(`http://127.0.0.1:${port}`);
  const closed = new Promise<void>((resolve, reject) => session.on("close", resolve).on("error", reject));
  const ask = () =>
    new Promise<void>((resolve, reject) => {
      const stream = session.request({ ":path": "/small", ":authority": "app.test" });
      stream.on("end", resolve).on("error", reject).resume();
    });
  await Promise.all(Array.from({ length: STREAMS }, ask));
  session.close();
  await closed;
}

/** The proxy as a separate process whose garbage collection can be triggered. */
class MeasuredProxy implements AsyncDisposable {
  readonly #child: Deno.ChildProcess;
  readonly #answers: AsyncIterator<string>;
  readonly #input: WritableStreamDefaultWriter<Uint8Array>;

  constructor(options: MemoryProcessOptions) {
    const script = new URL("./support/proxy_memory_process.ts", import.meta.url).pathname;
    this.#child = new Deno.Command(Deno.execPath(), {
      args: ["run", "-A", "--unstable-net", "--v8-flags=--expose-gc", script, JSON.stringify(options)],
      stdin: "piped",
      stdout: "piped",
    }).spawn();
    this.#input = this.#child.stdin.getWriter();
    // deno-lint-ignore no-explicit-any -- two types of the same thing
    const input = Readable.fromWeb(this.#child.stdout as any);
    this.#answers = createInterface({ input })[Symbol.asyncIterator]();
  }

  get pid(): number {
    return this.#child.pid;
  }

  async collect(): Promise<ProxyMemory> {
    await this.#input.write(new TextEncoder().encode("\n"));
    const { value, done } = await this.#answers.next();
    if (done) throw new Error("Cannot measure the proxy: it has ended");
    return JSON.parse(value);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#input.close().catch(() => {}); // the process may have ended
    await this.#child.status;
  }
}
