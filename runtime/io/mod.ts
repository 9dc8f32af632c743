/**
 * The standard streams of containers: logs (`log_file.ts`, `log_reader.ts`), exec (`execs.ts`) and attach (`attach_session.ts`).
 * Separate processes write the logs (`output/`), so output depends neither on the agent nor on containerd.
 * {@linkcode ContainerIo} offers all of this to the engine.
 */

import type { ContainerdClient } from "../containerd/client.ts";
import { isNotFound } from "../containerd/errors.ts";
import type {
  AttachOptions,
  ContainerLog,
  ExecOptions,
  FoundLog,
  LogOptions,
  LogPart,
  ProcessSession,
} from "../engine.ts";
import { cannot, RuntimeError } from "../lib/errors.ts";
import { Semaphore } from "../lib/locks.ts";
import type { Log } from "../lib/log.ts";
import { removeAll } from "../lib/files.ts";
import { AttachedSessions, AttachSession } from "./attach_session.ts";
import { ClientSessions } from "./client_sessions.ts";
import type { ExecTarget } from "./exec.ts";
import { Execs } from "./execs.ts";
import { FifoWriter, makeFifo } from "./fifo.ts";
import { EndedLogs } from "./ended_logs.ts";
import { errorFromIo, makePrivateDirectory, namesIn } from "./io_error.ts";
import { canPunchHoles, LogFile } from "./log_file.ts";
import { LogLinks } from "./log_links.ts";
import { LOG_OWNER_LABEL, type LogLimits, type LogOwner, NO_OWNER, parseLogOwner } from "../contract/logs.ts";
import { readDatedLog } from "./log_reader.ts";
import { endWriter, showPrompts, startWriter, writerOfShim } from "./output/log_writer.ts";
import type { ContainerUser } from "./process_spec.ts";
import { LogRotator, type RotationStats } from "./rotator.ts";
import type { StdioOptions, TaskStdio } from "./stdio.ts";
import { TaskProcess } from "./task_process.ts";

/** Number of logs that a starting agent opens at the same time. */
const CONCURRENT_ADOPTIONS = 16;

const ID_PATTERN = /^[A-Za-z0-9](?:[A-Za-z0-9_.-]{0,126}[A-Za-z0-9])?$/;
const LOG_SUFFIX = ".log";
const TASK_STOPPED = 3;

type Labels = Readonly<Record<string, string>>;

export interface ContainerIoOptions {
  client: ContainerdClient;
  /** Absolute path of the directory with the logs, `<id>.log`. */
  logDir: string;
  /** Absolute path of the directory for the logs of removed containers. If absent, logs are removed with their containers. */
  endedLogDir?: string;
  /**
   * Absolute path of the directory with symbolic links to the logs, for log collectors; see {@linkcode
   * LogLinks}. If absent, no links are created.
   */
  linkDir?: string;
  /** Absolute path of the directory for FIFOs, which are ephemeral. */
  stateDir: string;
  /** Top-level cgroup for the log writers that the agent starts. Defaults to this process's cgroup. */
  cgroup?: string;
  limits: LogLimits;
  /** Resolves `user[:group]` in a container to numeric ids, like `resolveContainerUser`. Throws RuntimeError. */
  resolveUser: (containerId: string, user: string, signal?: AbortSignal) => Promise<ContainerUser>;
  log: Log;
  /** Maximum number of concurrent exec processes; `MAX_EXECS` by default. */
  maxExecs?: number;
  /** How often to check the sizes of logs, in milliseconds. For tests. */
  rotationIntervalMs?: number;
}

/** Provides logs, exec and attach for all containers on a node. All persistent state is in files named after the container. */
export class ContainerIo implements AsyncDisposable {
  readonly #options: ContainerIoOptions;
  readonly #files = new Map<string, LogFile>();
  readonly #owners = new Map<string, LogOwner>();
  /** Ids of the containers whose output is not stored. */
  readonly #discarding = new Set<string>();
  readonly attached = new AttachedSessions();
  /**
   * Exit codes of containers whose task was deleted, by container id. Sessions need them if a task ends and is deleted before they have
   * reconnected to containerd.
   */
  readonly exitCodes = new Map<string, number>();
  readonly #rotator: LogRotator;
  readonly #ended: EndedLogs | undefined;
  readonly #links: LogLinks | undefined;
  readonly #stopped = new AbortController();
  #clients: ClientSessions | undefined;
  #rotating: Promise<void> | undefined;
  /**
   * The chain of retention sweeps over the logs of removed containers, which run one at a time. Never
   * rejects.
   */
  #sweeping: Promise<unknown> = Promise.resolve();
  #isSweepDue = false;
  #execs: Execs | undefined;

  constructor(options: ContainerIoOptions) {
    this.#options = options;
    const { endedLogDir, linkDir, limits: logLimits, log } = options;
    if (endedLogDir !== undefined) this.#ended = new EndedLogs(endedLogDir, { logLimits });
    if (linkDir !== undefined) this.#links = new LogLinks(linkDir, log);
    this.#rotator = new LogRotator({
      files: () => this.#files.values(),
      log,
      intervalMs: options.rotationIntervalMs,
    });
  }

  /** Creates the directories and starts trimming logs. Throws RuntimeError. */
  async start(): Promise<void> {
    for (const path of [this.#options.logDir, this.#stdinRoot, this.#execRoot]) {
      await makePrivateDirectory(path);
    }
    await this.#ended?.start();
    await this.#links?.start();
    const { client, logDir, log } = this.#options;
    this.#clients = new ClientSessions({
      client,
      exitCodes: this.exitCodes,
      root: this.#pipeRoot,
      log,
    });
    this.#execs = new Execs({ ...this.#options, root: this.#execRoot });
    if (await canPunchHoles({ logDir, log })) this.#rotating = this.#rotator.run(this.#stopped.signal);
  }

  /** Statistics of log trimming since the start. */
  get rotation(): Readonly<RotationStats> {
    return this.#rotator.stats;
  }

  /** Current number of exec processes, not counting health checks. */
  get execCount(): number {
    return this.#execs?.count ?? 0;
  }

  /** Returns the path of the container's log. Throws `invalid` for an invalid id. */
  logPath(id: string): string {
    return `${this.#options.logDir}/${checkedId(id)}${LOG_SUFFIX}`;
  }

  /**
   * Creates the log file and the FIFOs for a container's streams. Returns the streams' configuration for `Tasks.Create`. Keeps an
   * existing log, and replaces the stdin FIFO. Must be called before each creation of a task. Throws RuntimeError.
   */
  async prepare(
    id: string,
    options: StdioOptions & { isPiped?: boolean; discardsOutput?: boolean; labels?: Labels },
  ): Promise<TaskStdio> {
    this.exitCodes.delete(id);
    await this.#file(id, options.logLimits);
    if (options.discardsOutput) this.#discarding.add(id);
    if (options.labels !== undefined) await this.nameLog(id, options.labels);
    if (options.isPiped) return await this.#clients!.prepare(id, options);
    const stdinPath = this.#stdinPath(id);
    await removeIfThere(stdinPath);
    if (options.stdin) makeFifo(stdinPath);
    const directory = `${this.#outputRoot}/${id}`;
    await endWriter(directory);
    const outputs = options.stdin && !options.tty
      ? await startWriter(this.#outputPath(id), { directory, cgroup: this.#options.cgroup })
      : writerOfShim(this.#outputPath(id), options);
    return { ...outputs, stdin: options.stdin ? stdinPath : "", terminal: options.tty };
  }

  /**
   * Reads from a container's labels which replica or workload its log belongs to, records that, and updates
   * the symbolic link for log collectors.
   */
  async nameLog(id: string, labels: Labels): Promise<void> {
    if (!this.#files.has(id)) return;
    const owner = parseLogOwner(labels[LOG_OWNER_LABEL]);
    this.#owners.set(id, owner);
    await this.#links?.set(id, { name: owner.name, path: this.logPath(id) });
  }

  /** Begins to read the output of a created task if it was prepared with `isPiped`. */
  connect(id: string, pid: number): void {
    this.#clients?.connect(id, { pid, logPath: this.#outputPath(id) });
  }

  /**
   * Takes over the logs of existing containers, and starts killing the exec processes of an earlier agent.
   * Call this at startup, before any exec. Failures are logged.
   */
  async adopt(
    containers: readonly { id: string; logLimits?: LogLimits; discardsOutput?: boolean; labels?: Labels }[],
  ): Promise<void> {
    const places = new Semaphore(CONCURRENT_ADOPTIONS);
    await Promise.all(
      containers.map(({ id, logLimits, discardsOutput, labels = {} }) =>
        places.run(async () => {
          if (discardsOutput) this.#discarding.add(id);
          await this.#file(id, logLimits);
          await this.nameLog(id, labels);
          await this.#clients?.adopt(id, this.#outputPath(id));
        }).catch((error) =>
          this.#options.log.error("cannot reopen the log of an existing container", {
            id,
            error: String(error),
          })
        )
      ),
    );
    this.#execs!.endLeftovers();
  }

  /** Reads a container's log; see `ContainerEngine.logs`. Throws `not-found` if the container has no log. */
  async *logs(id: string, options: LogOptions = {}): AsyncGenerator<LogPart> {
    checkCount(options.tail, "tail");
    const { removedMs, ...wanted } = options;
    const onGap = this.#reportGap(id);
    try {
      if (removedMs === undefined) {
        return yield* readDatedLog(await this.#existingFile(id), { ...wanted, onGap });
      }
    } catch (error) {
      if (!(error instanceof RuntimeError && error.code === "not-found")) throw error;
    }
    const ended = await this.#ended?.find(id, removedMs);
    if (ended === undefined) throw noLog(id);
    yield* readDatedLog(ended, { ...wanted, follow: false, onGap });
  }

  /** Finds a log by container id, or by the name of a removed workload; see `ContainerEngine.findLog`. */
  async findLog(idOrName: string): Promise<FoundLog | undefined> {
    if (!ID_PATTERN.test(idOrName)) return undefined;
    const present = await Deno.stat(this.logPath(idOrName)).catch(() => undefined);
    if (present === undefined) return this.#ended?.search(idOrName);
    return { id: idOrName, endedMs: present.mtime?.getTime() ?? 0 };
  }

  /** Lists the logs of existing and removed containers; see `ContainerEngine.listLogs`. */
  listLogs(): ContainerLog[] {
    // Skip the logs of containers that have just been removed. Such a log stays in `#files` for a short time
    // after it has moved to the retained logs, and would otherwise be listed twice.
    const open = this.#files.entries().filter(([, file]) => !file.removed)
      .map(([id, { createdMs }]) => ({ id, createdMs, ...this.#owners.get(id) ?? NO_OWNER }));
    return [...open, ...this.#ended?.all ?? []];
  }

  /**
   * Deletes the logs of removed containers for which `isUnwanted` returns true; see
   * `ContainerEngine.removeLogs`.
   */
  async removeLogs(isUnwanted: (log: ContainerLog) => boolean): Promise<void> {
    await this.#ended?.remove(isUnwanted);
  }

  /**
   * Starts a process in a container; see `ContainerEngine.exec`. Aborting `options.signal` kills the process.
   */
  async exec(id: string, options: ExecOptions, target?: ExecTarget): Promise<ProcessSession> {
    if (!this.#execs) throw new Error("ContainerIo is not started");
    return await this.#execs.exec(checkedId(id), options, target);
  }

  /** Runs `work` while no exec process is starting in the container; see {@linkcode Execs.betweenStarts}. */
  betweenExecStarts(id: string, work: () => Promise<void>, signal: AbortSignal): Promise<void> {
    return this.#execs!.betweenStarts(id, work, signal);
  }

  /**
   * Attaches to a container's init process; see `ContainerEngine.attach`. Throws `precondition` if the
   * container is not running.
   */
  async attach(id: string, options: AttachOptions): Promise<ProcessSession> {
    checkCount(options.tail, "tail");
    const piped = await this.#clients?.take(id, options);
    if (piped !== undefined) return piped;
    const logFile = await this.#existingFile(id);
    const { process } = await this.#options.client.tasks.get({ containerId: id }, { signal: options.signal })
      .catch((error) => {
        if (!isNotFound(error)) throw error;
        throw cannot(`attach to "${id}"`, "precondition", "it is not running", { cause: error });
      });
    if (!process || process.status === TASK_STOPPED) {
      throw cannot(`attach to "${id}"`, "precondition", "it is not running");
    }
    if (options.stdin && process.stdin === "") {
      throw cannot(`attach to "${id}"`, "precondition", "its stdin was not kept open");
    }
    const task = new TaskProcess(this.#options.client, id, this);
    using stack = new DisposableStack();
    stack.use(await showPrompts(logFile.path));
    const logEnd = logFile.size();
    if (process.terminal && options.window) await task.resize(options.window);
    const stdin = options.stdin ? this.#openStdin(id, process.stdin) : undefined;
    const session = new AttachSession({
      process: task,
      pid: process.pid,
      tty: process.terminal,
      stdin,
      logFile,
      logEnd,
      tail: options.tail ?? 0,
      signal: options.signal,
      onGap: this.#reportGap(id),
    });
    const prompts = stack.move();
    void session.drained.then(() => prompts.dispose());
    return this.attached.add(id, session);
  }

  /**
   * Removes the container's FIFOs and log, and ends all reads that follow the log. With `keepLog`, the log is
   * retained instead, under the name of the replica or workload that `labels` identifies. Idempotent.
   */
  async release(
    id: string,
    options: { keepLog?: boolean | "unless-empty"; labels?: Labels } = {},
  ): Promise<void> {
    const path = this.logPath(id);
    await endWriter(`${this.#outputRoot}/${id}`);
    const file = this.#files.get(id) ?? new LogFile(path, { limits: this.#options.limits });
    const end = options.keepLog ? await file.mark().catch(() => undefined) : undefined; // Find the end of the log. If the log cannot be read, there is nothing to keep.
    if (end !== undefined && (options.keepLog === true || end.offset > 0)) {
      await this.#ended?.keep(id, path, parseLogOwner(options.labels?.[LOG_OWNER_LABEL]));
      void this.#sweep();
    }
    // Drop the map entry only after the files are deleted, because a concurrent reader would otherwise create
    // the log again.
    await file.remove().finally(() => this.#files.delete(id));
    this.#owners.delete(id);
    this.#discarding.delete(id);
    await this.#links?.remove(id);
    await removeIfThere(this.#stdinPath(id));
    await removeIfThere(`${this.#execRoot}/${id}`);
    await this.#clients?.release(id);
    this.exitCodes.delete(id);
  }

  /**
   * Removes logs and FIFOs of containers that are not in `liveIds`, and expired logs of removed containers.
   * Returns the number of removed logs.
   */
  async collectGarbage(liveIds: ReadonlySet<string>): Promise<number> {
    const isLive = (id: string) => liveIds.has(id) || this.#files.has(id);
    let logs = await this.#sweep();
    for (const id of this.#links?.ids ?? []) if (!isLive(id)) await this.#links?.remove(id);
    for (const name of namesIn(this.#options.logDir)) {
      const id = name.replace(/\.log(\.base|\.times(\.new)?)?$/, "");
      if (id === name || !ID_PATTERN.test(id) || isLive(id)) continue;
      await removeIfThere(`${this.#options.logDir}/${name}`);
      if (name.endsWith(LOG_SUFFIX)) logs++;
    }
    for (const id of namesIn(this.#outputRoot)) if (!isLive(id)) await endWriter(`${this.#outputRoot}/${id}`);
    for (const root of [this.#stdinRoot, this.#execRoot, this.#pipeRoot]) {
      for (const id of namesIn(root)) {
        if (!isLive(id) && !this.#execs?.has(id)) await removeIfThere(`${root}/${id}`);
      }
    }
    return logs;
  }

  /** Kills exec processes except for helpers and the shells of health checks, and stops trimming logs. Containers keep running and writing their logs. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#stopped.abort();
    await this.#rotating;
    await this.#sweeping;
    await this.#execs?.[Symbol.asyncDispose]();
    this.#execs = undefined;
    this.#clients?.[Symbol.dispose]();
  }

  /**
   * Applies the retention limits to the logs of removed containers, after any sweep that is in progress.
   * Returns the number of deleted logs. A failure is logged, not thrown.
   */
  #sweep(): Promise<number> {
    if (this.#isSweepDue) return this.#sweeping.then(() => 0);
    this.#isSweepDue = true;
    return this.#sweeping = this.#sweeping.then(async () => {
      this.#isSweepDue = false;
      return await this.#ended?.sweep(Date.now()) ?? 0;
    }).catch((error) => {
      this.#options.log.error("cannot delete old logs", { error: String(error) });
      return 0;
    });
  }

  get #stdinRoot(): string {
    return `${this.#options.stateDir}/stdin`;
  }

  get #outputRoot(): string {
    return `${this.#options.stateDir}/output`;
  }

  get #execRoot(): string {
    return `${this.#options.stateDir}/exec`;
  }

  get #pipeRoot(): string {
    return `${this.#options.stateDir}/pipes`;
  }

  /** Returns the file to which a container's output is appended. */
  #outputPath(id: string): string {
    return this.#discarding.has(id) ? "/dev/null" : this.logPath(id);
  }

  #stdinPath(id: string): string {
    return `${this.#stdinRoot}/${checkedId(id)}`;
  }

  async #file(id: string, limits = this.#options.limits): Promise<LogFile> {
    const known = this.#files.get(id);
    const file = known ?? new LogFile(this.logPath(id), { limits });
    this.#files.set(id, file);
    try {
      await file.open();
    } catch (error) {
      if (!known) this.#files.delete(id);
      throw error;
    }
    return file;
  }

  async #existingFile(id: string): Promise<LogFile> {
    const known = this.#files.get(id);
    if (known) return known;
    const path = this.logPath(id);
    try {
      await Deno.stat(path);
    } catch (error) {
      if (error instanceof Deno.errors.NotFound) {
        throw noLog(id, error);
      }
      throw errorFromIo(error, `read log "${path}"`);
    }
    return await this.#file(id);
  }

  #openStdin(id: string, path: string): FifoWriter {
    try {
      return new FifoWriter(path, { reader: "present" });
    } catch (error) {
      if (!(error instanceof RuntimeError) || error.code !== "precondition") throw error;
      throw cannot(`attach to "${id}"`, "precondition", "its stdin is closed", { cause: error });
    }
  }

  #reportGap(id: string): (bytes: number) => void {
    return (bytes) =>
      this.#options.log.warn("a slow reader missed log lines that were rotated away", { id, bytes });
  }
}

function noLog(id: string, cause?: unknown): RuntimeError {
  return cannot(`read the log of "${id}"`, "not-found", "there is none", { cause });
}

function checkedId(id: string): string {
  if (ID_PATTERN.test(id)) return id;
  throw cannot(`use "${id.slice(0, 64)}"`, "invalid", "it is not a valid container id");
}

function checkCount(value: number | undefined, name: string): void {
  if (value === undefined || (Number.isSafeInteger(value) && value >= 0)) return;
  throw cannot("read logs", "invalid", `${name} ${value} is not a non-negative integer`);
}

async function removeIfThere(path: string): Promise<void> {
  await removeAll(path).catch((error) => Promise.reject(errorFromIo(error, `remove "${path}"`)));
}
