import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";

/**
 * Size at which the access log is rotated, bytes. The rotation renames the file to `FILE.1` and overwrites the previous `FILE.1`.
 */
export const MAX_ACCESS_LOG_BYTES = 64 << 20;
/**
 * Maximum total length of the access log lines that wait to be written, in characters. At the limit, further
 * lines are dropped.
 */
export const MAX_QUEUED_ACCESS_CHARS = 8 << 20;

/**
 * Writes and rotates the access log file. The file is opened for each write, so that external tools such as logrotate can also
 * rotate it.
 */
export class AccessLogFile implements AsyncDisposable {
  readonly #path: string;
  readonly #log: Log;
  readonly #maxBytes: number;
  #queue = "";
  #dropped = 0;
  #writing: Promise<void> | undefined;

  constructor(path: string, { log, maxBytes = MAX_ACCESS_LOG_BYTES }: { log: Log; maxBytes?: number }) {
    this.#path = path;
    this.#log = log;
    this.#maxBytes = maxBytes;
  }

  /** Queues lines to be appended to the file in the background. */
  write(lines: string): void {
    if (this.#queue.length + lines.length > MAX_QUEUED_ACCESS_CHARS) this.#dropped += lines.length;
    else this.#queue += lines;
    this.#writing ??= this.#drain();
  }

  /** Resolves once all queued lines are written to the access log. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.#writing;
  }

  async #drain(): Promise<void> {
    while (this.#queue !== "") {
      const lines = this.#queue;
      this.#queue = "";
      try {
        await Deno.writeTextFile(this.#path, lines, { append: true, mode: 0o640 });
        const { isFile, size } = await Deno.stat(this.#path);
        if (isFile && size >= this.#maxBytes) await Deno.rename(this.#path, `${this.#path}.1`);
      } catch (error) {
        this.#log.error("cannot write the access log", { file: this.#path, error: reasonOf(error) });
      }
      if (this.#dropped > 0) {
        this.#log.warn("the disk is too slow for the access log", {
          file: this.#path,
          lostBytes: this.#dropped,
        });
        this.#dropped = 0;
      }
    }
    this.#writing = undefined;
  }
}
