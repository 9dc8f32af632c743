import { AbortScope, allDone } from "./async.ts";
import { cannot, reasonOf, RuntimeError } from "./errors.ts";
import { whileProgressing } from "./progress.ts";
import { directoryForChild } from "./processes.ts";
import { repeat } from "./repeat.ts";

/** Default maximum size of each output stream of a program (stdout and stderr), in bytes. A program that exceeds it is killed, and its call fails. */
export const MAX_COMMAND_OUTPUT_BYTES = 4 << 20;
/**
 * Number of bytes that a program must read or write to count as making progress. A program that only renews a
 * lock or retries a request stays below this.
 */
const PROGRESS_BYTES = 64 << 20;
/** How often {@linkcode CommandRequest.onWritten} is called, in milliseconds. */
const REPORT_MS = 1_000;

/** A call of a helper program. */
export interface CommandRequest {
  /** Path or name of the program. */
  program: string;
  args: readonly string[];
  /** Additional environment variables of the program. From this process, the program inherits only `PATH`. */
  env?: Readonly<Record<string, string>>;
  /** Working directory of the program. By default, this process's working directory. */
  cwd?: string;
  stdin?: string;
  /**
   * Streams standard input of any size, as an alternative to `stdin`. If the stream throws, the program sees
   * end of file, and the call throws that error.
   */
  stdinStream?: AsyncIterable<Uint8Array>;
  /**
   * Timeout after which the program is killed, in milliseconds. Use `Infinity` for work whose duration
   * depends on the amount of data.
   */
  timeoutMs: number;
  /**
   * The program is killed if it reads and writes almost nothing for this many milliseconds. The I/O of its
   * child processes does not count.
   */
  idleMs?: number;
  /** Maximum size of each output stream, in bytes; {@linkcode MAX_COMMAND_OUTPUT_BYTES} by default. */
  maxOutputBytes?: number;
  /**
   * Whether the program may print unlimited error output, such as one line per file. The result then keeps
   * only the end of that output.
   */
  keepsLastErrors?: boolean;
  /**
   * Receives the standard output as it arrives. The output then has no size limit and is not in the result.
   * Reading pauses until the returned promise resolves.
   */
  onStdout?: (chunk: Uint8Array) => void | Promise<void>;
  /** Receives the error output while the program runs. */
  onStderr?: (text: string) => void;
  /**
   * Called once a second with the number of bytes that the program has written to files and sockets. Writes
   * by child processes do not count.
   */
  onWritten?: (bytes: number) => void;
  signal?: AbortSignal;
}

/** Result of a helper program. */
export interface CommandResult {
  code: number;
  /** Signal that terminated the program, such as `SIGSEGV`. */
  signal?: string;
  stdout: string;
  stderr: string;
}

/**
 * Thrown if a program's output exceeds the size limit. The error code is `failed`, because callers would
 * interpret `exhausted` as a full disk or a full kernel table.
 */
export class OutputTooLong extends RuntimeError {
  constructor(program: string, maxBytes: number) {
    super("failed", `it has printed more than ${maxBytes} bytes`, { action: `run "${program}"` });
  }
}

/**
 * Runs a helper program. Throws `precondition` if the program does not exist, `timeout` after `timeoutMs` or `idleMs`, {@linkcode OutputTooLong} if
 * its output exceeds `maxOutputBytes`, and `canceled` if the signal aborts. Does not throw for a non-zero exit code.
 */
export type RunCommand = (request: CommandRequest) => Promise<CommandResult>;

/**
 * Runs helper programs as child processes, without a shell and with `PATH` as the only inherited variable.
 */
export const runCommand: RunCommand = async (request) => {
  const { program, args, timeoutMs, idleMs, maxOutputBytes = MAX_COMMAND_OUTPUT_BYTES } = request;
  if (request.signal?.aborted) throw canceled(program, request.signal);
  using scope = new AbortScope([request.signal], { timeoutMs });
  const input = request.stdinStream ?? request.stdin;
  let child: Deno.ChildProcess;
  try {
    child = new Deno.Command(program, {
      args: [...args],
      env: { ...helperEnvironment(), ...request.env },
      clearEnv: true,
      cwd: request.cwd ?? directoryForChild(),
      stdin: input === undefined ? "null" : "piped",
      stdout: "piped",
      stderr: "piped",
    }).spawn();
  } catch (error) {
    throw cannot(`run "${program}"`, "precondition", reasonOf(error), { cause: error });
  }
  const kill = () => killChild(child);
  scope.signal.addEventListener("abort", kill, { once: true });
  const limit = { program, maxBytes: maxOutputBytes, kill };
  try {
    const [status, stdout, stderr] = await allDone([
      idleMs === undefined ? child.status : awaitUnlessIdle(child, { program, idleMs }),
      request.onStdout === undefined
        ? readBounded(child.stdout, limit)
        : passOn(child.stdout, { onChunk: request.onStdout, kill }),
      readBounded(child.stderr, { ...limit, keepsLast: request.keepsLastErrors, onText: request.onStderr }),
      input === undefined ? undefined : writeAll(child.stdin, input),
      request.onWritten && reportWritten(child, request.onWritten),
    ]);
    if (request.signal?.aborted) throw canceled(program, request.signal);
    if (scope.signal.aborted) throw cannot(`run "${program}"`, "timeout", `timed out after ${timeoutMs} ms`);
    return { code: status.code, ...status.signal !== null && { signal: status.signal }, stdout, stderr };
  } finally {
    scope.signal.removeEventListener("abort", kill);
  }
};

/**
 * Waits for a program to exit. Kills the program and throws `timeout` if it makes no I/O progress for
 * `idleMs`.
 */
async function awaitUnlessIdle(
  child: Deno.ChildProcess,
  { program, idleMs }: { program: string; idleMs: number },
): Promise<Deno.CommandStatus> {
  const counter = async () => {
    // Measure progress by the bytes that the child process has read and written. If the kernel has no I/O
    // accounting, the count stays at zero, and `idleMs` acts as a plain timeout.
    const { read, written } = await transferredBytes(child);
    return Math.floor((read + written) / PROGRESS_BYTES);
  };
  try {
    return await whileProgressing(() => child.status, { counter, idleMs });
  } catch (cause) {
    killChild(child);
    await child.status;
    throw cannot(`run "${program}"`, "timeout", reasonOf(cause), { cause });
  }
}

async function reportWritten(child: Deno.ChildProcess, onWritten: (bytes: number) => void): Promise<void> {
  const reporting = repeat(async () => {
    const { written } = await transferredBytes(child);
    if (written > 0) onWritten(written);
  }, { pauseMs: REPORT_MS });
  await child.status.finally(reporting.stop);
}

/**
 * Returns how many bytes a program has read and written. Returns zeros if the program has exited, or if the
 * kernel has no I/O accounting.
 */
async function transferredBytes({ pid }: Deno.ChildProcess): Promise<{ read: number; written: number }> {
  const text = await Deno.readTextFile(`/proc/${pid}/io`).catch(() => "");
  const [, read = 0, written = 0] = /^rchar: (\d+)\nwchar: (\d+)/.exec(text) ?? [];
  return { read: Number(read), written: Number(written) };
}

/** Returns the standard output of a program. If it has failed, throws `failed`, naming the given action and program. */
export function stdoutOf(
  { code, stdout, stderr }: CommandResult,
  { action, program }: { action?: string; program?: string },
): string {
  if (code === 0) return stdout;
  const reason = stderr.trim() || `exit code ${code}`;
  throw new RuntimeError("failed", program === undefined ? reason : `${program}: ${reason}`, { action });
}

/**
 * Sends SIGKILL to a child process. Does nothing if the process has already exited, so that an abort listener
 * can safely call this.
 */
export function killChild(child: Deno.ChildProcess): void {
  try {
    child.kill("SIGKILL");
  } catch (error) {
    if (!(error instanceof TypeError) && !(error instanceof Deno.errors.NotFound)) throw error;
  }
}

/**
 * Returns the environment of helper programs: the PATH with the standard directories added, because root's
 * PATH often lacks the sbin directories with nft and iptables.
 */
export function helperEnvironment(): { PATH: string } {
  const inherited = Deno.env.get("PATH");
  const usual = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
  return { PATH: inherited ? `${inherited}:${usual}` : usual };
}

function canceled(program: string, signal: AbortSignal): RuntimeError {
  return cannot(`run "${program}"`, "canceled", "canceled", { cause: signal.reason });
}

/**
 * Reads a program's output stream into a string. If the output exceeds `maxBytes`, kills the program and
 * throws. With `keepsLast`, drops the oldest chunks instead.
 */
async function readBounded(
  stream: ReadableStream<Uint8Array>,
  { program, maxBytes, kill, keepsLast, onText }: {
    program: string;
    maxBytes: number;
    kill: () => void;
    keepsLast?: boolean;
    onText?: (text: string) => void;
  },
): Promise<string> {
  const chunks: Uint8Array[] = [];
  let size = 0;
  for await (const chunk of stream) {
    onText?.(new TextDecoder().decode(chunk));
    chunks.push(chunk);
    size += chunk.length;
    while (keepsLast && size > maxBytes) size -= chunks.shift()!.length;
    if (size <= maxBytes) continue;
    kill();
    throw new OutputTooLong(program, maxBytes);
  }
  return await new Blob(chunks as BlobPart[]).text();
}

/** Returns a value for {@linkcode CommandRequest.onStdout} that splits the output into records, each of which ends with `terminator`. */
export function eachRecord(
  terminator: string,
  onRecord: (record: string) => void | Promise<void>,
): (chunk: Uint8Array) => Promise<void> {
  const decoder = new TextDecoder();
  let rest = "";
  return async (chunk) => {
    const records = (rest + decoder.decode(chunk, { stream: true })).split(terminator);
    rest = records.pop()!;
    for (const record of records) await onRecord(record);
  };
}

async function passOn(
  stream: ReadableStream<Uint8Array>,
  { onChunk, kill }: { onChunk: (chunk: Uint8Array) => void | Promise<void>; kill: () => void },
): Promise<""> {
  try {
    for await (const chunk of stream) await onChunk(chunk);
    return "";
  } catch (error) {
    kill();
    throw error;
  }
}

async function writeAll(
  stream: WritableStream<Uint8Array>,
  input: string | AsyncIterable<Uint8Array>,
): Promise<void> {
  const writer = stream.getWriter();
  try {
    const chunks = typeof input === "string" ? [new TextEncoder().encode(input)] : input;
    for await (const chunk of chunks) await writer.write(chunk);
    await writer.close();
  } catch (error) {
    // The program exited without reading its input; the exit code shows why.
    if (error instanceof Deno.errors.BrokenPipe) return;
    await writer.abort();
    throw error;
  }
}

/** Sends a signal to a process. Does nothing if the process has already exited. */
export function signalProcess(pid: number, signal: Deno.Signal): void {
  try {
    Deno.kill(pid, signal);
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound)) throw error;
  }
}
