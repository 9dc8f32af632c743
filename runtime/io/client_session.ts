import type { AttachOptions } from "../engine.ts";
import type { Log } from "../lib/log.ts";
import { reasonOf } from "../lib/errors.ts";
import { PipedProcess, type PipedProcessOptions } from "./piped_process.ts";

/** Timeout for a client to attach to a new container, milliseconds. Afterwards, the output goes to the log only. */
export const ATTACH_MS = 30_000;

/**
 * Session of one client with a container's init process. The output goes to the client and to the log. Disposal detaches the
 * client: the process keeps running, its stdin is closed, and the rest of its output goes to the log only.
 */
export class ClientSession extends PipedProcess {
  readonly #log: Log;
  #file: Deno.FsFile | undefined;
  #hasClient = false;
  readonly #timer: ReturnType<typeof setTimeout>;

  /** `logPath` is the container's log, to which the output is appended. */
  constructor(parts: PipedProcessOptions, { logPath, log }: { logPath: string; log: Log }) {
    super(parts);
    this.#log = log;
    this.#file = Deno.openSync(logPath, { append: true });
    this.#timer = setTimeout(() => this[Symbol.asyncDispose](), ATTACH_MS);
    const end = () => {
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
      this.#log.warn("cannot end the input of a process", { pid: this.pid, error: reasonOf(error) });
    }
  }

  protected override async record(data: Uint8Array): Promise<void> {
    try {
      for (let rest = data; rest.length > 0 && this.#file !== undefined;) {
        rest = rest.subarray(await this.#file.write(rest));
      }
    } catch (error) {
      // The disk is full: the client still receives the output.
      this.#log.debug("cannot log the output of a process", { pid: this.pid, error: reasonOf(error) });
    }
  }
}
