import type { Io } from "../../io.ts";

/** Maximum line length in UTF-16 code units; longer lines are split. */
export const MAX_LINE_LENGTH = 1_048_576;

const NEWLINE = 10;
/** ANSI color codes for the workloads' names. */
const COLORS = [36, 33, 32, 35, 34, 31];

/** Lines of a log, with the time at which they were written, milliseconds since the epoch. */
export interface PrintedLines {
  data: Uint8Array;
  writtenMs?: number;
}

/** Options of {@linkcode LogPrinter}. */
export interface LogPrinterOptions {
  /** Whether to print one JSON object per line. */
  json: boolean;
  hasTimes: boolean;
  /** Whether each line begins with the name of its workload. */
  hasNames: boolean;
}

/** Prints the lines of one or several logs. Their text remains unchanged, except in JSON output. */
export class LogPrinter {
  readonly #io: Io;
  readonly #names: string[] = [];
  readonly #options: LogPrinterOptions;
  readonly #splitters: LineSplitter[] = [];
  readonly #prefixes: string[] = [];
  readonly #width: number;
  /** Resolves when the previous write is complete. Each write waits for the previous one, so that lines are not interleaved. */
  #printed = Promise.resolve();
  /** Time of each log's latest lines, by the log's index. */
  readonly #times: (string | undefined)[] = [];
  /** Index of the log whose last printed line is incomplete. Output of another log then starts on a new line. */
  #open: number | undefined;

  /** `names` are the names of the workloads; {@linkcode print} refers to them by index. */
  constructor(io: Io, names: readonly string[], options: LogPrinterOptions) {
    this.#io = io;
    this.#options = options;
    this.#width = Math.max(...names.map((name) => name.length));
    for (const name of names) this.add(name);
  }

  /** Adds the log of another workload. Returns its index. */
  add(name: string): number {
    const hasColors = this.#io.stdoutIsTerminal && !this.#io.env("NO_COLOR");
    const text = `${name.padEnd(this.#width)} |`;
    const color = COLORS[this.#names.length % COLORS.length];
    const prefix = hasColors ? `\x1b[${color}m${text}\x1b[0m ` : `${text} `;
    this.#prefixes.push(this.#options.hasNames ? prefix : "");
    this.#splitters.push(new LineSplitter());
    return this.#names.push(name) - 1;
  }

  async print(index: number, { data, writtenMs }: PrintedLines): Promise<void> {
    const { json, hasTimes } = this.#options;
    const at = hasTimes && writtenMs !== undefined ? new Date(writtenMs).toISOString() : undefined;
    this.#times[index] = at;
    this.#printed = this.#printed.then(async () => {
      if (json) await this.#printJson(index, this.#splitters[index].push(data));
      else await this.#io.out(this.#withPrefixes(index, data, at));
    });
    await this.#printed;
  }

  /** Flushes incomplete last lines. Only JSON output buffers them. */
  async end(): Promise<void> {
    for (const [index, splitter] of this.#splitters.entries()) await this.#printJson(index, splitter.end());
  }

  async #printJson(index: number, lines: readonly string[]): Promise<void> {
    if (lines.length === 0) return;
    const [id, at] = [this.#names[index], this.#times[index]];
    await this.#io.out(lines.map((line) => `${JSON.stringify({ id, at, line })}\n`).join(""));
  }

  #withPrefixes(index: number, data: Uint8Array, at?: string): Uint8Array {
    const prefix = new TextEncoder().encode(this.#prefixes[index] + (at === undefined ? "" : `${at} `));
    if (prefix.length === 0) return data;
    const parts: Uint8Array[] = [];
    if (this.#open !== undefined && this.#open !== index) parts.push(new Uint8Array([NEWLINE]));
    let isInLine = this.#open === index;
    for (let from = 0; from < data.length;) {
      const newline = data.indexOf(NEWLINE, from);
      const to = newline < 0 ? data.length : newline + 1;
      if (!isInLine) parts.push(prefix);
      parts.push(data.subarray(from, to));
      isInLine = newline < 0;
      from = to;
    }
    this.#open = isInLine ? index : undefined;
    return joined(parts);
  }
}

/** Splits a byte stream into lines. Invalid UTF-8 becomes U+FFFD. */
export class LineSplitter {
  readonly #decoder = new TextDecoder();
  #rest = "";

  push(data: Uint8Array): string[] {
    const parts = (this.#rest + this.#decoder.decode(data, { stream: true })).split("\n");
    this.#rest = parts.pop()!;
    if (this.#rest.length > MAX_LINE_LENGTH) {
      parts.push(this.#rest);
      this.#rest = "";
    }
    return parts;
  }

  /** Returns the last line if the stream ended without a line feed. */
  end(): string[] {
    const rest = this.#rest + this.#decoder.decode();
    this.#rest = "";
    return rest === "" ? [] : [rest];
  }
}

function joined(parts: readonly Uint8Array[]): Uint8Array {
  const all = new Uint8Array(parts.reduce((length, part) => length + part.length, 0));
  let at = 0;
  for (const part of parts) {
    all.set(part, at);
    at += part.length;
  }
  return all;
}
