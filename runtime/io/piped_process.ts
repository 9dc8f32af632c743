import type { ProcessSession, WindowSize } from "../engine.ts";
import { cannot } from "../lib/errors.ts";
import { BoundedQueue } from "../lib/bounded_queue.ts";
import type { FifoReader, FifoWriter } from "./fifo.ts";
import { pause, type TaskProcess } from "./task_process.ts";

/** Maximum number of bytes to drain per stream after the process has exited. It exceeds the capacity of all pipes. */
export const MAX_DRAIN_BYTES = 2 << 20;

/**
 * Idle timeout for draining the output of an exited process, in milliseconds. It is necessary because child processes may keep the
 * pipes open.
 */
const DRAIN_IDLE_MS = 1_000;

/** A process and its pipes. {@linkcode PipedProcess} closes the pipes. */
export interface PipedProcessOptions {
  process: TaskProcess;
  pid: number;
  tty: boolean;
  stdin?: FifoWriter;
  /** Reader of the process's stdout. Absent for a detached process. */
  stdout?: FifoReader;
  /** Reader of the process's stderr. Absent if the process has a terminal, which combines stdout and stderr. */
  stderr?: FifoReader;
  /** Exit code reported by containerd. */
  exited: Promise<number>;
  /**
   * Maximum time for draining the output after the process has exited, in milliseconds, even if child
   * processes keep writing. Unlimited by default.
   */
  maxDrainMs?: number;
}

/** A process whose output this agent reads from pipes, with backpressure. */
export abstract class PipedProcess implements ProcessSession {
  readonly pid: number;
  readonly tty: boolean;
  readonly exitCode: Promise<number>;
  protected readonly queue = new OutputQueue();
  hasEnded = false;
  readonly #options: PipedProcessOptions;
  #activity = 0;
  /** Number of pending calls of {@linkcode record}. */
  #recording = 0;

  constructor(options: PipedProcessOptions) {
    this.#options = options;
    this.pid = options.pid;
    this.tty = options.tty;
    const pumps = options.stdout ? [this.#pump("stdout", options.stdout)] : [];
    if (options.stderr) pumps.push(this.#pump("stderr", options.stderr));
    const pumped = Promise.all(pumps);
    pumped.catch(() => {}); // avoids an unhandled rejection: a pipe can break early, but this is awaited only after the exit
    this.exitCode = this.#run(pumped);
    this.exitCode.catch(() => {}); // avoids an unhandled rejection if nobody awaits it, or a subclass's constructor throws
  }

  abstract [Symbol.asyncDispose](): Promise<void>;

  /** Called with each chunk of output before the consumer of {@linkcode output} receives it. */
  protected record(_chunk: OutputChunk): Promise<void> {
    return Promise.resolve();
  }

  get output(): OutputQueue {
    return this.queue;
  }

  write(data: Uint8Array): Promise<void> {
    if (this.#options.stdin) return this.#options.stdin.write(data);
    return Promise.reject(
      cannot(`write to process ${this.pid}`, "precondition", "its stdin is not open"),
    );
  }

  async closeStdin(): Promise<void> {
    if (!this.#options.stdin) return;
    await this.#options.process.closeStdin();
    await this.#options.stdin.end();
  }

  async resize(window: WindowSize): Promise<void> {
    if (!this.tty) throw cannot(`resize process ${this.pid}`, "precondition", "it has no terminal");
    if (!this.hasEnded) await this.#options.process.resize(window);
  }

  async kill(signal: number): Promise<void> {
    if (!this.hasEnded) await this.#options.process.kill(signal);
  }

  async #run(pumps: Promise<unknown>): Promise<number> {
    let failure: unknown;
    try {
      const exitCode = await this.#options.exited;
      this.hasEnded = true;
      this.queue.lift();
      await this.#drained(pumps);
      return exitCode;
    } catch (error) {
      failure = error;
      throw error;
    } finally {
      this.hasEnded = true;
      this.#closeStreams();
      this.queue.close(failure);
    }
  }

  async #pump(stream: "stdout" | "stderr", fifo: FifoReader): Promise<void> {
    let bytesAfterEnd = 0;
    for await (const data of fifo.chunks()) {
      this.#activity++;
      this.#recording++;
      try {
        await this.record({ stream, data });
      } finally {
        this.#recording--;
        this.#activity++;
      }
      await this.queue.push({ stream, data });
      if (this.hasEnded) bytesAfterEnd += data.length;
      if (bytesAfterEnd >= MAX_DRAIN_BYTES) return;
    }
  }

  /**
   * Waits until the process's output is drained. If child processes keep the pipes open, stops after {@linkcode DRAIN_IDLE_MS}
   * without output. The time that a slow disk takes to store output does not count.
   */
  async #drained(pumps: Promise<unknown>): Promise<void> {
    const idle = new AbortController();
    const watchIdle = async () => {
      // Count timer intervals instead of wall-clock time, so that no output is lost if the agent itself
      // stalls.
      let leftMs = this.#options.maxDrainMs ?? Infinity;
      for (let seen = -1; leftMs > 0 && (seen !== this.#activity || this.#recording > 0);) {
        seen = this.#activity;
        leftMs -= DRAIN_IDLE_MS;
        await pause(DRAIN_IDLE_MS, idle.signal);
      }
    };
    try {
      await Promise.race([pumps, watchIdle().catch(() => {})]);
    } finally {
      idle.abort();
    }
  }

  #closeStreams(): void {
    this.#options.stdin?.[Symbol.dispose]();
    this.#options.stdout?.[Symbol.dispose]();
    this.#options.stderr?.[Symbol.dispose]();
  }
}

/** A chunk of output and its stream. */
export interface OutputChunk {
  stream: "stdout" | "stderr";
  data: Uint8Array;
}

/** High-water mark of an output queue, in bytes. Producers wait while more is queued. */
export const OUTPUT_HIGH_WATER_BYTES = 256 << 10;

/** Queue of a process's output with backpressure, for one consumer and several producers. */
export class OutputQueue extends BoundedQueue<OutputChunk> {
  constructor() {
    super(OUTPUT_HIGH_WATER_BYTES + 1, ({ data }) => data.length);
  }

  /**
   * Queues a chunk of a process's output, and resolves once the queue can take more. Chunks pushed after
   * `close` are dropped.
   */
  async push(chunk: OutputChunk): Promise<void> {
    this.add(chunk);
    while (this.isFull) await this.untilRoom();
  }
}
