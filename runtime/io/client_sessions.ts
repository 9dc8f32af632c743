import type { ContainerdClient } from "../containerd/client.ts";
import type { AttachOptions } from "../engine.ts";
import { reasonOf } from "../lib/errors.ts";
import { exists } from "../lib/files.ts";
import type { Log } from "../lib/log.ts";
import { FifoReader, FifoWriter, makeFifo } from "./fifo.ts";
import { errorFromIo, makePrivateDirectory } from "./io_error.ts";
import { WholeLines } from "./output/whole_lines.ts";
import { type OutputChunk, PipedProcess, type PipedProcessOptions } from "./piped_process.ts";
import type { StdioOptions, TaskStdio } from "./stdio.ts";
import { TaskProcess } from "./task_process.ts";

export interface ClientSessionsOptions {
  client: ContainerdClient;
  /** Exit codes of the containers whose tasks were deleted, by container id; see {@linkcode TaskProcess}. */
  exitCodes: ReadonlyMap<string, number>;
  /**
   * Directory of the named pipes through which clients are attached to containers. It has one subdirectory
   * per container.
   */
  root: string;
  log: Log;
}

/** Pipes of a container whose task is not created yet. */
interface Pipes {
  tty: boolean;
  stdin?: FifoWriter;
  stdout: FifoReader;
  stderr?: FifoReader;
}

/**
 * Sessions of containers whose output a client reads directly from pipes; see `ContainerSpec.isPiped`. The shims keep the pipes
 * open while the agent is stopped. During this time, the containers keep running, but block once a pipe is full.
 */
export class ClientSessions implements Disposable {
  readonly #options: ClientSessionsOptions;
  readonly #pipes = new Map<string, Pipes>();
  readonly #sessions = new Map<string, ClientSession>();
  readonly #closing = new AbortController();

  constructor(options: ClientSessionsOptions) {
    this.#options = options;
  }

  /** Creates the pipes of a new container, and returns the configuration of its streams. */
  async prepare(id: string, { tty, stdin }: StdioOptions): Promise<TaskStdio> {
    const { root } = this.#options;
    const directory = `${root}/${id}`;
    await this.release(id);
    await makePrivateDirectory(directory);
    const names = ["stdout", ...(tty ? [] : ["stderr"]), ...(stdin ? ["stdin"] : [])];
    for (const name of names) makeFifo(`${directory}/${name}`);
    // Open the reading ends first, because the shim blocks until the pipes have readers.
    const pipes = this.#open(id, tty);
    if (stdin) pipes.stdin = new FifoWriter(`${directory}/stdin`, { reader: "absent" });
    this.#pipes.set(id, pipes);
    return {
      stdin: stdin ? `${directory}/stdin` : "",
      stdout: `${directory}/stdout`,
      stderr: tty ? "" : `${directory}/stderr`,
      terminal: tty,
    };
  }

  /** Begins to read the output of a created task. Ignores containers without pipes. */
  connect(id: string, { pid, logPath }: { pid: number; logPath: string }): void {
    const pipes = this.#pipes.get(id);
    if (pipes === undefined) return;
    this.#pipes.delete(id);
    const { client, exitCodes, log } = this.#options;
    const process = new TaskProcess(client, id, { exitCodes });
    const exited = process.wait(this.#closing.signal);
    const session = new ClientSession({ ...pipes, process, pid, exited }, { logPath, log });
    this.#sessions.set(id, session);
  }

  /**
   * Takes over a container that an earlier agent process started. Closes the container's stdin, and sends all
   * further output only to the log.
   */
  async adopt(id: string, logPath: string): Promise<void> {
    const { client, root } = this.#options;
    if (!await exists(`${root}/${id}/stdout`)) return;
    const { process } = await client.tasks.get({ containerId: id });
    if (process === undefined) return;
    await new TaskProcess(client, id).closeStdin();
    this.#pipes.set(id, this.#open(id, process.terminal));
    this.connect(id, { pid: process.pid, logPath });
    await this.#sessions.get(id)?.[Symbol.asyncDispose]();
  }

  /**
   * Attaches a client to the piped output of a container. Only one client can ever attach. Returns undefined
   * if one has attached before, or if the container's output is not piped.
   */
  async take(id: string, options: AttachOptions): Promise<ClientSession | undefined> {
    return await this.#sessions.get(id)?.take(options);
  }

  /** Removes the pipes of a container. A connected client still receives the rest of the output. */
  async release(id: string): Promise<void> {
    const pipes = this.#pipes.get(id);
    this.#pipes.delete(id);
    this.#sessions.delete(id);
    for (const pipe of [pipes?.stdin, pipes?.stdout, pipes?.stderr]) pipe?.[Symbol.dispose]();
    await Deno.remove(`${this.#options.root}/${id}`, { recursive: true }).catch((error) => {
      if (!(error instanceof Deno.errors.NotFound)) throw errorFromIo(error, `remove the pipes of "${id}"`);
    });
  }

  /** Ends all sessions. The containers keep running. */
  [Symbol.dispose](): void {
    this.#closing.abort();
  }

  #open(id: string, tty: boolean): Pipes {
    const { root } = this.#options;
    return {
      tty,
      stdout: new FifoReader(`${root}/${id}/stdout`),
      ...(!tty && { stderr: new FifoReader(`${root}/${id}/stderr`) }),
    };
  }
}

/**
 * How long a client has to attach to a new container, in milliseconds. After that, the output goes only to
 * the log.
 */
const ATTACH_MS = 30_000;

/**
 * Session of one client with a container's init process. The output goes to the client and to the log. Disposal detaches the
 * client: the process keeps running, its stdin is closed, and the rest of its output goes to the log only.
 */
class ClientSession extends PipedProcess {
  readonly #log: Log;
  readonly #lines = new WholeLines();
  #file: Deno.FsFile | undefined;
  #hasClient = false;
  readonly #timer: ReturnType<typeof setTimeout>;

  /** Starts a session whose process output is appended to the container's log at `logPath`. */
  constructor(options: PipedProcessOptions, { logPath, log }: { logPath: string; log: Log }) {
    super(options);
    this.#log = log;
    this.#file = Deno.openSync(logPath, { append: true });
    this.#timer = setTimeout(() => this[Symbol.asyncDispose](), ATTACH_MS);
    const end = async () => {
      await this.#append(this.#lines.end());
      this.#file?.close();
      this.#file = undefined;
    };
    this.exitCode.then(end, end);
  }

  /**
   * Attaches a client and returns this session. Each session accepts only one client. Returns undefined if it already had one or
   * was disposed.
   */
  async take({ window, signal }: AttachOptions): Promise<ClientSession | undefined> {
    if (this.#hasClient) return undefined;
    this.#hasClient = true;
    clearTimeout(this.#timer);
    const detach = () => void this[Symbol.asyncDispose]();
    if (signal?.aborted) detach();
    signal?.addEventListener("abort", detach, { once: true });
    if (this.tty && window !== undefined) await this.resize(window);
    return this;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    clearTimeout(this.#timer);
    this.#hasClient = true;
    this.queue.discard();
    try {
      if (!this.hasEnded) await this.closeStdin();
    } catch (error) {
      this.#log.warn("cannot close the standard input of a process", {
        pid: this.pid,
        error: reasonOf(error),
      });
    }
  }

  protected override record({ stream, data }: OutputChunk): Promise<void> {
    return this.#append(this.tty ? data : this.#lines.push(stream, data));
  }

  async #append(data: Uint8Array): Promise<void> {
    try {
      for (let rest = data; rest.length > 0 && this.#file !== undefined;) {
        rest = rest.subarray(await this.#file.write(rest));
      }
    } catch (error) {
      // Logging fails if the disk is full. The client still receives the output.
      this.#log.debug("cannot log the output of a process", { pid: this.pid, error: reasonOf(error) });
    }
  }
}
