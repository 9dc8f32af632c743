import { existsSync } from "node:fs";
import { API_CERT_FILE } from "../../../agent/api/tls/key_pin.ts";
import { ContainerdClient } from "../../../runtime/containerd/client.ts";
import { sweepContainerd, unmountBelow } from "../../support/containerd.ts";
import { TestHost } from "../../support/host.ts";
import { ociLayoutTar, type TestImage } from "../../support/images.ts";
import { CliProcess } from "./cli_process.ts";
import { listedWorkloads } from "./listed.ts";
import { type Inventory, inventoryOf } from "./inventory.ts";
import { cacheEnv, invocation, LAUNCHER_ENV } from "./deno_args.ts";
import { childrenOf, commandLine, killAndWait, mountNamespace } from "./processes.ts";
import { makeStateDir } from "../../support/state_dir.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";
import { type LocalRequest, localRequest, type LocalResponse } from "../../support/local_request.ts";
import { ProxyChild, stopProxies } from "../../../agent/proxy/process/child.ts";

/** Port of an agent's inspector within the agent's network. */
export const INSPECTOR_PORT = 9229;
/** Port of an agent's API within the agent's network. */
export const API_PORT = 8000;
/** Port of an agent's HTTP server within the agent's network. */
export const HTTP_PORT = 8001;

/** Output and exit code of a command. */
export interface Outcome {
  code: number;
  out: string;
  err: string;
}

export interface LiveAgentOptions {
  /** Additional flags of `hypercore agent`. */
  flags?: readonly string[];
  /** Data directory; by default within the agent's own directory. */
  dataDir?: string;
  /** The agent's own directory, which its disposal removes; a new one by default. */
  dir?: string;
  /** File to which the agent's log is appended; by default within the agent's own directory. */
  logFile?: string;
  /** Namespace of containerd; a random one by default. */
  namespace?: string;
  /** Host to run on, which the caller disposes; a new one by default. */
  host?: TestHost;
  /** Node name; n1 by default. */
  name?: string;
  /** Whether the agent has a higher priority, for tests that depend on its measurements. */
  isUrgent?: boolean;
  /** File mode creation mask; that of a hardened machine by default. */
  umask?: string;
  /** Command that runs the agent, such as `env NAME=value`; none by default. */
  wrapper?: readonly string[];
  /** Whether the agent has an inspector, at {@linkcode INSPECTOR_PORT}. */
  inspector?: boolean;
  /** Directory with containerd and its shims; those on the PATH by default. */
  containerdDir?: string;
  /** Directory with programs of QEMU, from `storageDaemonDir` or `laterQemuDir`; those on the PATH by default. */
  qemuDir?: string;
  /** Directory with the bundle of another build; see {@linkcode invocation}. */
  bundle?: string;
}

export interface CliOptions {
  stdin?: string | Uint8Array;
  env?: Record<string, string>;
  /** Time after which the command counts as hanging and is killed, milliseconds; {@linkcode DEADLINE_MS} by default. */
  deadlineMs?: number;
  cwd?: string;
  /** Directory with the bundle of another build, whose command line runs. */
  bundle?: string;
}

/**
 * `hypercore agent` as a separate process with its own containerd and network. Dispose stops everything and
 * removes all traces, also after a crash.
 */
export class LiveAgent implements AsyncDisposable {
  readonly stateDir: string;
  readonly dataDir: string;
  readonly namespace: string;
  readonly name: string;
  /** Path of the agent's log. */
  readonly logFile: string;
  /** Additional flags of `hypercore agent`; changes apply from the next start. */
  flags: readonly string[];
  /** Directory with another containerd; changes apply from the next start. */
  containerdDir?: string;
  /** Directory with another qemu-storage-daemon; changes apply from the next start. */
  qemuDir?: string;
  /** Command that runs the agent; changes apply from the next start. */
  wrapper: readonly string[];
  readonly #ownsHost: boolean;
  readonly #engineFlags: readonly string[];
  readonly #bundle?: string;
  readonly #isUrgent: boolean;
  readonly #umask: string;
  #process?: Deno.ChildProcess;
  #token?: string;
  #cli?: CliProcess;

  private constructor(readonly host: TestHost, readonly dir: string, options: LiveAgentOptions) {
    this.name = options.name ?? "n1";
    this.namespace = options.namespace ?? `e2e-${crypto.randomUUID().slice(0, 8)}`;
    this.#ownsHost = options.host === undefined;
    this.stateDir = `${dir}/state`;
    this.dataDir = options.dataDir ?? `${dir}/data`;
    this.logFile = options.logFile ?? `${dir}/agent.log`;
    this.flags = options.flags ?? [];
    this.containerdDir = options.containerdDir;
    this.qemuDir = options.qemuDir;
    this.#isUrgent = options.isUrgent ?? false;
    this.#bundle = options.bundle;
    this.#umask = options.umask ?? "077";
    this.wrapper = options.wrapper ?? [];
    this.#engineFlags = options.inspector ? [`--inspect=127.0.0.1:${INSPECTOR_PORT}`] : [];
  }

  /** Creates the environment and starts the agent; resolves once it is ready. */
  static async start(options: LiveAgentOptions = {}): Promise<LiveAgent> {
    const agent = await LiveAgent.prepare(options);
    try {
      await agent.run();
    } catch (error) {
      await agent[Symbol.asyncDispose]();
      throw error;
    }
    return agent;
  }

  /** Creates the environment; {@linkcode run} starts the agent. */
  static async prepare(options: LiveAgentOptions = {}): Promise<LiveAgent> {
    const dir = options.dir ?? await makeStateDir("hc-live-");
    const agent = new LiveAgent(options.host ?? await TestHost.create(), dir, options);
    // So that tests can read it before the agent writes.
    await Deno.writeTextFile(agent.logFile, "", { append: options.logFile !== undefined });
    return agent;
  }

  /** Command line of `hypercore agent` in this environment. */
  get agentArgs(): string[] {
    return [
      ...["agent", "--data-dir", this.dataDir, "--state-dir", this.stateDir],
      ...["--containerd-ns", this.namespace, "--node-name", this.name, "--proxy-workers", "1"],
      ...this.flags,
    ];
  }

  /** The agent's PATH. */
  get searchPath(): string {
    return [this.containerdDir, this.qemuDir, Deno.env.get("PATH")].filter(Boolean).join(":");
  }

  /** Starts or restarts the agent; resolves once it is ready. */
  async run({ deadlineMs = DEADLINE_MS } = {}): Promise<void> {
    // The shell writes the log, because with a pipe the test would have to read it.
    this.#process = this.host.spawn("/bin/sh", [
      "-c",
      'umask "$1"; log=$2; shift 2; exec "$@" >>"$log" 2>&1',
      "agent",
      this.#umask,
      this.logFile,
      ...this.#isUrgent ? ["nice", "-n", "-15"] : [],
      ...this.wrapper,
      ...invocation(this.agentArgs, this.#engineFlags, this.#bundle).flat(),
    ], {
      stdin: "null",
      env: { ...LAUNCHER_ENV, ...cacheEnv(this.agentArgs, this.#bundle), PATH: this.searchPath },
    });
    let ended = false;
    void this.#process.status.then(() => ended = true);
    await until("the agent is ready", async () => {
      if (ended) throw new Error(`the agent ended: ${(await Deno.readTextFile(this.logFile)).slice(-2000)}`);
      return await this.isReady();
    }, deadlineMs);
  }

  async isReady(): Promise<boolean> {
    if (existsSync(`${this.dataDir}/${API_CERT_FILE}`)) {
      return (await this.curl("-k", `https://127.0.0.1:${HTTP_PORT}/readyz`)).startsWith("ready");
    }
    return (await this.request({ port: HTTP_PORT, path: "/readyz" })).text.startsWith("ready");
  }

  /** Runs the agent's command line until it exits; for agents that cannot start. */
  async runToEnd(): Promise<Outcome> {
    return await this.cli(this.agentArgs);
  }

  /** Simulates a power cut: kills agent, proxy, containerd, shims and containers at once. */
  async killMachine(): Promise<void> {
    const { containerdPid } = this;
    await this.end("SIGKILL");
    await stopProxies(this.stateDir, 0);
    await killAndWait(containerdPid);
    const pids = this.#shims().flatMap(({ pid }) => [pid, ...childrenOf(pid)]);
    for (const pid of pids) await killAndWait(pid);
    await this.host.endStorageDaemons();
  }

  /** Removes what a reboot removes: mounts, the state directory and guests' networks. Only after {@linkcode killMachine}. */
  async loseState(): Promise<void> {
    await unmountBelow(this.stateDir);
    await Deno.remove(this.stateDir, { recursive: true });
    for (const name of await this.host.guestNetns({ isAll: true })) {
      await this.host.run("ip", "netns", "delete", name);
    }
  }

  /** Pid of the agent. */
  get pid(): number | undefined {
    return this.#process?.pid;
  }

  /** Returns the pids of the node's proxies: usually one, two during a takeover. */
  async proxyPids(): Promise<number[]> {
    return (await ProxyChild.all(this.stateDir)).flatMap(({ pid }) => pid ?? []);
  }

  /** Ends the agent's process and returns its exit code; undefined if it does not run. */
  async end(signal: Deno.Signal): Promise<number | undefined> {
    const process = this.#process;
    if (process === undefined) return undefined;
    this.#process = undefined;
    try {
      process.kill(signal);
    } catch (error) {
      // The process has already ended.
      if (!(error instanceof TypeError)) throw error;
    }
    return (await process.status).code;
  }

  /** Resolves once the agent has exited by itself. */
  async ended(): Promise<void> {
    await this.#process?.status;
    this.#process = undefined;
  }

  /** Sends the agent a signal that does not end it. */
  signal(signal: Deno.Signal): void {
    this.#process?.kill(signal);
  }

  /** Pid of the private containerd. */
  get containerdPid(): number {
    const pid = Number(Deno.readTextFileSync(`${this.dataDir}/containerd/containerd.pid`));
    // A partially written file could yield zero, and a signal to pid 0 would reach this test's own process
    // group.
    if (!(pid > 1)) throw new Error("the pid of containerd is not written yet");
    return pid;
  }

  /** Returns the pids of a workload's shims: usually one, two for a short time. */
  shimPids(id: string): number[] {
    return this.#shims().filter((shim) => shim.id === id).map(({ pid }) => pid);
  }

  /** Returns the ids of the workloads that have a shim. */
  shimIds(): string[] {
    return this.#shims().map(({ id }) => id);
  }

  /** Returns the pids of a workload's own processes, without its shim's helpers, such as the shell that writes the log. */
  workloadPids(id: string): number[] {
    return this.shimPids(id).flatMap((shim) =>
      childrenOf(shim).filter((pid) => mountNamespace(pid) !== mountNamespace(shim))
    );
  }

  /** Creates an empty file in a running workload. Unlike `exec`, this cannot fail because the workload reacts by exiting. */
  async touch(id: string, path: string): Promise<void> {
    const [pid] = this.workloadPids(id);
    await Deno.writeTextFile(`/proc/${pid}/root${path}`, "");
  }

  #shims(): { pid: number; id: string }[] {
    return [...Deno.readDirSync("/proc")].flatMap(({ name }) => {
      const pid = Number(name);
      const args = pid > 1 ? commandLine(pid) : [];
      if (!args[0]?.includes("containerd-shim") || !args.includes(this.namespace)) return [];
      return [{ pid, id: args[args.indexOf("-id") + 1] }];
    });
  }

  /** Runs the command line on this node. */
  async cli(args: readonly string[], options: CliOptions = {}): Promise<Outcome> {
    // The agent itself, and what depends on the process, needs one of its own.
    const { stdin, cwd, env, deadlineMs = DEADLINE_MS } = options;
    const needsProcess = args[0] === "agent" || options.bundle !== undefined ||
      Deno.env.has("HYPERCORE_PROGRAM");
    if (stdin === undefined && cwd === undefined && env?.PATH === undefined && !needsProcess) {
      if (this.#cli === undefined || this.#cli.isOver) {
        this.#cli = new CliProcess((args, options) =>
          this.host.spawn(Deno.execPath(), args, { ...options, cwd: this.dir })
        );
      }
      return await this.#cli.run(args, this.cliEnv(env), deadlineMs);
    }
    const child = this.host.spawn(...invocation(args, [], options.bundle), {
      cwd: options.cwd ?? this.dir,
      env: this.cliEnv({ ...cacheEnv(args, options.bundle), ...options.env }),
      stdin: options.stdin === undefined ? "null" : "piped",
      stdout: "piped",
      stderr: "piped",
    });
    if (options.stdin !== undefined) {
      const writer = child.stdin.getWriter();
      const { stdin } = options;
      const bytes = typeof stdin === "string" ? new TextEncoder().encode(stdin) : stdin;
      // A command may exit before it has read its input completely.
      await writer.write(bytes).then(() => writer.close()).catch(() => {});
    }
    const timer = setTimeout(() => child.kill("SIGKILL"), deadlineMs);
    const { code, stdout, stderr } = await child.output();
    clearTimeout(timer);
    return { code, out: new TextDecoder().decode(stdout), err: new TextDecoder().decode(stderr) };
  }

  /** Runs the command line. Throws if it fails. */
  async ok(...args: string[]): Promise<string> {
    const { code, out, err } = await this.cli(args);
    if (code !== 0) throw new Error(`hypercore ${args.join(" ")} ended with ${code}: ${err}${out}`);
    return out;
  }

  /** Starts the command line; the caller reads its output. Killed on dispose if it still runs. */
  spawnCli(args: readonly string[], options: Deno.CommandOptions = {}): Deno.ChildProcess {
    return this.host.spawn(...invocation(args), {
      stdin: "null",
      stdout: "piped",
      stderr: "piped",
      cwd: this.dir,
      ...options,
      env: this.cliEnv({ ...cacheEnv(args), ...options.env }),
    });
  }

  /**
   * Runs a shell script in a terminal of 80 × 24, in which `hypercore` is the command line. Types each text
   * of `keys` once the screen matches its `after`. Returns the complete output.
   */
  async terminal(script: string, keys: readonly { after: RegExp; type: string }[] = []): Promise<Outcome> {
    const words = invocation([]).flat().map((word) => `'${word}'`).join(" ");
    const file = `${this.dir}/script-${crypto.randomUUID()}.sh`;
    await Deno.writeTextFile(file, `stty cols 80 rows 24\nhypercore() { ${words} "$@"; }\n${script}\n`);
    const child = this.host.spawn("script", ["-qefc", `/bin/sh ${file}`, "/dev/null"], {
      cwd: this.dir,
      env: { ...this.cliEnv(), TERM: "xterm" },
      stdin: "piped",
      stdout: "piped",
      stderr: "null",
    });
    const writer = child.stdin.getWriter();
    let screen = "";
    let seen = 0;
    const waiting = [...keys];
    const timer = setTimeout(() => child.kill("SIGKILL"), DEADLINE_MS);
    for await (const text of child.stdout.pipeThrough(new TextDecoderStream())) {
      screen += text;
      for (let key = waiting[0]; key !== undefined; key = waiting[0]) {
        const match = key.after.exec(screen.slice(seen));
        if (match === null) break;
        seen += match.index + match[0].length;
        waiting.shift();
        await writer.write(new TextEncoder().encode(key.type));
      }
    }
    clearTimeout(timer);
    await writer.close().catch(() => {}); // the terminal is closed by then
    const { code } = await child.status;
    if (waiting.length > 0) throw new Error(`the screen never showed ${waiting[0].after}: ${screen}`);
    return { code, out: screen, err: "" };
  }

  /** Loads an image from an OCI layout under a name. */
  async load(image: TestImage, name: string): Promise<void> {
    const file = `${this.dir}/image-${crypto.randomUUID()}.tar`;
    const tar = ociLayoutTar([{ name, image }]);
    await Deno.writeFile(file, tar);
    // A further second per MiB, because the image of a database takes several seconds of CPU time.
    const deadlineMs = DEADLINE_MS + 1_000 * (tar.length >> 20);
    const { code, err } = await this.cli(["image", "load", file], { deadlineMs });
    if (code !== 0) throw new Error(`loading "${name}" ended with ${code}: ${err}`);
    await Deno.remove(file);
  }

  /** Spawns a workload and returns its id. */
  async spawn(...args: string[]): Promise<string> {
    return JSON.parse(await this.ok("spawn", "--json", ...args)).id;
  }

  /** Returns what `list --json` prints. */
  async list(): Promise<Record<string, unknown>[]> {
    return await listedWorkloads(this);
  }

  /** Returns a workload's page through the proxy; empty without a response. */
  async page(id: string, port = 8080): Promise<string> {
    const { status, text } = await this.request({ port, headers: { host: `${id}.example.com` } });
    return status === 0 ? "" : text;
  }

  /** Returns the agent's metrics in the text format of Prometheus. */
  async metrics(): Promise<string> {
    const headers = { authorization: `Bearer ${this.token}` };
    return (await this.request({ port: HTTP_PORT, path: "/metrics", headers })).text;
  }

  /** Calls a unary method of the API, `package.Service/Method`, with JSON and the node's token. */
  call(method: string, body: unknown = {}): Promise<LocalResponse> {
    const headers = { "content-type": "application/json", authorization: `Bearer ${this.token}` };
    return this.request({ port: API_PORT, path: `/${method}`, headers, body: JSON.stringify(body) });
  }

  /** The node's own API token. */
  get token(): string {
    try {
      return this.#token = Deno.readTextFileSync(`${this.dataDir}/token`).trim();
    } catch (error) {
      // A client still has its token when the node's disk has failed.
      if (this.#token === undefined || error instanceof Deno.errors.NotFound) throw error;
      return this.#token;
    }
  }

  /** Sends an HTTP request to a port of this node. */
  request(request: LocalRequest): Promise<LocalResponse> {
    return localRequest(this.host, request);
  }

  /** Returns the output of curl on this node. Polling is cheaper with {@linkcode request}. */
  async curl(...args: string[]): Promise<string> {
    const request = { program: "curl", args: ["-s", "-m", "60", ...args], timeoutMs: DEADLINE_MS };
    return (await this.host.runCommand(request)).stdout;
  }

  /** Connects to the agent's containerd. */
  containerd(): ContainerdClient {
    return new ContainerdClient({ socket: `${this.dataDir}/containerd.sock`, namespace: this.namespace });
  }

  /** Returns everything that spawns create and stops remove. */
  inventory(): Promise<Inventory> {
    return inventoryOf(this);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    try {
      await this.#stopAll();
    } finally {
      this.#cli?.kill();
      await this.end("SIGKILL");
      await stopProxies(this.stateDir, 0);
      const pidFile = `${this.dataDir}/containerd/containerd.pid`;
      const pid = Number(await Deno.readTextFile(pidFile).catch(() => "0")); // there may be none
      if (pid > 1 && commandLine(pid).some((word) => word.startsWith(this.dataDir))) await killAndWait(pid);
      // The unmount of a volume would wait for mirrors that are gone.
      if (existsSync(`${this.stateDir}/mirrors`)) await this.host.endStorageDaemons();
      if (this.#ownsHost) await this.host[Symbol.asyncDispose]();
      const socket = `${this.dataDir}/containerd.sock`;
      // Also unmounts file systems that a test mounted on the data directory.
      await sweepContainerd({ dir: this.dir, socket, namespaces: [this.namespace] });
    }
  }

  /** Stops all workloads and the agent if it responds; the sweep removes the rest. */
  async #stopAll(): Promise<void> {
    if (this.#process === undefined || !await this.isReady()) return;
    const workloads = await this.list().catch(() => []); // the sweep removes what is left
    await Promise.all(workloads.map(({ id }) => this.cli(["stop", String(id), "--grace", "0"])));
    await this.end("SIGTERM");
  }

  /** Returns the environment of client commands, which read the token from the data directory. */
  cliEnv(env: Record<string, string> = {}): Record<string, string> {
    return {
      HYPERCORE_DATA_DIR: this.dataDir,
      DOCKER_HOST: `unix://${this.dir}/no-docker.sock`, // `up --in-place` would change the machine's own Docker
      XDG_STATE_HOME: `${this.dir}/user-state`,
      NO_COLOR: "1",
      CI: "",
      ...env,
    };
  }
}
