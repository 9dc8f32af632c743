import { isProcessOf } from "../container/processes.ts";
import { anyJson, RUNTIME_PROCESS_TYPE_URL } from "../containerd/any.ts";
import type { ContainerdClient } from "../containerd/client.ts";
import type { ExecOptions } from "../engine.ts";
import { reasonOf, RuntimeError } from "../lib/errors.ts";
import type { KeyedLock } from "../lib/locks.ts";
import type { Log } from "../lib/log.ts";
import { execStartError } from "./exec_error.ts";
import { FifoReader, FifoWriter, type Libc } from "./fifo.ts";
import { makePrivateDirectory } from "./io_error.ts";
import { PipedProcess, type PipedProcessOptions } from "./piped_process.ts";
import { type ContainerUser, execProcessSpec, type ProcessSpec } from "./process_spec.ts";
import { TaskProcess } from "./task_process.ts";

/** Timeout for deleting a process that did not start, milliseconds. */
const UNDO_TIMEOUT_MS = 10_000;

const SIGKILL = 9;

/** Runs exec processes where containerd cannot start them: in a virtual machine. */
export interface ExecRelay {
  /** Returns the spec of the process that containerd starts instead of `process`, and that has its streams, signals and exit code. */
  prepare(execId: string, options: { process: ProcessSpec; endsGroup?: boolean }): ProcessSpec;
  /** Waits until the actual process runs, or throws why it does not. `pid` is that of containerd's process. */
  untilRunning(execId: string, options: { pid: number; signal?: AbortSignal }): Promise<void>;
  /** Undoes {@linkcode prepare}, also if that has failed. */
  release(execId: string): Promise<void>;
}

export interface ExecContext {
  client: ContainerdClient;
  libc: Libc;
  log: Log;
  /**
   * Directory for the FIFOs of this process. It must not exist yet. Its name must be `execId`, so that a restarted agent can find
   * the process.
   */
  directory: string;
  execId: string;
  relay?: ExecRelay;
  /**
   * Lock that serializes exec starts per container. With concurrent starts, the shim of containerd 1.6 can block for about 15 s
   * when other processes exit, and a guest's dropbear refuses more than five handshakes.
   */
  starts: KeyedLock;
  /** Resolves `user[:group]` in a container to numeric ids. */
  resolveUser: (containerId: string, user: string, signal?: AbortSignal) => Promise<ContainerUser>;
}

/**
 * Starts an exec process in a running container. If this fails, removes the process and its FIFOs. Throws RuntimeError: `not-found`
 * if the container or its task does not exist, `ExecStartError` for a command that cannot be run.
 */
export async function startExec(
  id: string,
  options: ExecOptions,
  context: ExecContext,
): Promise<ExecSession> {
  const { client, libc, execId, directory, relay } = context;
  const tty = options.tty ?? false;
  const base = await processOf(client, id, options.signal);
  const user = options.user ? await context.resolveUser(id, options.user, options.signal) : undefined;
  const wanted = execProcessSpec(base, options, user);
  options.signal?.throwIfAborted();

  await using undo = new AsyncDisposableStack();
  const cleanUp = async () => {
    await removeDirectory(directory, context.log);
    await relay?.release(execId);
  };
  undo.defer(cleanUp);
  const spec = relay?.prepare(execId, { process: wanted, endsGroup: options.endsGroup }) ?? wanted;
  await makePrivateDirectory(directory);
  const fifo = (name: string) => {
    const path = `${directory}/${name}`;
    libc.makeFifo(path);
    return path;
  };
  const paths = {
    stdin: options.stdin ? fifo("stdin") : "",
    stdout: fifo("stdout"),
    stderr: tty ? "" : fifo("stderr"),
  };
  // Readers are opened first, because the shim waits for them.
  const stdout = undo.use(new FifoReader(libc, paths.stdout));
  const stderr = paths.stderr ? undo.use(new FifoReader(libc, paths.stderr)) : undefined;
  const stdin = paths.stdin ? undo.use(new FifoWriter(libc, paths.stdin, { reader: "absent" })) : undefined;

  const process = new TaskProcess(client, id, { execId });
  const waiting = new AbortController();
  undo.defer(() => waiting.abort());
  undo.defer(() => abandon(process, context.log));
  let pid: number;
  try {
    pid = await context.starts.run(id, async () => {
      await client.tasks.exec({
        containerId: id,
        execId,
        ...paths,
        terminal: tty,
        spec: anyJson(RUNTIME_PROCESS_TYPE_URL, spec),
      }, { signal: options.signal });
      const { pid } = await client.tasks.start({ containerId: id, execId }, { signal: options.signal });
      await relay?.untilRunning(execId, { pid, signal: options.signal });
      return pid;
    }, { signal: options.signal });
  } catch (error) {
    throw execStartError(error, options.args[0], id);
  }
  if (tty && options.window) await process.resize(options.window);
  const exited = process.wait(waiting.signal);
  undo.move();
  return new ExecSession({
    process,
    pid,
    tty,
    stdin,
    stdout,
    stderr,
    exited,
    stopWaiting: () => waiting.abort(),
    // The group of a relay has only its own helpers.
    endsGroup: relay !== undefined || options.endsGroup === true,
    cleanUp,
    log: context.log,
  });
}

/** Kills and removes a process whose start failed or was canceled. */
async function abandon(process: TaskProcess, log: Log): Promise<void> {
  try {
    await process.kill(SIGKILL);
    await process.delete(UNDO_TIMEOUT_MS);
  } catch (error) {
    const { containerId, execId } = process;
    log.warn("cannot remove an exec'd process", { containerId, execId, error: String(error) });
  }
}

/** Returns the process section of a container's spec. */
async function processOf(client: ContainerdClient, id: string, signal?: AbortSignal): Promise<ProcessSpec> {
  const { container } = await client.containers.get({ id }, { signal });
  try {
    const spec = JSON.parse(new TextDecoder().decode(container!.spec!.value)) as { process?: ProcessSpec };
    return spec.process ?? {};
  } catch (error) {
    throw new RuntimeError("failed", `Cannot exec in "${id}": its spec cannot be read`, { cause: error });
  }
}

async function removeDirectory(path: string, log: Log): Promise<void> {
  try {
    await Deno.remove(path, { recursive: true });
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return;
    log.warn("cannot remove a directory", { path, error: String(error) });
  }
}

/** Maximum time to wait for a killed process to exit, in milliseconds. */
const KILL_TIMEOUT_MS = 10_000;

/** Timeout for deleting an ended process, milliseconds. */
const DELETE_TIMEOUT_MS = 5_000;

/** Resources that an exec session owns, and releases at its end. */
export interface ExecSessionOptions extends PipedProcessOptions {
  /** Cancels waiting for `exited`. */
  stopWaiting: () => void;
  /** Whether disposal kills the whole process group. */
  endsGroup: boolean;
  /** Removes the session's files. */
  cleanUp: () => Promise<void>;
  log: Log;
}

/** A running exec process. Disposing the session kills it. */
export class ExecSession extends PipedProcess {
  readonly #options: ExecSessionOptions;
  readonly #finished: Promise<void>;

  constructor(options: ExecSessionOptions) {
    super(options);
    this.#options = options;
    this.#finished = this.exitCode.then(() => {}, () => {}).then(() => this.#release());
  }

  /** Resolves once all resources of the session are released in containerd, kernel and file system. */
  get finished(): Promise<void> {
    return this.#finished;
  }

  /** Kills the process and waits until all its resources are released. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.queue.discard();
    if (!this.hasEnded) {
      try {
        if (this.#options.endsGroup) await this.#killGroup();
        await this.#options.process.kill(SIGKILL);
      } catch (error) {
        this.#options.log.warn("cannot kill an exec'd process", this.#fields(error));
      }
    }
    const timer = setTimeout(() => this.#options.stopWaiting(), KILL_TIMEOUT_MS);
    await this.#finished;
    clearTimeout(timer);
  }

  /** Kills the process group of the exec process. Container runtimes start each exec process in its own group. */
  async #killGroup(): Promise<void> {
    try {
      const isOnHost = await isProcessOf(this.#options.process.containerId, this.pid);
      if (isOnHost && !this.hasEnded) Deno.kill(-this.pid, "SIGKILL");
    } catch (error) {
      this.#options.log.debug("an exec'd process is gone", this.#fields(error));
    }
  }

  async #release(): Promise<void> {
    this.#options.stopWaiting();
    try {
      await this.#options.process.delete(DELETE_TIMEOUT_MS);
    } catch (error) {
      const level = error instanceof RuntimeError && error.code === "timeout" ? "debug" : "warn";
      this.#options.log[level]("cannot remove an exec'd process", this.#fields(error));
    }
    await this.#options.cleanUp();
  }

  #fields(error: unknown): Record<string, unknown> {
    const { containerId, execId } = this.#options.process;
    return { containerId, execId, error: reasonOf(error) };
  }
}
