import { isProcessOf } from "../container/processes.ts";
import { reasonOf, RuntimeError } from "../lib/errors.ts";
import type { Log } from "../lib/log.ts";
import { PipedProcess, type PipedProcessOptions } from "./piped_process.ts";

/** Maximum time to wait for a killed process to exit, in milliseconds. */
const KILL_TIMEOUT_MS = 10_000;

/** Timeout for deleting an ended process, milliseconds. */
const DELETE_TIMEOUT_MS = 5_000;

const SIGKILL = 9;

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
  readonly #parts: ExecSessionOptions;
  readonly #finished: Promise<void>;

  constructor(parts: ExecSessionOptions) {
    super(parts);
    this.#parts = parts;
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
        if (this.#parts.endsGroup) await this.#killGroup();
        await this.#parts.process.kill(SIGKILL);
      } catch (error) {
        this.#parts.log.warn("cannot kill an exec'd process", this.#fields(error));
      }
    }
    const timer = setTimeout(() => this.#parts.stopWaiting(), KILL_TIMEOUT_MS);
    await this.#finished;
    clearTimeout(timer);
  }

  /** Kills the process group of the exec process. Container runtimes start each exec process in its own group. */
  async #killGroup(): Promise<void> {
    try {
      const isOnHost = await isProcessOf(this.#parts.process.containerId, this.pid);
      if (isOnHost && !this.hasEnded) Deno.kill(-this.pid, "SIGKILL");
    } catch (error) {
      this.#parts.log.debug("an exec'd process is gone", this.#fields(error));
    }
  }

  async #release(): Promise<void> {
    this.#parts.stopWaiting();
    try {
      await this.#parts.process.delete(DELETE_TIMEOUT_MS);
    } catch (error) {
      const level = error instanceof RuntimeError && error.code === "timeout" ? "debug" : "warn";
      this.#parts.log[level]("cannot remove an exec'd process", this.#fields(error));
    }
    await this.#parts.cleanUp();
  }

  #fields(error: unknown): Record<string, unknown> {
    const { containerId, execId } = this.#parts.process;
    return { containerId, execId, error: reasonOf(error) };
  }
}
