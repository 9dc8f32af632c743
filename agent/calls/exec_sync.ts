import { Buffer } from "node:buffer";
import type { ProcessSession } from "../../runtime/engine.ts";
import { AbortScope, untilAborted } from "../../runtime/lib/async.ts";
import { cannot } from "../../runtime/lib/errors.ts";

/**
 * Maximum combined size of a command's standard output and standard error, in bytes. A command that writes
 * more is killed. Replacing invalid UTF-8 can triple the size, and stock gRPC clients accept messages of up
 * to 4 MiB.
 */
export const MAX_OUTPUT_BYTES = 1 << 20;
/** Default timeout of a command, in milliseconds. */
export const DEFAULT_COMMAND_MS = 60_000;
/** Maximum timeout of a command, in milliseconds. A request for more gets `invalid_argument`. */
export const MAX_COMMAND_MS = 3_600_000;

/** Exit code of a process that was killed by SIGKILL. */
const KILLED = 137;
/** Size of each write to a command's standard input, in bytes. */
const INPUT_PIECE_BYTES = 65_536;

/**
 * The result of running a command in a workload and waiting for it to finish. See `ExecSyncResponse` in
 * workload.proto.
 */
export interface CommandResult {
  status: "exited" | "timeout" | "output-limit";
  exitCode: number;
  stdout: string;
  stderr: string;
}

/**
 * Returns the effective timeout for a request's `timeout_ms`, in milliseconds. Throws `invalid` if it exceeds
 * the maximum.
 */
export function commandTimeoutMs(requestedMs: number): number {
  if (requestedMs <= MAX_COMMAND_MS) return requestedMs || DEFAULT_COMMAND_MS;
  const remedy = "start a longer command in the background";
  throw cannot(`accept timeout_ms "${requestedMs}"`, "invalid", `at most ${MAX_COMMAND_MS}; ${remedy}`);
}

/**
 * Writes `stdin` to a process and collects the output until the process exits, times out, or exceeds
 * {@linkcode MAX_OUTPUT_BYTES}. If `signal` aborts, throws its reason. Afterwards the caller must dispose of
 * the session, which kills the process.
 */
export async function collectOutput(
  session: ProcessSession,
  { stdin, timeoutMs, signal }: { stdin: string; timeoutMs: number; signal: AbortSignal },
): Promise<CommandResult> {
  using scope = new AbortScope([signal], { timeoutMs });
  const output = { stdout: new Collected(), stderr: new Collected() };
  const result = (status: CommandResult["status"], exitCode = KILLED) => (
    { status, exitCode, stdout: output.stdout.text(), stderr: output.stderr.text() }
  );
  const read = async () => {
    let left = MAX_OUTPUT_BYTES;
    for await (const { stream, data } of session.output) {
      output[stream].add(data.subarray(0, left));
      if ((left -= data.length) < 0) return result("output-limit");
    }
    return result("exited", await session.exitCode);
  };
  // Ignore write errors: a process may exit without reading its input, and any other failure also shows up
  // when reading the output.
  if (stdin !== "") feed(session, Buffer.from(stdin)).catch(() => {});
  const reading = read();
  try {
    return await untilAborted(reading, scope.signal);
  } catch (error) {
    signal.throwIfAborted();
    if (!scope.signal.aborted) throw error;
    return session.hasEnded ? await untilAborted(reading, signal) : result("timeout");
  }
}

async function feed(session: ProcessSession, input: Uint8Array): Promise<void> {
  for (let at = 0; at < input.length; at += INPUT_PIECE_BYTES) {
    await session.write(input.subarray(at, at + INPUT_PIECE_BYTES));
  }
  await session.closeStdin();
}

/**
 * Collects the bytes of a stream in one growing buffer. A list of one-byte chunks could use a hundred times
 * as much memory.
 */
class Collected {
  #buffer = Buffer.alloc(0);
  #length = 0;

  add(data: Uint8Array): void {
    const length = this.#length + data.length;
    if (length > this.#buffer.length) {
      const larger = Buffer.alloc(2 * length);
      larger.set(this.#buffer);
      this.#buffer = larger;
    }
    this.#buffer.set(data, this.#length);
    this.#length = length;
  }

  text(): string {
    return this.#buffer.toString("utf8", 0, this.#length);
  }
}
