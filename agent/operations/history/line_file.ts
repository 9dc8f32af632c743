import { reasonOf } from "../../../runtime/lib/errors.ts";
import { readIfExists, writeAtomically } from "../../../runtime/lib/files.ts";
import type { Log } from "../../../runtime/lib/log.ts";

/** Time for which new lines are collected before they are written, milliseconds. */
const BATCH_MS = 250;
/** Maximum number of lines that wait for a slow disk. Further ones are dropped. */
export const MAX_UNWRITTEN_LINES = 20_000;

export interface LineFileOptions {
  /** Size beyond which `shrink` replaces the content, bytes. It is called after each write. */
  maxBytes: () => number;
  /** Returns the lines to keep; `read` returns the present ones. */
  shrink: (read: () => Promise<object[]>) => Promise<string[]>;
  log: Log;
}

/**
 * A file of JSON objects, one per line, that grows at its end. New lines are not synced: after a power failure, the other nodes have
 * the last seconds. Failures of writes are logged, because no call waits for them.
 */
export class LineFile implements AsyncDisposable {
  readonly #path: string;
  readonly #options: LineFileOptions;
  #unwritten: string[] = [];
  #timer: ReturnType<typeof setTimeout> | undefined;
  #last: Promise<unknown> = Promise.resolve();
  /** Whether the file is known to end with a complete line. */
  #isClean = false;
  #hasFailed = false;

  constructor(path: string, options: LineFileOptions) {
    this.#path = path;
    this.#options = options;
  }

  append(line: string): void {
    if (this.#unwritten.length < MAX_UNWRITTEN_LINES) this.#unwritten.push(line);
    this.#timer ??= setTimeout(() => void this.#inTurn(() => this.#flush()), BATCH_MS);
  }

  /** Returns all objects, also those that are not written yet. Skips damaged lines. */
  read(): Promise<object[]> {
    return this.#inTurn(async () => [...await this.#read(), ...parse(this.#unwritten)]);
  }

  /** Replaces the content by what `change` makes of it. */
  rewrite(change: LineFileOptions["shrink"]): Promise<void> {
    return this.#inTurn(async () => {
      await this.#flush();
      await this.#replace(change);
    });
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#inTurn(() => this.#flush());
  }

  #inTurn<T>(work: () => Promise<T>): Promise<T> {
    const result = this.#last.then(work);
    this.#last = result.catch(() => {}); // the caller gets the error
    return result;
  }

  async #read(): Promise<object[]> {
    return parse((await readIfExists(this.#path) ?? "").split("\n"));
  }

  async #replace(change: LineFileOptions["shrink"]): Promise<void> {
    const lines = await change(() => this.#read());
    await writeAtomically(this.#path, lines.map((line) => `${line}\n`).join(""), {
      draft: `${this.#path}.new`,
    });
  }

  async #flush(): Promise<void> {
    const { maxBytes, shrink, log } = this.#options, lines = this.#unwritten;
    clearTimeout(this.#timer);
    [this.#timer, this.#unwritten] = [undefined, []];
    if (lines.length === 0) return;
    try {
      const text = `${this.#isClean ? "" : "\n"}${lines.join("\n")}\n`;
      await Deno.writeTextFile(this.#path, text, { append: true, mode: 0o600 });
      if ((await Deno.stat(this.#path)).size > maxBytes()) await this.#replace(shrink);
      [this.#isClean, this.#hasFailed] = [true, false];
    } catch (error) {
      if (!this.#hasFailed) {
        log.warn("cannot write the history", { file: this.#path, error: reasonOf(error) });
      }
      [this.#isClean, this.#hasFailed] = [false, true];
    }
  }
}

function parse(lines: readonly string[]): object[] {
  return lines.flatMap((line) => {
    try {
      return line.startsWith("{") ? [JSON.parse(line)] : [];
    } catch {
      return []; // a crash or a full disk has cut it off
    }
  });
}
