import { createInterface } from "node:readline";
import { Readable } from "node:stream";
import { V8_FLAGS } from "../e2e/support/deno_args.ts";
import { freePort } from "../support/free_port.ts";
import { machineFacts } from "./support/agent.ts";
import type { CertificatesProcessOptions } from "./support/certificates_process.ts";
import { cpuMs, rssMiB } from "./support/measure.ts";
import { median } from "./support/stats.ts";

const CERTIFICATES = 1_000;
const ROUNDS = 9;
const SECONDS = 3;

/** Compares the TLS handshakes and the memory of a proxy with many certificates to those of one with a single certificate. Returns Markdown. */
export async function certificatesBench(): Promise<string> {
  const facts = machineFacts();
  await using one = await MeasuredProxy.start(1);
  await using many = await MeasuredProxy.start(CERTIFICATES);
  const proxies = [one, many];
  // All certificates are in use. Both proxies have made the same number of handshakes, because their garbage needs memory too.
  for (const proxy of proxies) await proxy.handshakes({ count: CERTIFICATES });
  const memory = proxies.map(({ pid }) => rssMiB(pid));
  const rates: number[][] = [[], []], costs: number[][] = [[], []];
  for (let round = 0; round < ROUNDS; round++) {
    for (const i of round % 2 === 0 ? [0, 1] : [1, 0]) {
      const { perSecond, cpuMs } = await proxies[i].handshakes();
      rates[i].push(perSecond);
      costs[i].push(cpuMs);
    }
  }
  const [speeds, cpu] = [rates, costs].map((all) => all.map((each) => median(each)));
  return [
    `${facts}; one worker, ${ROUNDS} rounds of ${SECONDS} s in turns`,
    "",
    `| certificates | RSS after ${CERTIFICATES} handshakes, MiB | handshakes per second, median | CPU time of the proxy per handshake, ms, median |`,
    "|---|---|---|---|",
    ...[1, CERTIFICATES].map((count, i) =>
      `| ${count} | ${memory[i].toFixed(0)} | ${speeds[i].toFixed(0)} | ${cpu[i].toFixed(2)} |`
    ),
    "",
    `Difference: ${(memory[1] - memory[0]).toFixed(0)} MiB. Ratio of the rates: ${
      (speeds[1] / speeds[0]).toFixed(2)
    }; by CPU time, which does not depend on the machine's load: ${(cpu[0] / cpu[1]).toFixed(2)}.`,
  ].join("\n");
}

/** A proxy as a separate process. */
class MeasuredProxy implements AsyncDisposable {
  private constructor(
    readonly options: CertificatesProcessOptions,
    private readonly child: Deno.ChildProcess,
  ) {}

  static async start(certificates: number): Promise<MeasuredProxy> {
    const options = { port: freePort(), created: CERTIFICATES, certificates };
    const script = new URL("./support/certificates_process.ts", import.meta.url).pathname;
    const child = new Deno.Command(Deno.execPath(), {
      args: ["run", "-A", "--unstable-net", `${V8_FLAGS},--expose-gc`, script, JSON.stringify(options)],
      stdin: "piped",
      stdout: "piped",
    }).spawn();
    // deno-lint-ignore no-explicit-any -- two types of the same thing
    for await (const _ready of createInterface({ input: Readable.fromWeb(child.stdout as any) })) break;
    return new MeasuredProxy(options, child);
  }

  get pid(): number {
    return this.child.pid;
  }

  /**
   * Returns the rate and the proxy's CPU time per handshake of a client that uses all names in turn, for {@linkcode SECONDS} or until
   * `count` handshakes.
   */
  async handshakes({ count: most = 0 } = {}): Promise<{ perSecond: number; cpuMs: number }> {
    const { port, certificates } = this.options;
    const script = new URL("./support/handshakes.ts", import.meta.url).pathname;
    const beforeMs = cpuMs(this.pid);
    const { stdout, success } = await new Deno.Command(Deno.execPath(), {
      args: [
        ...["run", "-A", "--unsafely-ignore-certificate-errors", script],
        ...[port, certificates, SECONDS, most].map(String),
      ],
      stderr: "null",
    }).output();
    if (!success) throw new Error("the client has failed");
    const [count, seconds] = new TextDecoder().decode(stdout).split(" ").map(Number);
    return { perSecond: count / seconds, cpuMs: (cpuMs(this.pid) - beforeMs) / count };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.child.kill("SIGKILL");
    await this.child.status;
    await this.child.stdin.abort().catch(() => {}); // the process has ended
  }
}
