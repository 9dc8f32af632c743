import type { Process } from "../../proto/gen/containerd/v1/types/task_pb.ts";
import { type ContainerdClient, NO_TIMEOUT } from "../containerd/client.ts";
import { ignoreNotFound, isNotFound } from "../containerd/errors.ts";
import type { WindowSize } from "../engine.ts";
import { AbortScope, sleep } from "../lib/async.ts";
import { backoffMs } from "../lib/backoff.ts";
import { cannot, isUnreachable, RuntimeError } from "../lib/errors.ts";

/** Delay between retries of a failed containerd call, in milliseconds. */
const RETRY_MS = 200;
/**
 * Exponential backoff of {@linkcode TaskProcess.wait} while containerd is unreachable. Without it, the
 * retries would add up to a noticeable load, because each container with a health check has a long-lived
 * shell that is being waited for.
 */
const WAIT_BACKOFF = { firstMs: RETRY_MS, maxMs: 2_000 };

/** Exit code that is reported if the real one was lost because the shim died. It is the same as after SIGKILL. */
export const LOST_EXIT_CODE = 137;

/** A process in a container: the init process of its containerd task, or an exec process. */
export class TaskProcess {
  readonly #client: ContainerdClient;
  readonly containerId: string;
  /** Id of the exec process; empty for the init process. */
  readonly execId: string;
  readonly #exitCodes: ReadonlyMap<string, number> | undefined;

  /** `exitCodes` has the exit codes of init processes whose tasks were deleted, by container id. */
  constructor(
    client: ContainerdClient,
    containerId: string,
    { execId = "", exitCodes }: { execId?: string; exitCodes?: ReadonlyMap<string, number> } = {},
  ) {
    this.#client = client;
    this.#exitCodes = exitCodes;
    this.containerId = containerId;
    this.execId = execId;
  }

  /**
   * Returns the status and pid of the process, or undefined if containerd does not know the process. Throws
   * RuntimeError.
   */
  async state(signal?: AbortSignal): Promise<Process | undefined> {
    return (await ignoreNotFound(this.#client.tasks.get(this.#name(), { signal })))?.process;
  }

  /**
   * Returns the exit code once the process has exited. Retries while containerd is unreachable. Throws
   * `canceled` if aborted.
   */
  async wait(signal: AbortSignal): Promise<number> {
    for (let failures = 0;; failures++) {
      try {
        const reply = await this.#client.tasks.wait(this.#name(), { signal, timeoutMs: NO_TIMEOUT });
        return reply.exitStatus;
      } catch (error) {
        if (isNotFound(error)) return this.#exitCodes?.get(this.containerId) ?? LOST_EXIT_CODE;
        if (!isUnreachable(error) || signal.aborted) throw error;
      }
      await pause(backoffMs(failures, WAIT_BACKOFF), signal);
    }
  }

  /** Sends a signal to the process. Does nothing if the process has exited. Throws RuntimeError. */
  async kill(signalNumber: number): Promise<void> {
    if (!Number.isInteger(signalNumber) || signalNumber < 1 || signalNumber > 64) {
      throw cannot(`signal "${this.containerId}"`, "invalid", `no signal has number ${signalNumber}`);
    }
    await this.#client.tasks.kill({ ...this.#name(), signal: signalNumber }).catch(ignoreEnded);
  }

  /** Sets the size of the process's terminal. Throws RuntimeError. */
  async resize(window: WindowSize): Promise<void> {
    for (const value of [window.columns, window.rows]) {
      if (!Number.isInteger(value) || value < 1 || value > 0xffff) {
        const reason = `${window.columns}x${window.rows} is not a valid size`;
        throw cannot(`resize the terminal of "${this.containerId}"`, "invalid", reason);
      }
    }
    await this.#client.tasks.resizePty({ ...this.#name(), width: window.columns, height: window.rows }).catch(
      ignoreEnded,
    );
  }

  /** Closes the shim's end of the process's stdin. The process reads end of file once all other writers have closed theirs. */
  async closeStdin(): Promise<void> {
    await this.#client.tasks.closeIO({ ...this.#name(), stdin: true }).catch(ignoreEnded);
  }

  /**
   * Deletes an exec process that has exited or never started. Retries for up to `deadlineMs`.
   *
   * The shim waits until the process's output streams are closed. If a child process keeps them open, this
   * throws `timeout`, and containerd retains the process's entry until the container exits.
   */
  async delete(deadlineMs: number): Promise<void> {
    using deadline = new AbortScope([], { timeoutMs: deadlineMs });
    const { signal } = deadline;
    for (;;) {
      try {
        await this.#client.tasks.deleteProcess(this.#name(), { timeoutMs: deadlineMs });
        return;
      } catch (error) {
        if (isNotFound(error)) return;
        if (signal.aborted || (error instanceof RuntimeError && error.code === "timeout")) throw error;
      }
      await pause(RETRY_MS, signal).catch(() => {});
    }
  }

  #name(): { containerId: string; execId: string } {
    return { containerId: this.containerId, execId: this.execId };
  }
}

/** Resolves after a delay. Throws `canceled` if the signal aborts first. */
export function pause(ms: number, signal: AbortSignal): Promise<void> {
  return sleep(ms, signal).catch((cause) => {
    throw cannot("wait", "canceled", "canceled", { cause });
  });
}

function hasEnded(error: unknown): boolean {
  return error instanceof RuntimeError &&
    /process already finished|process not created|not running|stopped|already exited|closed console|is already closed/
      .test(
        error.message,
      );
}

/** Error handler that ignores the error if the process has exited or is gone, and throws any other error again. */
function ignoreEnded(error: unknown): void {
  if (!isNotFound(error) && !hasEnded(error)) throw error;
}
