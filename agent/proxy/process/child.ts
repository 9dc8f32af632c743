import { closeSync, openSync, rmSync } from "node:fs";
import { resolve } from "node:path";
import { sleep } from "../../../runtime/lib/async.ts";
import { signalProcess } from "../../../runtime/lib/command.ts";
import { directories, removeAll } from "../../../runtime/lib/files.ts";
import { parseStat, PROXY_USER } from "../../../runtime/lib/processes.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import { DEFAULT_LIMITS } from "../limits.ts";
import { setReplyTimeout, starvedMsOf } from "../rpc/reply_timeout.ts";
import { SOCKET_FILE, STAT_FILE } from "./protocol.ts";
import { ERRORS_FILE, type ProxyProgram, spawnSandboxed } from "./sandbox.ts";

/** File in a proxy process's directory that identifies the process's build and options. */
const KIND_FILE = "kind";
/**
 * Time that a proxy process gets to finish the requests in flight, and again to exit after SIGKILL, in
 * milliseconds.
 */
const STOP_MS = DEFAULT_LIMITS.shutdownGraceMs + 2_000;
const POLL_MS = 10;
/** Maximum number of characters that are reported from the end of a proxy process's error output. */
const ERROR_OUTPUT_CHARS = 2_000;

/**
 * Stops the proxy processes of a node whose agent is not running. They get `graceMs` to finish the requests
 * in flight.
 */
export async function stopProxies(stateDir: string, graceMs?: number): Promise<void> {
  await Promise.all((await ProxyChild.all(stateDir)).map((child) => child.stop(graceMs)));
}

/**
 * A proxy process, started by this agent or an earlier agent. All information about the process is in a
 * directory that only root can write, so a compromised proxy cannot trick root into opening another file or
 * signalling another process.
 */
export class ProxyChild {
  /** The wrapper process that waits for the proxy to exit. Set only if this agent has started the proxy. */
  #parent?: { pid: number; hasEnded: boolean };

  private constructor(private readonly folder: string) {}

  /** Returns all proxy processes of a node, including processes that have exited unnoticed. */
  static async all(stateDir: string): Promise<ProxyChild[]> {
    const dir = resolve(stateDir, "proxies");
    return (await directories(dir)).map((name) => new ProxyChild(`${dir}/${name}`));
  }

  /** Creates the directory for a new proxy process. */
  static create(stateDir: string): ProxyChild {
    const dir = resolve(stateDir, "proxies");
    // Mode 0700 keeps all other users from reaching the socket.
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

  /**
   * Keeps later agents from adopting this proxy process, by deleting the file that says which kind of process
   * it is.
   */
  forgetKind(): void {
    rmSync(`${this.folder}/${KIND_FILE}`, { force: true });
  }

  /** The pid of the proxy process, or undefined if the process is not running. */
  get pid(): number | undefined {
    const first = read(`${this.folder}/${STAT_FILE}`);
    const pid = parseInt(first);
    const { state, threads, startedAt } = parseStat(read(`/proc/${pid}/stat`));
    // Check the process's user as well as its start time. The stored pid can date from before a reboot, and
    // another process may now have the same pid and start time.
    const isSame = startedAt === parseStat(first).startedAt &&
      read(`/proc/${pid}/status`).includes(`\nUid:\t${PROXY_USER}\t`);
    return isSame && (state !== "Z" || threads > 1) ? pid : undefined;
  }

  /** The pids of the proxy process and, if this agent has started the proxy, of the wrapper process. */
  get pids(): number[] {
    return [this.#parent?.pid, this.pid].filter((pid) => pid !== undefined);
  }

  /** The last part of the proxy process's error output. */
  get errorOutput(): string {
    return read(`${this.folder}/${ERRORS_FILE}`).slice(-ERROR_OUTPUT_CHARS).trim();
  }

  /**
   * Waits for the proxy process to connect to the agent. With `program`, starts the process first. Throws if
   * the process exits, or does not connect within `timeoutMs`.
   */
  async connect({ program, timeoutMs }: { program?: ProxyProgram; timeoutMs: number }): Promise<Deno.Conn> {
    using stack = new DisposableStack();
    // Addresses the socket through a file descriptor of the directory, because a socket path is limited to
    // 107 bytes.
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
    stack.use(repeat(check, { pauseMs: 10 * POLL_MS }));
    return await Promise.race([listener.accept(), failed]);
  }

  /** Returns the total time for which the process's main thread has waited for a CPU, milliseconds. */
  readonly starvedMs = (): number => starvedMsOf(`/proc/${this.pid}`);

  /**
   * Stops the proxy process and all of its children, and removes the process's directory. The process gets
   * `graceMs` to finish the requests in flight.
   */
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

/**
 * Returns the text of a file, or an empty string if the file cannot be read, for example a /proc file of a
 * process that has exited.
 */
function read(path: string): string {
  try {
    return Deno.readTextFileSync(path);
  } catch {
    return "";
  }
}
