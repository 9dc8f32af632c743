import { closeSync, openSync, rmSync } from "node:fs";
import { resolve } from "node:path";
import { sleep } from "../../../runtime/lib/async.ts";
import { signalProcess } from "../../../runtime/lib/command.ts";
import { directories, removeAll } from "../../../runtime/lib/files.ts";
import { parseStat, PROXY_USER } from "../../../runtime/lib/processes.ts";
import { DEFAULT_LIMITS } from "../limits.ts";
import { setReplyTimeout, starvedMsOf } from "../rpc/reply_timeout.ts";
import { SOCKET_FILE, STAT_FILE } from "./protocol.ts";
import { ERRORS_FILE, type ProxyProgram, spawnSandboxed } from "./sandbox.ts";

/** File in a process's folder that identifies its build and options. */
const KIND_FILE = "kind";
/** Time that a process gets to finish its requests, and to end after SIGKILL, milliseconds. */
const STOP_MS = DEFAULT_LIMITS.shutdownGraceMs + 2_000;
const POLL_MS = 10;
/** Length of the error output that is reported, characters. */
const LAST_WORDS_CHARS = 2_000;

/** Ends the proxies of a node whose agent does not run. They get `graceMs` to finish their requests. */
export async function stopProxies(stateDir: string, graceMs?: number): Promise<void> {
  await Promise.all((await ProxyChild.all(stateDir)).map((child) => child.stop(graceMs)));
}

/**
 * A proxy's process, which this agent or an earlier one has started. All that is known about it is in a folder that only root writes, so
 * the process cannot make root open another file or signal another process.
 */
export class ProxyChild {
  /** The process that waits for this one, if this agent has started it. */
  #parent?: { pid: number; hasEnded: boolean };

  private constructor(private readonly folder: string) {}

  /** Returns the processes of a node, also those that have ended unnoticed. */
  static async all(stateDir: string): Promise<ProxyChild[]> {
    const dir = resolve(stateDir, "proxies");
    return (await directories(dir)).map((name) => new ProxyChild(`${dir}/${name}`));
  }

  /** Makes the folder of a new process. */
  static create(stateDir: string): ProxyChild {
    const dir = resolve(stateDir, "proxies");
    // This mode keeps all other users from the socket.
    Deno.mkdirSync(dir, { recursive: true, mode: 0o700 });
    const directory = Deno.makeTempDirSync({ dir });
    Deno.chmodSync(directory, 0o711);
    return new ProxyChild(directory);
  }

  get kind(): string {
    return read(`${this.folder}/${KIND_FILE}`);
  }

  set kind(kind: string) {
    Deno.writeTextFileSync(`${this.folder}/${KIND_FILE}`, kind);
  }

  /** Keeps later agents from adopting the process. */
  forgetKind(): void {
    rmSync(`${this.folder}/${KIND_FILE}`, { force: true });
  }

  /** Undefined unless the process runs. */
  get pid(): number | undefined {
    const first = read(`${this.folder}/${STAT_FILE}`);
    const pid = parseInt(first);
    const { state, threads, startedAt } = parseStat(read(`/proc/${pid}/stat`));
    // A folder can outlive a reboot, after which pids and times of start repeat.
    const isSame = startedAt === parseStat(first).startedAt &&
      read(`/proc/${pid}/status`).includes(`\nUid:\t${PROXY_USER}\t`);
    return isSame && (state !== "Z" || threads > 1) ? pid : undefined;
  }

  /** The pids of a process that this agent has started, and of its parent. */
  get pids(): number[] {
    return [this.#parent?.pid, this.pid].filter((pid) => pid !== undefined);
  }

  /** The end of its error output. */
  get lastWords(): string {
    return read(`${this.folder}/${ERRORS_FILE}`).slice(-LAST_WORDS_CHARS).trim();
  }

  /** Waits for the process to connect. With `program`, starts it first. Throws if it ends, or stays silent for `timeoutMs`. */
  async connect({ program, timeoutMs }: { program?: ProxyProgram; timeoutMs: number }): Promise<Deno.Conn> {
    using stack = new DisposableStack();
    // The path of a socket may have only 107 bytes.
    const path = `/proc/self/fd/${stack.adopt(openSync(this.folder, "r"), closeSync)}/${SOCKET_FILE}`;
    await removeAll(path);
    const listener = stack.use(Deno.listen({ transport: "unix", path }));
    Deno.chmodSync(path, 0o666);
    if (program !== undefined) this.#spawn(program);
    const { promise: failed, reject } = Promise.withResolvers<never>();
    const timeout = { timeoutMs, starvedMs: this.starvedMs };
    stack.defer(setReplyTimeout(() => reject(new Error("it does not respond")), timeout));
    const check = () => {
      if (this.#parent?.hasEnded ?? this.pid === undefined) reject(new Error("it has exited"));
    };
    stack.adopt(setInterval(check, 10 * POLL_MS), clearInterval);
    return await Promise.race([listener.accept(), failed]);
  }

  /** Returns the total time for which the process's main thread has waited for a CPU, milliseconds. */
  readonly starvedMs = (): number => starvedMsOf(`/proc/${this.pid}`);

  /** Ends the process, with all that it has started, and removes its folder. It gets `graceMs` to finish its requests. */
  async stop(graceMs = STOP_MS): Promise<void> {
    if (graceMs > 0) await this.#end("SIGTERM", graceMs);
    await this.#end("SIGKILL", STOP_MS);
    await removeAll(this.folder);
  }

  #spawn(program: ProxyProgram): void {
    const process = spawnSandboxed(program, this.folder);
    const parent = this.#parent = { pid: process.pid, hasEnded: false as boolean };
    void process.status.then(() => parent.hasEnded = true);
    process.unref();
  }

  async #end(signal: Deno.Signal, timeoutMs: number): Promise<void> {
    const { pid } = this;
    if (pid !== undefined) signalProcess(pid, signal);
    for (let ms = 0; ms < timeoutMs && this.pid !== undefined; ms += POLL_MS) await sleep(POLL_MS);
  }
}

/** Returns the text of a file; empty if the file or its process is gone. */
function read(path: string): string {
  try {
    return Deno.readTextFileSync(path);
  } catch {
    return "";
  }
}
