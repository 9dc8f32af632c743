/** Maximum number of log lines that the browser keeps. Older lines are discarded. */
export const MAX_LINES = 2_000;
/** Maximum length of an incomplete line, characters. Some programs print dots or progress for hours without a line break. */
export const MAX_LINE_LENGTH = 10_000;

export interface LogLine {
  /** Line number; the first received line has number 1. */
  number: number;
  text: string;
  /** Time when the line was written, in milliseconds since the epoch. */
  atMs: number;
}

/** The latest lines of a log, assembled from chunks that can end anywhere. */
export class LogLines {
  lines: readonly LogLine[] = [];
  readonly #decoder = new TextDecoder();
  /** Number of complete lines. */
  #count = 0;
  /** Incomplete last line, without its line break. */
  #rest = "";

  add(data: Uint8Array, atMs: number): void {
    const lines = this.#rest === "" ? [...this.lines] : this.lines.slice(0, -1);
    const parts = (this.#rest + this.#decoder.decode(data, { stream: true })).split("\n");
    this.#rest = latest(parts.pop()!).slice(-MAX_LINE_LENGTH);
    for (const text of parts) lines.push({ number: ++this.#count, text: clean(text), atMs });
    if (this.#rest !== "") lines.push({ number: this.#count + 1, text: clean(this.#rest), atMs });
    this.lines = lines.slice(-MAX_LINES);
  }
}

/** Omits what a program has overwritten after a carriage return. Keeps one at the end, because a line feed may follow. */
function latest(text: string): string {
  return text.slice(text.lastIndexOf("\r", text.length - 2) + 1);
}

/** Removes overwritten text, ANSI escape sequences, such as those for colours, and a carriage return at the end. */
function clean(text: string): string {
  // deno-lint-ignore no-control-regex
  return latest(text).replace(/\x1b\[[0-9;?]*[A-Za-z]|\r$/g, "");
}
