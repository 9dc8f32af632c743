import { plainLine, searchPattern } from "../../../../runtime/lib/wording/log_text.ts";

/** Maximum number of log lines that the browser keeps. */
export const MAX_LINES = 2_000;
/** Length beyond which an incomplete line is not continued, in characters. */
export const MAX_LINE_LENGTH = 10_000;
const NEWLINE = 0x0a;

export interface LogLine {
  /** Identifies the line; the first received line has number 1. */
  number: number;
  text: string;
  /** Time when the line was written, in milliseconds since the epoch. */
  atMs: number;
  /** The container that wrote the line, such as "web.1 n2". */
  source: string;
}

/** The latest lines of several containers that contain a text, assembled from chunks that can end anywhere. */
export class LogLines {
  lines: readonly LogLine[] = [];
  /** For each container whose output does not end with a line break, the incomplete last line. */
  readonly #rests = new Map<string, { decoder: TextDecoder; text: string; number?: number }>();
  readonly #pattern: RegExp;
  /** Number of log lines received so far. */
  #count = 0;

  constructor(text = "") {
    this.#pattern = searchPattern(text);
  }

  /** Appends new output. Discards the oldest lines beyond {@linkcode MAX_LINES}. */
  add(data: Uint8Array, { atMs, source }: Pick<LogLine, "atMs" | "source">): void {
    const { decoder, text: before, number: shown } = this.#rests.get(source) ??
      { decoder: new TextDecoder(), text: "" };
    const parts = (before + decoder.decode(data, { stream: true })).split("\n");
    const rest = parts.at(-1)!;
    if (rest === "") parts.pop();
    const numbers = parts.map((_, at) => (at === 0 ? shown : undefined) ?? ++this.#count);
    const added = parts.map(plainLine).map((text, at) => ({ number: numbers[at], text, atMs, source }))
      .filter(({ text }) => this.#pattern.test(text));
    this.lines = this.lines.filter(({ number }) => number !== shown).concat(added).slice(-MAX_LINES);
    // Some programs print dots or progress for hours without a line break. Their output continues in a new line.
    if (data.at(-1) === NEWLINE || rest.length > MAX_LINE_LENGTH) this.#rests.delete(source);
    else this.#rests.set(source, { decoder, text: rest, number: rest === "" ? undefined : numbers.at(-1) });
  }

  /** Inserts lines before the others. Discards the newest lines beyond {@linkcode MAX_LINES}. */
  addOlder(lines: readonly Omit<LogLine, "number">[]): void {
    this.lines = [...lines.map((line) => ({ ...line, number: ++this.#count })), ...this.lines].slice(
      0,
      MAX_LINES,
    );
  }
}
