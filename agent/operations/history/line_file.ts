import { reasonOf } from "../../../runtime/lib/errors.ts";
import { ignoreMissing, syncFile, writeAtomically } from "../../../runtime/lib/files.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import type { Log } from "../../../runtime/lib/log.ts";

/** How long new lines are buffered before they are written, in milliseconds. */
const BATCH_MS = 250;
/** Maximum number of lines that are buffered for a slow disk. Further lines are dropped. */
const MAX_UNWRITTEN_LINES = 20_000;
const READ_BYTES = 64 << 10;

type Filter = (object: object) => boolean;

export interface LineFileOptions {
  /**
   * Returns the maximum size of the file, in bytes. Called after each write. A larger file is rewritten with
   * only the lines that `shrink` returns.
   */
  maxBytes: () => number;
  /** Returns the lines to keep when the file is too large. `read` returns the file's current entries. */
  shrink: (read: () => Promise<object[]>) => Promise<string[]>;
  log: Log;
}

/**
 * An append-only file with one JSON object per line. New lines are synced to disk only when the file is
 * closed, because after a power failure the other nodes still have the last seconds. Write errors are logged,
 * because no caller waits for the writes.
 */
export class LineFile implements AsyncDisposable {
  readonly #path: string;
  readonly #options: LineFileOptions;
  #unwritten: string[] = [];
  #timer: ReturnType<typeof setTimeout> | undefined;
  readonly #turns = new Semaphore(1);
  /** Whether the file is known to end with a complete line. */
  #isClean = false;
  #hasFailed = false;

  constructor(path: string, options: LineFileOptions) {
    this.#path = path;
    this.#options = options;
  }

  append(line: string): void {
    if (this.#unwritten.length < MAX_UNWRITTEN_LINES) this.#unwritten.push(line);
    this.#timer ??= setTimeout(() => void this.#turns.run(() => this.#flush()), BATCH_MS);
  }

  /**
   * Returns the entries of this file, one object per line, that `isWanted` accepts. Includes buffered entries
   * that are not written yet. Skips damaged lines.
   */
  read(isWanted: Filter = () => true): Promise<object[]> {
    return this.#turns.run(
      async () => [...await this.#read(isWanted), ...this.#unwritten.flatMap(parse).filter(isWanted)],
    );
  }

  /**
   * Rewrites the file: keeps the objects that `isKept` accepts, and appends the `added` lines. Throws if the
   * file cannot be written.
   */
  edit({ isKept, added }: { isKept: Filter; added: () => readonly string[] }): Promise<void> {
    const kept = async function* (batches: AsyncIterable<string[]>) {
      for await (const lines of batches) yield encode(lines.filter((line) => parse(line).some(isKept)));
      yield encode(added());
    };
    return this.#turns.run(async () => {
      await this.#flush();
      await this.#replace(ReadableStream.from(kept(this.#batches())));
      await this.#shrinkIfFull();
    });
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#turns.run(async () => {
      await this.#flush();
      await syncFile(this.#path).catch(ignoreMissing).catch((error) => this.#warn(error));
    });
  }

  /**
   * Yields the file's lines in small batches, because reading the whole file would permanently grow the heap.
   */
  async *#batches(): AsyncGenerator<string[]> {
    using file = await Deno.open(this.#path).catch(ignoreMissing);
    const buffer = new Uint8Array(READ_BYTES);
    const decoder = new TextDecoder();
    let rest = "";
    for (let count = await file?.read(buffer); count; count = await file!.read(buffer)) {
      const lines = (rest + decoder.decode(buffer.subarray(0, count), { stream: true })).split("\n");
      rest = lines.pop()!;
      yield lines;
    }
  }

  async #read(isWanted: Filter): Promise<object[]> {
    const found: object[] = [];
    for await (const lines of this.#batches()) found.push(...lines.flatMap(parse).filter(isWanted));
    return found;
  }

  #replace(content: Uint8Array | ReadableStream<Uint8Array>): Promise<void> {
    return writeAtomically(this.#path, content, { draft: `${this.#path}.new` });
  }

  async #shrinkIfFull(): Promise<void> {
    const { maxBytes, shrink } = this.#options;
    if ((await Deno.stat(this.#path)).size <= maxBytes()) return;
    await this.#replace(encode(await shrink(() => this.#read(() => true))));
  }

  async #flush(): Promise<void> {
    const lines = this.#unwritten;
    clearTimeout(this.#timer);
    [this.#timer, this.#unwritten] = [undefined, []];
    if (lines.length === 0) return;
    try {
      await Deno.writeFile(this.#path, encode(this.#isClean ? lines : ["", ...lines]), {
        append: true,
        mode: 0o600,
      });
      await this.#shrinkIfFull();
      [this.#isClean, this.#hasFailed] = [true, false];
    } catch (error) {
      this.#warn(error);
      [this.#isClean, this.#hasFailed] = [false, true];
    }
  }

  #warn(error: unknown): void {
    if (this.#hasFailed) return;
    this.#options.log.warn("cannot write the history", { file: this.#path, error: reasonOf(error) });
  }
}

function encode(lines: readonly string[]): Uint8Array {
  return new TextEncoder().encode(lines.map((line) => `${line}\n`).join(""));
}

function parse(line: string): object[] {
  try {
    return line.startsWith("{") ? [JSON.parse(line)] : [];
  } catch {
    return []; // the line was truncated by a crash or a full disk
  }
}
