/** Idle timeout after which an open file is closed, in milliseconds. */
const IDLE_MS = 10_000;

/**
 * Maximum number of files with containers' usage counters that are kept open. Further files are opened and
 * closed for each read.
 */
const MAX_OPEN = 4_096;

const BUFFER_BYTES = 64 << 10;

/**
 * Reads small kernel files that are polled, such as cgroup counters. Keeps them open between reads, because opening a
 * file takes longer than reading it. Disposal closes them.
 */
export class OpenFileCache implements Disposable {
  /** Open files by path, with the time of their last read. */
  readonly #open = new Map<string, { file: Deno.FsFile; readMs: number }>();
  readonly #buffer = new Uint8Array(BUFFER_BYTES);
  readonly #decoder = new TextDecoder();
  #timer: ReturnType<typeof setInterval> | undefined;

  /** Returns a file's current content, up to 64 KiB. Throws Deno's errors. */
  read(path: string): string {
    const kept = this.#open.get(path);
    if (kept !== undefined) {
      try {
        kept.file.seekSync(0, Deno.SeekMode.Start);
        const text = this.#content(kept.file);
        kept.readMs = performance.now();
        return text;
      } catch {
        // The read failed because the cached open file was removed. Reopen the path, which may now refer to a
        // new file.
        this.#open.delete(path);
        kept.file.close();
      }
    }
    const file = Deno.openSync(path);
    try {
      const text = this.#content(file);
      if (this.#open.size < MAX_OPEN) this.#keep(path, file);
      else file.close();
      return text;
    } catch (error) {
      file.close();
      throw error;
    }
  }

  [Symbol.dispose](): void {
    this.#closeReadBefore(Infinity);
  }

  #keep(path: string, file: Deno.FsFile): void {
    this.#open.set(path, { file, readMs: performance.now() });
    if (this.#timer !== undefined) return;
    this.#timer = setInterval(() => this.#closeReadBefore(performance.now() - IDLE_MS), IDLE_MS);
    Deno.unrefTimer(this.#timer);
  }

  #closeReadBefore(endMs: number): void {
    for (const [path, { file, readMs }] of this.#open) {
      if (readMs >= endMs) continue;
      this.#open.delete(path);
      file.close();
    }
    if (this.#open.size > 0) return;
    clearInterval(this.#timer);
    this.#timer = undefined;
  }

  #content(file: Deno.FsFile): string {
    const count = file.readSync(this.#buffer) ?? 0;
    return this.#decoder.decode(this.#buffer.subarray(0, count));
  }
}
