import { CommandError, exitCode, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { BoundedQueue } from "../../../runtime/lib/bounded_queue.ts";
import { orUsageError } from "../../parse/values.ts";

/** Message from the client of an exec or attach session, after the initial one. */
export type SessionInput =
  | { case: "stdin"; value: Uint8Array<ArrayBuffer> }
  | { case: "stdinClosed"; value: true }
  | { case: "resize"; value: { columns: number; rows: number } }
  | { case: "signal"; value: number }
  | { case: "detach"; value: true };

/** Timeout for flushing pending input to the agent after a detach, in milliseconds. */
export const DETACH_TIMEOUT_MS = 5_000;

/**
 * Signals that are forwarded to the process, with their numbers on Linux. Not used while the local terminal is in raw mode, which
 * sends keys such as ctrl-c as input.
 */
const PROXIED_SIGNALS = { SIGINT: 2, SIGTERM: 15, SIGHUP: 1, SIGQUIT: 3, SIGUSR1: 10, SIGUSR2: 12 } as const;

/** Outcome of an exec or attach session. */
export type SessionEnd = { type: "exited"; code: number } | { type: "detached" };

export interface SessionOptions {
  io: Io;
  stdin: boolean;
  /**
   * Whether the workload's process has a terminal. If so, size changes of the local terminal are forwarded. If the local terminal
   * is also the input of the session, it is set to raw mode.
   */
  tty: boolean;
  proxySignals: boolean;
  /** Whether a second SIGINT ends the session, even if the process has received the first one. */
  endsAtSecondInterrupt?: boolean;
  detachKeys: readonly number[];
  /**
   * Calls the agent: sends the input and writes the output. Resolves to the exit code, or undefined if the agent ended
   * the session without one.
   */
  connect(input: AsyncIterable<SessionInput>, signal: AbortSignal): Promise<number | undefined>;
}

/**
 * Runs an interactive session, then restores the local terminal.
 *
 * Ends the session if the user repeats a signal that is still queued. Signals stay queued if the process does not read its input,
 * because backpressure then blocks the connection.
 */
export async function runSession(options: SessionOptions): Promise<SessionEnd> {
  const { io } = options;
  const raw = options.tty && options.stdin && io.stdinIsTerminal;
  const input = new InputQueue<SessionInput>(raw ? MAX_QUEUED_INPUTS : MAX_QUEUED_CHUNKS);
  const ended = new AbortController();
  const undo: (() => void)[] = [];
  let end: SessionEnd | undefined;
  const leave = (how: SessionEnd) => {
    end ??= how;
    input.close();
    ended.abort();
  };
  const detach = async () => {
    end ??= { type: "detached" };
    const timer = setTimeout(() => ended.abort(), DETACH_TIMEOUT_MS);
    undo.push(() => clearTimeout(timer));
    await input.push({ case: "detach", value: true });
    input.close();
  };
  try {
    if (raw) {
      io.setRaw(true);
      undo.push(() => io.setRaw(false));
    }
    if (options.tty) undo.push(io.onSignal("SIGWINCH", () => sendSize(io, input)));
    if (options.proxySignals && !raw) {
      let interrupts = 0;
      for (const [name, value] of Object.entries(PROXIED_SIGNALS)) {
        undo.push(io.onSignal(name as Deno.Signal, () => {
          const isRepeated = input.urge(name, { case: "signal", value });
          const isFinal = name === "SIGINT" && options.endsAtSecondInterrupt && ++interrupts > 1;
          if (isRepeated || isFinal) leave({ type: "exited", code: 128 + value });
        }));
      }
    } else if (!options.proxySignals) {
      const go = () => leave({ type: "detached" });
      undo.push(io.onSignal("SIGINT", go), io.onSignal("SIGTERM", go));
    }
    const scanner = new DetachScanner(raw ? options.detachKeys : []);
    const pump = async () => {
      // Deno compiles its streams when standard input is first used. Let the agent start the process meanwhile.
      // A raw terminal is read at once, so that the detach keys work even if the agent does not respond.
      if (!raw) await input.untilRead();
      await pumpStdin(io, input, scanner, detach, ended.signal);
    };
    const pumping = options.stdin ? pump() : Promise.resolve();
    const connected = options.connect(input, ended.signal);
    // Wait for the session's exit code, but throw as soon as reading standard input fails.
    const code = await Promise.race([connected, pumping.then(() => connected)]);
    ended.abort();
    input.close();
    await pumping;
    if (code !== undefined) return { type: "exited", code };
    if (end !== undefined) return end;
    throw new CommandError("the agent ended the session without an exit code", exitCode.clientError);
  } catch (error) {
    if (end !== undefined) return end;
    throw error;
  } finally {
    ended.abort();
    input.close();
    for (const step of undo.reverse()) step();
  }
}

function sendSize(io: Io, input: InputQueue<SessionInput>): void {
  const size = io.windowSize();
  if (size !== undefined) input.urge("resize", { case: "resize", value: size });
}

async function pumpStdin(
  io: Io,
  input: InputQueue<SessionInput>,
  scanner: DetachScanner,
  detach: () => Promise<void>,
  signal: AbortSignal,
): Promise<void> {
  if (signal.aborted) return;
  const reader = io.stdin().getReader();
  const stop = () => void reader.cancel().catch(() => {}); // The session has ended, so errors of the input do not matter.
  signal.addEventListener("abort", stop, { once: true });
  try {
    while (!signal.aborted) {
      const { done, value } = await reader.read();
      if (done) {
        await input.push({ case: "stdinClosed", value: true });
        return;
      }
      const { pass, detached } = scanner.scan(value);
      if (pass.length > 0 && !await input.push({ case: "stdin", value: pass })) return;
      if (detached) return await detach();
    }
  } finally {
    signal.removeEventListener("abort", stop);
  }
}

/** Maximum number of queued messages of a terminal, whose detach keys must be read even if the process reads nothing. */
export const MAX_QUEUED_INPUTS = 64;
/** Maximum number of queued messages of a file or pipe. While the queue is full, a pipe collects larger chunks. */
const MAX_QUEUED_CHUNKS = 2;

/** Bounded queue for the client's messages in an exec or attach session. Supports several producers and one consumer. */
export class InputQueue<T> extends BoundedQueue<T> {
  /** Pending urgent messages by kind. At most one message of each kind is pending: a new one replaces it. */
  readonly #urgent = new Map<string, T>();
  readonly #read = Promise.withResolvers<void>();

  constructor(maxItems = MAX_QUEUED_INPUTS) {
    super(maxItems);
  }

  /** Appends an item. Waits while the queue is full. Returns false if the queue is closed. */
  async push(item: T): Promise<boolean> {
    while (this.isFull) await this.untilRoom();
    return this.add(item);
  }

  /**
   * Queues an urgent item ahead of all normal ones, without waiting. If an item of the same kind is pending, such as an older
   * window size, replaces it and returns true. Does nothing if the queue is closed.
   */
  urge(kind: string, item: T): boolean {
    if (this.isClosed) return false;
    const isRepeated = this.#urgent.has(kind);
    this.#urgent.set(kind, item);
    this.wakeReader();
    return isRepeated;
  }

  /** Resolves when the consumer first asks for an item, or the queue is closed. */
  untilRead(): Promise<void> {
    return this.#read.promise;
  }

  override close(): void {
    this.#read.resolve();
    super.close();
  }

  protected override take(): T | undefined {
    this.#read.resolve();
    const [urgent] = this.#urgent;
    if (urgent === undefined) return super.take();
    this.#urgent.delete(urgent[0]);
    return urgent[1];
  }
}

/** Maximum number of keys in the detach sequence, which ends an exec or attach session but leaves its process running. */
export const MAX_DETACH_KEYS = 8;

/** Parses `--detach-keys`. Throws {@linkcode UsageError}. */
export function detachKeysOf(text: string): number[] {
  return orUsageError(() => parseDetachKeys(text), "--detach-keys");
}

/**
 * Parses a detach sequence, such as `ctrl-p,ctrl-q` or `q`, into the bytes that a terminal sends. An empty text
 * disables it.
 */
export function parseDetachKeys(text: string): number[] {
  if (text === "") return [];
  const keys = text.split(",").map((key) => {
    const control = /^ctrl-([a-z@[\\\]^_])$/i.exec(key);
    if (control !== null) return control[1].toUpperCase().charCodeAt(0) & 0x1f;
    if (/^[\x21-\x7e]$/.test(key)) return key.charCodeAt(0);
    throw new Error(`"${key}" is not a key (a character or ctrl-<letter>)`);
  });
  if (keys.length > MAX_DETACH_KEYS) throw new Error(`more than ${MAX_DETACH_KEYS} keys`);
  return keys;
}

/**
 * Detects the detach sequence in a terminal's input. Holds back the bytes of a partial match, and returns them if the
 * match fails.
 */
export class DetachScanner {
  #matched = 0;

  constructor(readonly keys: readonly number[]) {}

  /** Returns the bytes to forward, and whether the detach sequence is complete. Drops the bytes after the sequence. */
  scan(data: Uint8Array): { pass: Uint8Array<ArrayBuffer>; detached: boolean } {
    const canMatch = this.#matched > 0 || (this.keys.length > 0 && data.includes(this.keys[0]));
    if (!canMatch) return { pass: data as Uint8Array<ArrayBuffer>, detached: false };
    const pass: number[] = [];
    for (const byte of data) {
      while (this.#matched > 0 && byte !== this.keys[this.#matched]) {
        // The byte does not continue the detach key sequence. Forward the bytes held back so far, except for
        // the longest suffix that could still be the start of the sequence.
        const keep = this.#shorterMatch();
        pass.push(...this.keys.slice(0, this.#matched - keep));
        this.#matched = keep;
      }
      if (byte === this.keys[this.#matched]) this.#matched += 1;
      else pass.push(byte);
      if (this.#matched === this.keys.length) {
        return { pass: Uint8Array.from(pass), detached: true };
      }
    }
    return { pass: Uint8Array.from(pass), detached: false };
  }

  #shorterMatch(): number {
    for (let length = this.#matched - 1; length > 0; length--) {
      const end = this.keys.slice(this.#matched - length, this.#matched);
      if (end.every((byte, index) => byte === this.keys[index])) return length;
    }
    return 0;
  }
}

/**
 * Decides whether a session gets standard input and a terminal. As in Compose, a service gets both by
 * default. Throws {@linkcode UsageError} if a terminal is required but standard input is not one.
 */
export function streamsOf(
  given: { stdin?: boolean; tty?: boolean; isService: boolean },
  io: Io,
): { stdin: boolean; tty: boolean } {
  const { isService, stdin = isService, tty = isService && io.stdinIsTerminal && io.stdoutIsTerminal } =
    given;
  if (tty && stdin && !io.stdinIsTerminal) throw new UsageError("--tty: standard input is not a terminal");
  return { stdin, tty };
}
