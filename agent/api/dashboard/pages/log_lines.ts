/** Maximum number of log lines that the browser keeps. Older lines are discarded. */
export const MAX_LINES = 2_000;
/** Maximum length of an incomplete line, characters. Some programs print dots or progress for hours without a line break. */
export const MAX_LINE_LENGTH = 10_000;
const NEWLINE = 0x0a;

export interface LogLine {
  /** Line number; the first received line has number 1. */
  number: number;
  text: string;
  /** Time when the line was written, in milliseconds since the epoch. */
  atMs: number;
  /** The container that wrote the line, such as "web.1 n2". */
  source: string;
}

/** The latest lines of several containers, assembled from chunks that can end anywhere. */
export class LogLines {
  lines: readonly LogLine[] = [];
  /** For each container whose output does not end with a line break, the incomplete last line. */
  readonly #rests = new Map<string, { decoder: TextDecoder; text: string; number?: number }>();
  /** Number of log lines received so far. */
  #count = 0;

  add(data: Uint8Array, { atMs, source }: Pick<LogLine, "atMs" | "source">): void {
    const { decoder, text: before, number: shown } = this.#rests.get(source) ??
      { decoder: new TextDecoder(), text: "" };
    const lines = this.lines.filter(({ number }) => number !== shown);
    const parts = (before + decoder.decode(data, { stream: true })).split("\n");
    const rest = latest(parts.pop()!).slice(-MAX_LINE_LENGTH);
    const added = [...parts, ...rest === "" ? [] : [rest]].map((text, at) => (
      { number: (at === 0 ? shown : undefined) ?? ++this.#count, text: clean(text), atMs, source }
    ));
    if (data.at(-1) === NEWLINE) this.#rests.delete(source);
    else {this.#rests.set(source, {
        decoder,
        text: rest,
        number: rest === "" ? undefined : added.at(-1)!.number,
      });}
    this.lines = lines.concat(added).slice(-MAX_LINES);
  }
}

/**
 * Drops the text that a program has overwritten by printing a carriage return. A trailing carriage return is
 * kept, because a line feed may follow.
 */
function latest(text: string): string {
  return text.slice(text.lastIndexOf("\r", text.length - 2) + 1);
}

/** Removes overwritten text, ANSI escape sequences, such as those for colours, and a carriage return at the end. */
function clean(text: string): string {
  // deno-lint-ignore no-control-regex
  return latest(text).replace(/\x1b\[[0-9;?]*[A-Za-z]|\r$/g, "");
}
