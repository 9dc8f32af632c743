import { pem } from "../../agent/cluster/peer/certificate.ts";
import { makeCertificate, makeKey } from "../../agent/cluster/peer/make_certificate.ts";
import type { TestHost } from "./host.ts";
import { until } from "./until.ts";

const PORT = 14_000;
const MANAGEMENT_PORT = 15_000;
const DNS_MANAGEMENT_PORT = 8_055;
const LETS_ENCRYPT = "acme-v02.api.letsencrypt.org";
const TIMEOUT_MS = 5_000;
const DAY_MS = 86_400_000;
/** Share of valid nonces that it rejects. */
const REJECTED_PERCENT = 25;

export interface PebbleOptions {
  /** Address at which it will run. */
  address: string;
  /** Lifetime of its certificates, seconds; pebble's default is five years. */
  lifetimeSeconds?: number;
}

/**
 * A certificate authority for tests (Let's Encrypt's pebble), with a name server. It rejects some valid nonces on purpose, and forgets all
 * accounts and orders when it restarts.
 */
export class Pebble implements AsyncDisposable {
  /** Host on which it runs; absent before the first start. */
  #host?: TestHost;
  #dns?: Deno.ChildProcess;
  #directory?: Deno.ChildProcess;
  #process?: Deno.ChildProcess;

  private constructor(readonly dir: string, readonly address: string) {}

  /** Writes its files; {@linkcode run} starts it. */
  static async create({ address, lifetimeSeconds }: PebbleOptions): Promise<Pebble> {
    const dir = await Deno.makeTempDir({ prefix: "hc-pebble-" });
    const key = makeKey();
    const [notBefore, notAfter] = [-DAY_MS, 365 * DAY_MS].map((ms) => new Date(Date.now() + ms));
    const certificate = makeCertificate({ key, names: [address, LETS_ENCRYPT], notBefore, notAfter });
    await Deno.writeTextFile(`${dir}/cert.pem`, pem("CERTIFICATE", certificate));
    await Deno.writeTextFile(`${dir}/key.pem`, pem("PRIVATE KEY", key));
    await Deno.writeTextFile(`${dir}/resolv.conf`, `nameserver ${address}\n`);
    const pebble = new Pebble(dir, address);
    await pebble.configure(lifetimeSeconds);
    return pebble;
  }

  /** Sets {@linkcode PebbleOptions.lifetimeSeconds} for the next start. */
  async configure(lifetimeSeconds: number | undefined): Promise<void> {
    const { dir, address } = this;
    const pebble = {
      listenAddress: `${address}:${PORT}`,
      managementListenAddress: `${address}:${MANAGEMENT_PORT}`,
      certificate: `${dir}/cert.pem`,
      privateKey: `${dir}/key.pem`,
      httpPort: 80,
      tlsPort: 443,
      certificateValidityPeriod: lifetimeSeconds,
    };
    await Deno.writeTextFile(`${dir}/pebble.json`, JSON.stringify({ pebble }));
  }

  /** Flags with which an agent uses this authority. */
  get flags(): string[] {
    return ["--acme", `https://${this.address}:${PORT}/dir`, ...this.trustFlags];
  }

  /** Flags with which an agent can connect to this authority, once the cluster has it. */
  get trustFlags(): string[] {
    return ["--acme-ca", `${this.dir}/cert.pem`];
  }

  /** Serves its directory at the URL of Let's Encrypt's, for the hosts that use its name server. Call it after {@linkcode run}. */
  async actAsLetsEncrypt(): Promise<void> {
    const body = await this.#curl("pebble answers", "-k", `https://${this.address}:${PORT}/dir`);
    const [cert, key] = ["cert", "key"].map((name) => Deno.readTextFileSync(`${this.dir}/${name}.pem`));
    const server = `Deno.serve(${
      JSON.stringify({ hostname: this.address, port: 443, cert, key })
    }, () => Response.json(${body}))`;
    const output = { stdin: "null", stdout: "null", stderr: "null" } as const;
    this.#directory = this.#host!.spawn(Deno.execPath(), ["eval", "--no-config", server], output);
    await this.point(LETS_ENCRYPT, [this.address]);
    await this.#curl("the directory is served", "-k", `https://${this.address}/directory`);
  }

  /** Starts it on a host, or restarts it without its data. `sleepSeconds` is the maximum delay of each validation. */
  async run(host: TestHost, { sleepSeconds = 0 } = {}): Promise<void> {
    await this.stop();
    this.#host = host;
    const output = { stdin: "null", stdout: "null", stderr: "null" } as const;
    this.#dns ??= host.spawn("pebble-challtestsrv", [
      ...["-dns01", `${this.address}:53`, "-management", `${this.address}:${DNS_MANAGEMENT_PORT}`],
      ...["-http01", "", "-https01", "", "-tlsalpn01", "", "-defaultIPv4", "", "-defaultIPv6", ""],
    ], output);
    const [setting, value] = sleepSeconds === 0 ? ["NOSLEEP", 1] : ["SLEEPTIME", sleepSeconds];
    const env = {
      [`PEBBLE_VA_${setting}`]: String(value),
      PEBBLE_WFE_NONCEREJECT: String(REJECTED_PERCENT),
    };
    const command =
      `exec pebble -config ${this.dir}/pebble.json -dnsserver ${this.address}:53 >>${this.dir}/log 2>&1`;
    this.#process = host.spawn("sh", ["-c", command], { ...output, env });
    await this.#curl("pebble answers", "-k", `https://${this.address}:${PORT}/dir`);
  }

  async stop(): Promise<void> {
    await kill(this.#process);
    this.#process = undefined;
  }

  /** Lets a host resolve names with its name server. */
  async serveNames(host: TestHost): Promise<void> {
    await host.run("mount", "--bind", `${this.dir}/resolv.conf`, "/etc/resolv.conf");
  }

  /** Sets the addresses of a domain. */
  async point(domain: string, addresses: readonly string[]): Promise<void> {
    const url = `http://${this.address}:${DNS_MANAGEMENT_PORT}`;
    const post = (path: string, body: object) =>
      this.#curl(
        "the name server answers",
        "-d",
        JSON.stringify({ host: `${domain}.`, ...body }),
        url + path,
      );
    // Between the two requests the domain has no address, and a validation would fail.
    this.#process?.kill("SIGSTOP");
    try {
      await post("/clear-a", {});
      await post("/add-a", { addresses });
    } finally {
      this.#process?.kill("SIGCONT");
    }
  }

  /** Returns its root certificate, PEM. */
  root(): Promise<string> {
    return this.#curl("pebble answers", "-k", `https://${this.address}:${MANAGEMENT_PORT}/roots/0`);
  }

  /** Returns the certificate with which it signs those of domains, PEM. */
  intermediate(): Promise<string> {
    return this.#curl("pebble answers", "-k", `https://${this.address}:${MANAGEMENT_PORT}/intermediates/0`);
  }

  /** Returns the number of certificates that it has issued since its last start. */
  async issued(): Promise<number> {
    const log = await Deno.readTextFile(`${this.dir}/log`);
    return log.slice(log.lastIndexOf("Starting Pebble")).split("Issued certificate").length - 1;
  }

  #curl(what: string, ...args: string[]): Promise<string> {
    return until(what, async () => {
      const request = { program: "curl", args: ["-sf", ...args], timeoutMs: TIMEOUT_MS };
      const { code, stdout } = await this.#host!.runCommand(request);
      return code === 0 ? stdout || " " : "";
    });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.stop();
    await kill(this.#dns);
    await kill(this.#directory);
    await Deno.remove(this.dir, { recursive: true });
  }
}

async function kill(process: Deno.ChildProcess | undefined): Promise<void> {
  try {
    process?.kill("SIGKILL");
  } catch (error) {
    if (!(error instanceof TypeError)) throw error; // it has ended with its host
  }
  await process?.status;
}
