import { ContainerdClient } from "../../runtime/containerd/client.ts";
import { containerdConfig } from "../../runtime/containerd/private_containerd.ts";
import { waitUntilReady } from "../../runtime/containerd/retries.ts";
import { makeStateDir } from "./state_dir.ts";

export interface TestContainerdOptions {
  /** Directory with `containerd` and its shims; those on the PATH by default. */
  binDir?: string;
}

/** Timeout of a start on a busy machine, milliseconds. */
const START_TIMEOUT_MS = 60_000;
/** Timeout for killed processes to leave their cgroups on a busy machine, milliseconds. */
const CGROUP_TIMEOUT_MS = 60_000;

/**
 * Starts a containerd for one test, with a temporary directory and a random namespace. Dispose removes
 * everything that it and its containers left, also after a failed test.
 *
 * @example
 * ```ts ignore
 * await using containerd = await startContainerd();
 * const client = containerd.client();
 * await containerd.kill9();
 * await containerd.start();
 * ```
 */
export async function startContainerd(options: TestContainerdOptions = {}): Promise<TestContainerd> {
  const dir = await makeStateDir("hc-ctrd-");
  const containerd = new TestContainerd(dir, `t${crypto.randomUUID().slice(0, 8)}`, options);
  try {
    await containerd.start();
  } catch (error) {
    await containerd[Symbol.asyncDispose]();
    throw error;
  }
  return containerd;
}

/** A private containerd under test; see {@linkcode startContainerd}. */
export class TestContainerd implements AsyncDisposable {
  readonly socket: string;
  /** Value of the runtime option `root`, which keeps runc's state within {@linkcode dir}. */
  readonly runcRoot: string;
  /** A scratch directory for logs, FIFOs and CNI data; removed with the containerd. */
  readonly scratch: string;
  readonly #clients: ContainerdClient[] = [];
  #binDir?: string;
  #process?: Deno.ChildProcess;

  constructor(readonly dir: string, readonly namespace: string, options: TestContainerdOptions) {
    this.#binDir = options.binDir;
    this.socket = `${dir}/c.sock`;
    this.runcRoot = `${dir}/runc`;
    this.scratch = `${dir}/scratch`;
    Deno.mkdirSync(this.scratch, { recursive: true });
  }

  /** Creates a client for the test's namespace or another one; closed on dispose. */
  client(namespace = this.namespace): ContainerdClient {
    const client = new ContainerdClient({ socket: this.socket, namespace });
    this.#clients.push(client);
    return client;
  }

  /** Pid of the running containerd. */
  get pid(): number {
    if (this.#process === undefined) throw new Error("containerd is not running");
    return this.#process.pid;
  }

  /** Uses the containerd in another directory from the next start; without an argument, that on the PATH. */
  useVersion(binDir?: string): void {
    this.#binDir = binDir;
  }

  /** Starts containerd, also again after {@linkcode kill9} or {@linkcode stop}; resolves once it responds. */
  async start(): Promise<void> {
    if (this.#process !== undefined) return;
    const config = `${this.dir}/config.toml`;
    await Deno.writeTextFile(
      config,
      containerdConfig({
        root: `${this.dir}/root`,
        state: `${this.dir}/state`,
        socket: this.socket,
        opt: `${this.dir}/opt`,
      }),
    );
    const binDir = this.#binDir;
    // The shell writes the log, because with a pipe the test would have to read it.
    this.#process = new Deno.Command("/bin/sh", {
      args: [
        "-c",
        'exec "$0" -c "$1" >>"$2" 2>&1',
        `${binDir ? `${binDir}/` : ""}containerd`,
        config,
        this.logFile,
      ],
      env: binDir ? { PATH: `${binDir}:${Deno.env.get("PATH")}` } : {},
      stdin: "null",
      stdout: "null",
      stderr: "null",
    }).spawn();
    await using client = new ContainerdClient({ socket: this.socket, namespace: this.namespace });
    const exited = new AbortController();
    const watch = this.#process.status.then((status) => exited.abort(new Error(`exit code ${status.code}`)));
    try {
      await waitUntilReady(client, { timeoutMs: START_TIMEOUT_MS, signal: exited.signal });
    } catch (error) {
      if (!exited.signal.aborted) await this.kill9();
      await watch;
      throw new Error(`Cannot start containerd: ${await tail(this.logFile)}`, { cause: error });
    }
  }

  get logFile(): string {
    return `${this.dir}/containerd.log`;
  }

  /** Restarts containerd with SIGTERM; containers keep running. */
  async restart(): Promise<void> {
    await this.stop();
    await this.start();
  }

  /** Sends SIGTERM and waits for the exit. */
  stop(): Promise<void> {
    return this.#end("SIGTERM");
  }

  /** Sends SIGKILL and waits for the exit. Shims and containers keep running. */
  kill9(): Promise<void> {
    return this.#end("SIGKILL");
  }

  /**
   * Removes what a reboot removes: state directories, mounts, sockets and cgroups of shims. Only after
   * {@linkcode kill9}.
   */
  async clearState(): Promise<void> {
    for (const pid of shimsOf(this.socket)) kill(pid);
    await removeCgroups(this.namespace);
    for (const socket of shimSockets(this.dir)) removeIfThere(socket);
    const state = [`${this.dir}/state`, this.runcRoot];
    for (const dir of state.filter(isDirectory)) {
      await unmountBelow(dir);
      await Deno.remove(dir, { recursive: true });
    }
  }

  async #end(signal: Deno.Signal): Promise<void> {
    const process = this.#process;
    if (process === undefined) return;
    this.#process = undefined;
    process.kill(signal);
    await process.status;
  }

  /** Returns the pids of this containerd's shims, optionally of one container. */
  shims(id?: string): number[] {
    return shimsOf(this.socket, id);
  }

  /** Kills the shims of a container. Ignores those that exit meanwhile. */
  killShims(id: string): void {
    for (const pid of this.shims(id)) kill(pid);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const client of this.#clients) await client[Symbol.asyncDispose]();
    await this.kill9();
    await sweepContainerd({ dir: this.dir, socket: this.socket, namespaces: [this.namespace] });
  }
}

/**
 * Removes the leftovers of a dead containerd: shims (recognized by the socket in their arguments), processes
 * in its containers' cgroups, the cgroups, mounts below its directory, shim sockets and the directory.
 */
export async function sweepContainerd(
  options: { dir: string; socket: string; namespaces: readonly string[] },
): Promise<void> {
  for (const pid of shimsOf(options.socket)) kill(pid);
  for (const namespace of options.namespaces) await removeCgroups(namespace);
  for (const socket of shimSockets(options.dir)) removeIfThere(socket);
  await removeWithMounts(options.dir);
}

/** Removes a directory with the mounts in it, and with the immutable folders that lie below covered folders. */
export async function removeWithMounts(dir: string): Promise<void> {
  await unmountBelow(dir);
  await Deno.remove(dir, { recursive: true }).catch(async () => {
    await new Deno.Command("chattr", { args: ["-R", "-f", "-i", dir] }).output();
    await Deno.remove(dir, { recursive: true });
  });
}

function shimsOf(socket: string, id?: string): number[] {
  const pids: number[] = [];
  for (const pid of processes()) {
    const args = readText(`/proc/${pid}/cmdline`)?.split("\0") ?? [];
    if (!args[0]?.includes("containerd-shim") || args[args.indexOf("-address") + 1] !== socket) continue;
    if (id === undefined || args[args.indexOf("-id") + 1] === id) pids.push(pid);
  }
  return pids;
}

function* processes(): Iterable<number> {
  for (const entry of Deno.readDirSync("/proc")) {
    if (/^\d+$/.test(entry.name)) yield Number(entry.name);
  }
}

/** Kills all processes in the cgroup `/<namespace>` of every hierarchy and removes it recursively. */
async function removeCgroups(namespace: string): Promise<void> {
  const roots = ["/sys/fs/cgroup", ...directories("/sys/fs/cgroup")].map((root) => `${root}/${namespace}`);
  const isGone = () => roots.every((root) => !isDirectory(root));
  const endMs = performance.now() + CGROUP_TIMEOUT_MS;
  while (!isGone() && performance.now() < endMs) {
    for (const root of roots) {
      for (const group of treeBottomUp(root)) {
        for (const pid of readText(`${group}/cgroup.procs`)?.split("\n") ?? []) {
          if (pid !== "") kill(Number(pid));
        }
        try {
          // With cgroups v1, a paused process does not end.
          if (readText(`${group}/freezer.state`)) Deno.writeTextFileSync(`${group}/freezer.state`, "THAWED");
          Deno.removeSync(group);
        } catch (error) {
          // The directory is busy (EBUSY) until the killed processes have left the cgroup.
          if (!(error instanceof Error)) throw error;
        }
      }
    }
    await new Promise((resolve) => setTimeout(resolve, 10));
  }
  if (!isGone()) throw new Error(`Cannot remove cgroup "${namespace}": still busy`);
}

function treeBottomUp(dir: string): string[] {
  if (!isDirectory(dir)) return [];
  return [...directories(dir).flatMap(treeBottomUp), dir];
}

function directories(dir: string): string[] {
  try {
    return [...Deno.readDirSync(dir)].filter((e) => e.isDirectory).map((e) => `${dir}/${e.name}`);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return [];
    throw error;
  }
}

/** Returns the shim sockets of the bundles below `dir`; 1.x stores a plain file, 2.x JSON. */
function shimSockets(dir: string): string[] {
  const bundles = directories(`${dir}/state/io.containerd.runtime.v2.task`).flatMap(directories);
  return bundles.flatMap((bundle) => {
    const text = readText(`${bundle}/address`) ?? readText(`${bundle}/bootstrap.json`) ?? "";
    return text.match(/\/run\/containerd\/s\/[0-9a-f]{64}/) ?? [];
  });
}

/** Unmounts all file systems below a directory. */
export async function unmountBelow(dir: string): Promise<void> {
  const points = (readText("/proc/self/mountinfo") ?? "").split("\n").map((line) => line.split(" ")[4] ?? "")
    .filter((point) => point.startsWith(`${dir}/`)).reverse();
  if (points.length > 0) {
    await new Deno.Command("umount", { args: ["-l", ...points], stderr: "null" }).output();
  }
}

function kill(pid: number): void {
  try {
    Deno.kill(pid, "SIGKILL");
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound)) throw error;
  }
}

function readText(path: string): string | undefined {
  try {
    return Deno.readTextFileSync(path);
  } catch (error) {
    // The process or cgroup has ended; ENODEV and ESRCH have no error class.
    if (error instanceof Error) return undefined;
    throw error;
  }
}

function isDirectory(path: string): boolean {
  try {
    return Deno.statSync(path).isDirectory;
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return false;
    throw error;
  }
}

function removeIfThere(path: string): void {
  try {
    Deno.removeSync(path);
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound)) throw error;
  }
}

async function tail(file: string): Promise<string> {
  return (await Deno.readTextFile(file)).slice(-2000);
}
