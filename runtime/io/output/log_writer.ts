/**
 * The process that writes a container's log; see `write_log.pl`. It depends neither on the agent nor on
 * containerd. Usually the shim starts it. But a shim that does so connects stdin only to a terminal, so for a
 * container with stdin and without a terminal, the agent starts the writer, and the shim feeds it through FIFOs.
 *
 * @module
 */

import { existsSync } from "node:fs";
import { cgroupEntries } from "../../containerd/shim_cgroup.ts";
import { sleep } from "../../lib/async.ts";
import { runCommand } from "../../lib/command.ts";
import { cannot, RuntimeError } from "../../lib/errors.ts";
import { exists, removeAll } from "../../lib/files.ts";
import { findProgram } from "../../lib/programs.ts";
import { commandLine } from "../../lib/wording/command_line.ts";
import { FifoWriter, makeFifo } from "../fifo.ts";
import { errorFromIo, makePrivateDirectory } from "../io_error.ts";
import { MAX_HELD_LINE_BYTES } from "./whole_lines.ts";
import source from "./write_log.pl" with { type: "text" };

/** The script without comments and indentation, because it appears in the list of processes. */
const SCRIPT = source.replace(/^\s*(#.*\n)?/gm, "");

const START_TIMEOUT_MS = 30_000;
/** Maximum wait for a writer to store the last output of its container, in milliseconds. */
const END_TIMEOUT_MS = 5_000;
const END_INTERVAL_MS = 10;

/** Where a shim sends a container's output: URIs or paths of FIFOs. */
export interface Outputs {
  stdout: string;
  stderr: string;
}

/** Throws `precondition` if the program that writes the logs is missing. The shim starts it without the agent's PATH. */
export function requireLogWriter(): void {
  if (findProgram("perl", ["/usr/bin", "/usr/local/bin"]) !== undefined) return;
  throw new RuntimeError("precondition", "perl, which writes the containers' logs, is missing; install it");
}

/**
 * Returns the outputs with which the shim starts the writer. The shim passes stdout or the terminal as descriptor
 * 3, and stderr as 4. Closing 5 signals readiness.
 */
export function writerOfShim(logPath: string, { tty }: { tty: boolean }): Outputs {
  const script = writerScript(logPath, tty ? ["3"] : ["3", "4"]);
  // The shim converts the only parameter of this URI to two arguments: `-c` and the script.
  const uri = `binary:///bin/sh?-c=${encodeURIComponent(`${script} 5>&-`)}`;
  return { stdout: uri, stderr: tty ? "" : uri };
}

/**
 * Starts a writer that reads two new FIFOs in `directory`, and outlives the agent in the top-level `cgroup`. It
 * exits when the shim closes the FIFOs; see also {@linkcode endWriter}. Throws RuntimeError.
 */
export async function startWriter(
  logPath: string,
  { directory, cgroup }: { directory: string; cgroup?: string },
): Promise<Outputs> {
  const { stdout, stderr } = fifosIn(directory);
  await makePrivateDirectory(directory);
  for (const path of [stdout, stderr]) makeFifo(path);
  const entries = cgroup === undefined ? [] : await cgroupEntries(cgroup);
  const script = `for procs; do echo $$ >"$procs" || exit; done; ${writerScript(logPath, [stdout, stderr])}`;
  // The writer closes its stderr once it has opened the FIFOs.
  const result = await runCommand({
    program: "setsid",
    args: ["--fork", "sh", "-c", script, "sh", ...entries],
    cwd: "/",
    timeoutMs: START_TIMEOUT_MS,
  });
  if (result.code === 0 && result.stderr === "") return { stdout, stderr };
  throw cannot(`start the writer of log "${logPath}"`, "failed", result.stderr.trim());
}

/**
 * Waits until the writer of {@linkcode startWriter} has stored the last output of a container that has exited, and
 * removes `directory`. Also ends a writer whose container was never created. Idempotent.
 */
export async function endWriter(directory: string): Promise<void> {
  if (!existsSync(directory)) return;
  const endMs = performance.now() + END_TIMEOUT_MS;
  for (const path of Object.values(fifosIn(directory))) {
    if (!await exists(path)) continue;
    while (sendEndOfFile(path) && performance.now() < endMs) await sleep(END_INTERVAL_MS);
  }
  await removeAll(directory);
}

/** Makes the writer of a log store incomplete lines at once, such as prompts, until the result is disposed. */
export async function showPrompts(logPath: string): Promise<Disposable> {
  try {
    using stack = new DisposableStack();
    await stack.use(await Deno.open(logPath)).lock(false);
    return stack.move();
  } catch (error) {
    throw errorFromIo(error, `read log "${logPath}"`);
  }
}

/**
 * Returns a shell script that runs the writer. It ignores the SIGTERM that the shim sends when the container
 * exits, because the last output may still be unread then.
 */
function writerScript(logPath: string, sources: readonly string[]): string {
  const words = ["perl", "-e", SCRIPT, String(MAX_HELD_LINE_BYTES), ...sources];
  return `trap '' TERM; ${commandLine`exec ${words} >>${logPath}`}`;
}

function fifosIn(directory: string): Outputs {
  return { stdout: `${directory}/stdout`, stderr: `${directory}/stderr` };
}

/** Opens and closes a FIFO, which ends its data unless it has another writer. Returns whether it has a reader. */
function sendEndOfFile(path: string): boolean {
  try {
    new FifoWriter(path, { reader: "present" })[Symbol.dispose]();
    return true;
  } catch (error) {
    if (error instanceof RuntimeError && error.code === "precondition") return false;
    throw error;
  }
}
