import type { Container } from "../../proto/gen/containerd/services/containers/v1/containers_pb.ts";
import { Status } from "../../proto/gen/containerd/v1/types/task_pb.ts";
import { isProcessOf, ownGroupOf } from "../kernel/processes.ts";
import { anyJson, RUNTIME_PROCESS_TYPE_URL } from "../containerd/any.ts";
import type { ContainerdClient } from "../containerd/client.ts";
import type { ExecOptions } from "../engine.ts";
import { sha256Hex } from "../lib/digests.ts";
import { cannot, reasonOf, RuntimeError } from "../lib/errors.ts";
import { removeAll } from "../lib/files.ts";
import type { KeyedLock } from "../lib/locks.ts";
import type { Log } from "../lib/log.ts";
import { execStartError } from "./exec_error.ts";
import { FifoReader, FifoWriter, makeFifo } from "./fifo.ts";
import { makePrivateDirectory } from "./io_error.ts";
import { PipedProcess, type PipedProcessOptions } from "./piped_process.ts";
import { type ContainerUser, execProcessSpec, type ProcessSpec } from "./process_spec.ts";
import { TaskProcess } from "./task_process.ts";

/** Timeout for deleting an exec process that failed to start, in milliseconds. */
const UNDO_TIMEOUT_MS = 10_000;

const SIGINT = 2;
const SIGKILL = 9;

/** Prefix of the exec ids of health checks. */
export const CHECK_PREFIX = "check-";

/**
 * Prefix of the exec id of a process whose whole process group must be killed when the process is killed.
 * Storing this in the id lets a restarted agent do the same. Health checks have a different prefix.
 */
export const GROUP_PREFIX = "group-";

/** Prefix of the exec id of a sandbox's helper. */
export const HELPER_PREFIX = "helper-";

/**
 * Reports whether a process is a resident: one that outlives the agent, and that the next agent resumes. A container
 * has at most two, the shell that runs its health checks and its helper.
 */
export function isResident({ healthCheck, isHelper }: ExecOptions): boolean {
  return healthCheck === "shell" || isHelper === true;
}

/**
 * Name of the file that identifies a resident, by a hash of its arguments ({@linkcode residentKey}). The file is
 * in the directory of the resident's FIFOs, and is written once the resident runs.
 */
const RESIDENT_FILE = "shell";

/** Runs exec processes inside a virtual machine, where containerd cannot start them directly. */
export interface ExecRelay {
  /**
   * Prepares to run `process` inside the virtual machine. Returns the spec of a relay process for containerd
   * to start on the host. The relay forwards the streams, signals and exit code between containerd and
   * `process`.
   */
  prepare(
    execId: string,
    options: { process: ProcessSpec } & Pick<ExecOptions, "endsGroup" | "healthCheck" | "isHelper">,
  ): ProcessSpec;
  /**
   * Waits until an exec command is running inside the virtual machine. Throws the reason if it does not
   * start. `pid` is the pid of the relay process that stands in for the command.
   */
  untilRunning(execId: string, options: { pid: number; signal?: AbortSignal }): Promise<void>;
  /**
   * Releases what {@linkcode prepare} has set up for the exec process. Must also be called if `prepare` has
   * failed.
   */
  release(execId: string): Promise<void>;
}

/** What the caller knows about the container in which an exec process starts. */
export interface ExecTarget {
  relay?: ExecRelay;
  /** The container as containerd stores it. If absent, it is fetched. */
  container?: Container;
}

export interface ExecContext extends ExecTarget {
  client: ContainerdClient;
  log: Log;
  /**
   * Directory for the FIFOs of this process. It must not exist yet. Its name must be `execId`, so that a restarted agent can find
   * the process.
   */
  directory: string;
  execId: string;
  /**
   * Lock that serializes the starts of exec processes per container. Concurrent starts cause two problems.
   * The shim of containerd 1.6 can block for about 15 s when other processes exit. And dropbear, the SSH
   * server through which commands run in a virtual machine, refuses more than five concurrent handshakes.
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
  const { client, execId, directory, relay } = context;
  const tty = options.tty ?? false;
  const { container } = context.container
    ? context
    : await client.containers.get({ id }, { signal: options.signal });
  const base = processOf(container!);
  const user = options.user ? await context.resolveUser(id, options.user, options.signal) : undefined;
  const wanted = execProcessSpec(base, options, user);
  options.signal?.throwIfAborted();

  await using undo = new AsyncDisposableStack();
  undo.defer(() => cleanUp(context));
  const spec = relay?.prepare(execId, { ...options, process: wanted }) ?? wanted;
  // Create the directory for the process's FIFOs, unless the process is detached. A restarted agent kills
  // every exec process that has such a directory, and a detached process must keep running.
  if (!options.isDetached) await makePrivateDirectory(directory);
  const fifo = (name: string) => {
    if (options.isDetached) return "";
    const path = `${directory}/${name}`;
    makeFifo(path);
    return path;
  };
  const paths = {
    stdin: options.stdin ? fifo("stdin") : "",
    stdout: fifo("stdout"),
    stderr: tty ? "" : fifo("stderr"),
  };
  // Open the reading ends first, because the shim blocks until the FIFOs have readers.
  const stdout = paths.stdout ? undo.use(new FifoReader(paths.stdout)) : undefined;
  const stderr = paths.stderr ? undo.use(new FifoReader(paths.stderr)) : undefined;
  const stdin = paths.stdin ? undo.use(new FifoWriter(paths.stdin, { reader: "absent" })) : undefined;

  const process = new TaskProcess(client, id, { execId });
  undo.defer(() => abandon(process, context.log));
  let pid: number;
  try {
    pid = await context.starts.run(id, async () => {
      await client.tasks.exec(
        {
          containerId: id,
          execId,
          ...paths,
          // Send a detached process's output to /dev/null. If these paths were left empty, the process's writes
          // would fail.
          ...options.isDetached && { stdout: "/dev/null", stderr: "/dev/null" },
          terminal: tty,
          spec: anyJson(RUNTIME_PROCESS_TYPE_URL, spec),
        },
        { signal: options.signal },
      );
      const { pid } = await client.tasks.start({ containerId: id, execId }, { signal: options.signal });
      await relay?.untilRunning(execId, { pid, signal: options.signal });
      return pid;
    }, { signal: options.signal });
  } catch (error) {
    throw execStartError(error, options.args[0], id);
  }
  if (tty && options.window) await process.resize(options.window);
  if (isResident(options)) {
    // Record a hash of the arguments, so that the next agent can resume the process. After a failure, that
    // agent starts a new one.
    await Deno.writeTextFile(`${directory}/${RESIDENT_FILE}`, residentKey(options)).catch(() => {});
  }
  undo.move();
  // For an exec in a virtual machine, the process on the host is only a relay that forwards the streams. Its
  // process group contains only the relay's own helpers, so always kill the whole group.
  const endsGroup = relay !== undefined || options.endsGroup === true;
  return openSession(
    { process, pid, tty, stdin, stdout, stderr, endsGroup, isRelay: relay !== undefined },
    context,
  );
}

/**
 * Reconnects to a resident that an earlier agent started. The shim has kept the FIFOs open, so the resident is
 * unaffected by the agent's restart. Returns undefined if it no longer runs. Throws RuntimeError.
 */
export async function resumeResident(id: string, context: ExecContext): Promise<ExecSession | undefined> {
  const { client, execId, directory } = context;
  const process = new TaskProcess(client, id, { execId });
  const state = await process.state();
  if (state?.status !== Status.RUNNING && state?.status !== Status.PAUSED) return undefined;
  using undo = new DisposableStack();
  const stdout = undo.use(new FifoReader(`${directory}/stdout`));
  const stderr = undo.use(new FifoReader(`${directory}/stderr`));
  const stdin = new FifoWriter(`${directory}/stdin`, { reader: "present" });
  undo.move();
  return openSession(
    { process, pid: state.pid, tty: false, stdin, stdout, stderr, endsGroup: true, isResumed: true },
    context,
  );
}

/**
 * Returns a hash of a resident's arguments. It tells whether an existing resident can be resumed,
 * because another version of the agent may run a different script.
 */
export function residentKey({ args }: Pick<ExecOptions, "args">): string {
  return sha256Hex(JSON.stringify(args));
}

/**
 * Returns the {@linkcode residentKey} that is stored in an exec process's directory. Returns undefined unless
 * the process is a resident that has started completely.
 */
export function residentKeyIn(directory: string): string | undefined {
  try {
    return Deno.readTextFileSync(`${directory}/${RESIDENT_FILE}`);
  } catch {
    return undefined;
  }
}

function openSession(
  parts: Omit<ExecSessionOptions, "exited" | "stopWaiting" | "cleanUp" | "log">,
  context: ExecContext,
): ExecSession {
  const waiting = new AbortController();
  return new ExecSession({
    ...parts,
    exited: parts.process.wait(waiting.signal),
    stopWaiting: () => waiting.abort(),
    cleanUp: () => cleanUp(context),
    log: context.log,
  });
}

async function cleanUp({ directory, execId, relay, log }: ExecContext): Promise<void> {
  await removeDirectory(directory, log);
  await relay?.release(execId);
}

/**
 * Sends a signal, by default SIGKILL, to the process group of a running exec process, and returns whether it could.
 * Container runtimes start each exec process in a new group.
 */
export async function killGroup(
  { containerId, execId }: TaskProcess,
  { pid, log, signal = "SIGKILL" }: { pid: number; log: Log; signal?: Deno.Signal },
): Promise<boolean> {
  try {
    if (!await isProcessOf(containerId, pid)) return false;
    Deno.kill(-await ownGroupOf(pid), signal);
    return true;
  } catch (error) {
    log.debug("a process that exec started has disappeared", { containerId, execId, error: reasonOf(error) });
    return false;
  }
}

/** Kills and removes a process whose start failed or was canceled. */
async function abandon(process: TaskProcess, log: Log): Promise<void> {
  try {
    await process.kill(SIGKILL);
    await process.delete(UNDO_TIMEOUT_MS);
  } catch (error) {
    const { containerId, execId } = process;
    log.warn("cannot clean up after a process that exec started", {
      containerId,
      execId,
      error: String(error),
    });
  }
}

/** Returns the process section of a container's spec. */
function processOf({ id, spec: encoded }: Container): ProcessSpec {
  try {
    const spec = JSON.parse(new TextDecoder().decode(encoded!.value)) as { process?: ProcessSpec };
    return spec.process ?? {};
  } catch (error) {
    throw cannot(`exec in "${id}"`, "failed", "its spec cannot be read", { cause: error });
  }
}

/** Removes the directory of an exec process. A failure is logged, not thrown. */
export async function removeDirectory(path: string, log: Log): Promise<void> {
  await removeAll(path).catch((error) =>
    log.warn("cannot remove a directory", { path, error: String(error) })
  );
}

/** Maximum time to wait for a killed process to exit, in milliseconds. */
const KILL_TIMEOUT_MS = 10_000;

/** Timeout for deleting a process that has exited, in milliseconds. */
const DELETE_TIMEOUT_MS = 5_000;

/**
 * How long to keep reading the output of an exec process's children after the process has exited, in
 * milliseconds.
 */
const EXEC_DRAIN_MS = 3_000;

/** The resources that an exec session owns, and releases when it finishes. */
export interface ExecSessionOptions extends PipedProcessOptions {
  /** Cancels the wait for the exec process to exit (the promise `exited`). */
  stopWaiting: () => void;
  /** Whether disposal kills the whole process group. */
  endsGroup: boolean;
  /** Whether the process stands in for one in a virtual machine. */
  isRelay?: boolean;
  isResumed?: boolean;
  /** Removes the session's files. */
  cleanUp: () => Promise<void>;
  log: Log;
}

/** A running exec process. Disposing the session kills it. */
export class ExecSession extends PipedProcess {
  readonly #options: ExecSessionOptions;
  readonly #finished: Promise<void>;
  #isDetached = false;

  constructor(options: ExecSessionOptions) {
    super({ ...options, maxDrainMs: EXEC_DRAIN_MS });
    this.#options = options;
    this.#finished = this.exitCode.then(() => {}, () => {}).then(() => this.#release());
  }

  get isResumed(): boolean {
    return this.#options.isResumed ?? false;
  }

  /** Resolves once all resources of the session are released in containerd, kernel and file system. */
  get finished(): Promise<void> {
    return this.#finished;
  }

  /**
   * Sends a signal to the process. SIGINT goes to its whole group, as from a terminal, because a shell that waits for a
   * pipeline neither exits on that signal nor passes it on.
   */
  override async kill(signal: number): Promise<void> {
    const { process, pid, log, isRelay } = this.#options;
    const isForGroup = signal === SIGINT && !isRelay && !this.hasEnded;
    if (!isForGroup || !await killGroup(process, { pid, log, signal: "SIGINT" })) await super.kill(signal);
  }

  /** Kills the process and waits until all its resources are released. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.queue.discard();
    if (!this.hasEnded) {
      try {
        if (this.#options.endsGroup) await killGroup(this.#options.process, this.#options);
        await this.#options.process.kill(SIGKILL);
      } catch (error) {
        this.#options.log.warn("cannot kill a process that exec started", this.#fields(error));
      }
    }
    const timer = setTimeout(() => this.#options.stopWaiting(), KILL_TIMEOUT_MS);
    await this.#finished;
    clearTimeout(timer);
  }

  /**
   * Closes this exec session, but leaves the process running and keeps its FIFOs, so that {@linkcode
   * resumeResident} can reconnect to it.
   */
  async detach(): Promise<void> {
    this.#isDetached = !this.hasEnded;
    this.queue.discard();
    this.#options.stopWaiting();
    await this.#finished;
  }

  async #release(): Promise<void> {
    this.#options.stopWaiting();
    if (this.#isDetached) return;
    try {
      await this.#options.process.delete(DELETE_TIMEOUT_MS);
    } catch (error) {
      const level = error instanceof RuntimeError && error.code === "timeout" ? "debug" : "warn";
      this.#options.log[level]("cannot clean up after a process that exec started", this.#fields(error));
    }
    await this.#options.cleanUp();
  }

  #fields(error: unknown): Record<string, unknown> {
    const { containerId, execId } = this.#options.process;
    return { containerId, execId, error: reasonOf(error) };
  }
}
