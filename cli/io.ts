import { dirname } from "node:path";
import { inLargeChunks } from "../runtime/lib/chunks.ts";
import { sleep } from "../runtime/lib/async.ts";
import { makeDirectory, writeAtomically } from "../runtime/lib/files.ts";
import { writeAll } from "../runtime/lib/streams.ts";
import { reenterDirectory, workingDirectoryPath } from "../runtime/lib/processes.ts";
import { decodeText } from "../runtime/lib/text_files/decode.ts";
import { portOwners, type ServerAddress } from "./port_owners.ts";
import { CommandError, exitCode, UsageError } from "./exit.ts";

/**
 * Interface between the commands and the operating system: streams, terminal, environment variables, files and signals. Tests
 * replace it with a fake.
 */
export interface Io {
  /** Writes to standard output. If the reading process has closed the pipe (EPIPE), the program exits silently. */
  out(text: string | Uint8Array): Promise<void>;
  err(text: string | Uint8Array): Promise<void>;
  /**
   * Shows status lines on standard error until the next output erases them, or until a new status replaces
   * that part of the display. The part `step` is above `progress`, which is the default. Absent unless standard
   * error is a terminal.
   */
  status?(text: string, part?: "step" | "progress"): Promise<void>;
  stdin(): ReadableStream<Uint8Array>;
  readonly stdinIsTerminal: boolean;
  readonly stdoutIsTerminal: boolean;
  readonly stderrIsTerminal: boolean;
  /** Whether standard output gets colors. Set only if a flag overrides the default. */
  readonly hasColors?: boolean;
  /** Whether to suppress progress output. Warnings and errors are still printed. */
  readonly isQuiet?: boolean;
  /** Returns the size of the terminal; undefined without one. */
  windowSize(): { columns: number; rows: number } | undefined;
  /** Enables or disables the raw mode of the terminal on standard input. */
  setRaw(raw: boolean): void;
  env(name: string): string | undefined;
  /** Returns all environment variables. */
  environment(): Record<string, string>;
  /**
   * Returns the absolute path of the working directory. Also re-enters that directory, because a volume may
   * have been mounted on it in the meantime.
   */
  cwd(): string;
  /** Calls `listener` on a signal. Returns a function that removes it. */
  onSignal(signal: Deno.Signal, listener: () => void): () => void;
  /** Waits for `ms` milliseconds. Rejects when the signal aborts. */
  sleep(ms: number, signal: AbortSignal): Promise<void>;
  /** Reads a file with {@linkcode decodeText}. */
  readTextFile(path: string): string;
  /** Whether a file is locked exclusively through another file descriptor; see flock(2). */
  isLocked(path: string): boolean;
  /** Returns the ids of the users that listen on an address of this machine; undefined if the system does not tell. */
  portOwners?(server: ServerAddress): number[] | undefined;
  /** Atomically writes a file that only this user can read. Creates the parent directory if it is missing. */
  writePrivateFile(path: string, text: string): Promise<void>;
  /**
   * Receives a function that closes the connection to the agent. Only tests implement this method. Otherwise, the connection is
   * closed when the process exits.
   */
  onConnect?(close: () => void): void;
  /** Starts this program with other arguments, so that it outlives this process and its terminal. Absent in tests. */
  startDetached?(args: readonly string[]): Promise<void>;
}

/** Reports whether standard output gets colors. */
export function hasColors(io: Io): boolean {
  return io.hasColors ?? (io.stdoutIsTerminal && !io.env("NO_COLOR"));
}

/**
 * Returns the {@linkcode Io} of the real process, and re-enters the working directory in case a volume has
 * been mounted on it.
 */
export function denoIo(): Io {
  const given = workingDirectoryPath() ?? Deno.env.get("PWD") ?? "/";
  reenterDirectory(given);
  const directory = workingDirectoryPath() ?? given;
  let stdin: ReadableStream<Uint8Array> | undefined;
  const streams: Pick<Io, "out" | "err"> = {
    out: (text) => print(Deno.stdout, text),
    err: (text) => print(Deno.stderr, text),
  };
  return {
    ...Deno.stderr.isTerminal() ? withStatus(streams) : streams,
    stdin: () => stdin ??= inLargeChunks(Deno.stdin.readable),
    stdinIsTerminal: Deno.stdin.isTerminal(),
    stdoutIsTerminal: Deno.stdout.isTerminal(),
    stderrIsTerminal: Deno.stderr.isTerminal(),
    windowSize() {
      try {
        const { columns, rows } = Deno.consoleSize();
        return columns > 0 && rows > 0 ? { columns, rows } : undefined;
      } catch {
        return undefined; // `Deno.consoleSize` throws if there is no terminal.
      }
    },
    setRaw: (raw) => Deno.stdin.setRaw(raw),
    env: readVariable,
    environment: () => Deno.env.toObject(),
    cwd() {
      reenterDirectory(directory);
      return directory;
    },
    onSignal(signal, listener) {
      Deno.addSignalListener(signal, listener);
      return () => Deno.removeSignalListener(signal, listener);
    },
    sleep,
    startDetached: async (args) => (await import("./detached.ts")).startDetached(args),
    readTextFile: (path) => decodeText(Deno.readFileSync(path)),
    isLocked(path) {
      using file = Deno.openSync(path);
      return !file.tryLockSync(false);
    },
    portOwners,
    async writePrivateFile(path, text) {
      await makeDirectory(dirname(path), { mode: 0o700 });
      await writeAtomically(path, text);
    },
  };
}

/** Returns an environment variable. Deno's error for an invalid one would print its value, which may be a token. */
function readVariable(name: string): string | undefined {
  try {
    return Deno.env.get(name);
  } catch (error) {
    if (!(error instanceof Deno.errors.InvalidData)) throw error;
    throw new UsageError(
      `${name} is not valid UTF-8; if its value comes from a file, save that file as UTF-8`,
    );
  }
}

/**
 * Wraps a terminal's output streams to support a temporary status display, such as progress lines ({@linkcode
 * Io.status}). Text output erases the status first. Binary output, such as an archive, does not.
 */
export function withStatus(
  { out, err }: Pick<Io, "out" | "err">,
): Required<Pick<Io, "out" | "err" | "status">> {
  const [ERASE_BELOW, NO_WRAP, WRAP] = ["\r\x1b[J", "\x1b[?7l", "\x1b[?7h"];
  let isShown = false;
  let drawn = Promise.resolve();
  let parts = { step: "", progress: "" };
  const draw = () => {
    const text = parts.step + parts.progress;
    if (text === "" && !isShown) return drawn;
    isShown = text !== "";
    // Move the cursor back to the first status line, so that output that another program prints in the
    // meantime is not erased.
    const lines = isShown ? `${NO_WRAP}${text}${WRAP}\x1b[${text.split("\n").length - 1}A` : "";
    return drawn = drawn.then(() => err(ERASE_BELOW + lines));
  };
  const status: Io["status"] = (text, part = "progress") => {
    parts[part] = text;
    return draw();
  };
  const erasing = (write: Io["out"]): Io["out"] => async (text) => {
    if (typeof text === "string") parts = { step: "", progress: "" };
    await (typeof text === "string" ? draw() : drawn);
    await write(text);
  };
  return { out: erasing(out), err: erasing(err), status };
}

async function print(stream: typeof Deno.stdout, text: string | Uint8Array): Promise<void> {
  const bytes = typeof text === "string" ? new TextEncoder().encode(text) : text;
  try {
    await writeAll(stream, bytes);
  } catch (error) {
    if (!(error instanceof Deno.errors.BrokenPipe)) {
      throw new CommandError(`Cannot write the output: ${(error as Error).message}`, exitCode.failed, {
        cause: error,
      });
    }
    Deno.exit(exitOnBrokenPipe);
  }
}

/** Exit code of a program ended by SIGPIPE. */
const exitOnBrokenPipe = 128 + 13;
