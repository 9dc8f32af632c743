import { concatBytes } from "../../../runtime/lib/streams.ts";
import { hasColors, type Io } from "../../io.ts";

/** Maximum line length in UTF-16 code units; longer lines are split. */
export const MAX_LINE_LENGTH = 1_048_576;

const NEWLINE = 10;
/** ANSI color codes for the workloads' names. */
const COLORS = [36, 33, 32, 35, 34, 31];

/** A batch of log lines from one container; see `LogLines`. */
export interface PrintedLines {
  name: string;
  workloadId: string;
  node: string;
  data: Uint8Array;
  writtenMs: bigint;
}

interface LogPrinterOptions {
  /** Whether to print one JSON object per line. */
  json: boolean;
  hasTimes: boolean;
  /** Whether each line begins with the name of its workload. */
  hasNames: boolean;
}

/** Prints the lines of one or several logs. Their text remains unchanged, except in JSON output. */
export class LogPrinter {
  readonly #io: Io;
  readonly #options: LogPrinterOptions;
  readonly #prefixes = new Map<string, string>();
  readonly #width: number;
  /** For JSON output: the incomplete last line of each container, and the fields of its lines. */
  readonly #rests = new Map<string, { splitter: LineSplitter; id: string; at?: string }>();
  /**
   * The container whose last printed line is incomplete. Output from a different container then starts on a
   * new line.
   */
  #open: string | undefined;

  /** `names` are the workload names that are known so far. They determine the width of the line prefixes. */
  constructor(io: Io, names: readonly string[], options: LogPrinterOptions) {
    this.#io = io;
    this.#options = options;
    this.#width = Math.max(0, ...names.map((name) => name.length));
    for (const name of names) this.#prefix(name);
  }

  async print({ name, workloadId, node, data, writtenMs }: PrintedLines): Promise<void> {
    const { json, hasTimes } = this.#options;
    const container = `${workloadId} ${node}`;
    const at = hasTimes ? new Date(Number(writtenMs)).toISOString() : undefined;
    if (!json) {
      const prefix = this.#prefix(name) + (at === undefined ? "" : `${at} `);
      return await this.#io.out(this.#withPrefixes(data, { container, prefix }));
    }
    const splitter = this.#rests.get(container)?.splitter ?? new LineSplitter();
    if (data.at(-1) === NEWLINE) this.#rests.delete(container);
    else this.#rests.set(container, { splitter, id: name, at });
    await this.#printJson(splitter.push(data), { id: name, at });
  }

  /** Flushes incomplete last lines. Only JSON output buffers them. */
  async end(): Promise<void> {
    for (const { splitter, ...fields } of this.#rests.values()) await this.#printJson(splitter.end(), fields);
  }

  #prefix(name: string): string {
    if (!this.#options.hasNames) return "";
    if (!this.#prefixes.has(name)) {
      const text = `${name.padEnd(this.#width)} |`;
      const color = COLORS[this.#prefixes.size % COLORS.length];
      this.#prefixes.set(name, hasColors(this.#io) ? `\x1b[${color}m${text}\x1b[0m ` : `${text} `);
    }
    return this.#prefixes.get(name)!;
  }

  async #printJson(lines: readonly string[], fields: { id: string; at?: string }): Promise<void> {
    if (lines.length === 0) return;
    await this.#io.out(lines.map((line) => `${JSON.stringify({ ...fields, line })}\n`).join(""));
  }

  #withPrefixes(data: Uint8Array, { container, prefix }: { container: string; prefix: string }): Uint8Array {
    const parts: Uint8Array[] = [];
    if (this.#open !== undefined && this.#open !== container) parts.push(new Uint8Array([NEWLINE]));
    const start = new TextEncoder().encode(prefix);
    for (let from = 0; from < data.length;) {
      const newline = prefix === "" ? -1 : data.indexOf(NEWLINE, from);
      const to = newline < 0 ? data.length : newline + 1;
      if (from > 0 || this.#open !== container) parts.push(start);
      parts.push(data.subarray(from, to));
      from = to;
    }
    this.#open = data.at(-1) === NEWLINE ? undefined : container;
    return concatBytes(parts);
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
