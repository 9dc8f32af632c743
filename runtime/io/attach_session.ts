import type { ProcessSession, WindowSize } from "../engine.ts";
import { cannot } from "../lib/errors.ts";
import type { FifoWriter } from "./fifo.ts";
import type { LogFile } from "./log_file.ts";
import { readLog } from "./log_reader.ts";
import type { OutputChunk } from "./piped_process.ts";
import { LOST_EXIT_CODE, type TaskProcess } from "./task_process.ts";

export interface AttachSessionOptions {
  process: TaskProcess;
  pid: number;
  tty: boolean;
  /** Writer for the container's stdin; absent if the client did not request stdin. */
  stdin?: FifoWriter;
  logFile: LogFile;
  /** Length of the log when the session was requested, in bytes. Live output begins at this offset. */
  logEnd: number;
  /** Number of last log lines to replay before the live output. */
  tail: number;
  /** Aborting this signal detaches the session. */
  signal?: AbortSignal;
  onGap: (bytes: number) => void;
}

/**
 * A session with a container's init process. It reads the output from the container's log and writes input to the container's
 * stdin. Several sessions can be open at the same time. Disposal detaches the session without affecting the container; a pending
 * `exitCode` then rejects with `canceled`.
 */
export class AttachSession implements ProcessSession {
  readonly pid: number;
  readonly tty: boolean;
  readonly exitCode: Promise<number>;
  readonly output: AsyncIterable<OutputChunk>;
  readonly #drained = Promise.withResolvers<void>();
  readonly #exited = Promise.withResolvers<number>();
  readonly #options: AttachSessionOptions;
  readonly #detach = new AbortController();
  readonly #ended = new AbortController();
  readonly #onAbort = () => this.#close();
  /**
   * Offset in the log at which this session stops reading, because the output of the restarted container
   * begins there. Infinity until the container restarts.
   */
  #limit = Infinity;

  constructor(options: AttachSessionOptions) {
    this.#options = options;
    this.pid = options.pid;
    this.tty = options.tty;
    this.output = this.#read();
    const waited = options.process.wait(AbortSignal.any([this.#detach.signal, this.#ended.signal]));
    this.exitCode = Promise.race([waited, this.#exited.promise]).finally(() => {
      this.#ended.abort();
      options.stdin?.[Symbol.dispose]();
    });
    // Prevents an unhandled rejection if the caller does not await the exit code.
    this.exitCode.catch(() => {});
    if (options.signal?.aborted) this.#close();
    else options.signal?.addEventListener("abort", this.#onAbort, { once: true });
  }

  /** Resolves when the session no longer reads the container's log. */
  get drained(): Promise<void> {
    return this.#drained.promise;
  }

  /** Sets {@linkcode exitCode}, unless containerd has already reported it to this session. */
  exited(code: number): void {
    this.#exited.resolve(code);
  }

  /**
   * Makes this attach session read no further than the log's current end. Anything after that is the output
   * of the container's next process.
   */
  limitOutput(): void {
    this.#limit = Math.min(this.#limit, this.#options.logFile.size());
  }

  write(data: Uint8Array): Promise<void> {
    if (this.#options.stdin) return this.#options.stdin.write(data);
    return Promise.reject(
      cannot(`write to "${this.#options.process.containerId}"`, "precondition", "stdin is not open"),
    );
  }

  async closeStdin(): Promise<void> {
    if (!this.#options.stdin) return;
    await this.#options.process.closeStdin();
    await this.#options.stdin.end();
  }

  async resize(window: WindowSize): Promise<void> {
    if (!this.tty) {
      const { containerId } = this.#options.process;
      throw cannot(`resize "${containerId}"`, "precondition", "it has no terminal");
    }
    await this.#options.process.resize(window);
  }

  kill(signal: number): Promise<void> {
    return this.#options.process.kill(signal);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#close();
    await this.exitCode.catch(() => {});
  }

  #close(): void {
    this.#options.signal?.removeEventListener("abort", this.#onAbort);
    this.#detach.abort();
    this.#options.stdin?.[Symbol.dispose]();
    this.#drained.resolve();
  }

  async *#read(): AsyncGenerator<OutputChunk> {
    const chunks = readLog(this.#options.logFile, {
      tail: this.#options.tail,
      endedAt: this.#options.logEnd,
      follow: true,
      partialLines: true,
      signal: this.#detach.signal,
      writerEnded: this.#ended.signal,
      limit: () => this.#limit,
      onGap: this.#options.onGap,
    });
    try {
      for await (const data of chunks) yield { stream: "stdout", data };
    } finally {
      this.#drained.resolve();
    }
  }
}

/** The attach sessions that read the logs of containers. */
export class AttachedSessions {
  readonly #sessions = new Map<string, Set<AttachSession>>();

  add(id: string, session: AttachSession): AttachSession {
    const sessions = this.#sessions.getOrInsertComputed(id, () => new Set()).add(session);
    void session.drained.then(() => {
      sessions.delete(session);
      if (sessions.size === 0) this.#sessions.delete(id);
    });
    return session;
  }

  /**
   * Passes the exit code of a container's process to the attached sessions before the container restarts.
   * Otherwise a session that is still reconnecting to containerd would miss this exit, and would wait for the
   * restarted process to exit instead.
   */
  exited(id: string, code = LOST_EXIT_CODE): void {
    for (const session of this.#sessions.get(id) ?? []) session.exited(code);
  }

  /**
   * Makes the sessions that are attached to a container stop at the current end of the container's log. Call
   * this after the old task is deleted, which flushes the output, and before the next task is created, which
   * writes to the same log.
   */
  limitOutput(id: string): void {
    for (const session of this.#sessions.get(id) ?? []) session.limitOutput();
  }
}
