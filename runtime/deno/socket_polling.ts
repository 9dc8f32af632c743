import { cString, libc } from "./c_library.ts";
import { executablePath } from "./executable_path.ts";

/**
 * Environment variable with the number of tasks that Deno's scheduler runs between two polls of the sockets.
 * Deno reads it when a thread starts.
 */
export const POLL_INTERVAL_VARIABLE = "DENO_TOKIO_EVENT_INTERVAL";

/**
 * Makes the main thread's event loop poll its sockets in every turn. This needs an environment variable that
 * Deno reads at startup. If that variable is not set, sets it and replaces the process with the same command
 * (execv(3)), so call this before the program has any effect. Throws if the replacement fails; Deno's default
 * then remains.
 *
 * Deno 2.9.11 polls sockets when the event loop is idle, and otherwise only after about 30 turns. Timers and
 * file operations continue in between. An overloaded agent then reads no gossip for seconds while its probes
 * time out, and live nodes are declared failed. This file can be removed when Deno polls in every turn by
 * default, or has an option for it in `deno compile`.
 */
export function pollSocketsEveryTurn(): void {
  try {
    if (Deno.env.get(POLL_INTERVAL_VARIABLE) !== undefined) return;
    Deno.env.set(POLL_INTERVAL_VARIABLE, "1");
    executeAgain();
  } finally {
    // Unset the variable again, so that it affects only the main thread, which then polls its sockets in
    // every turn of the event loop. Worker threads do not need that. Nearly all of their work comes from
    // sockets, so they soon become idle, and an idle thread polls anyway.
    Deno.env.delete(POLL_INTERVAL_VARIABLE);
  }
}

/** Replaces the process with the same command. Throws if that fails. */
function executeAgain(): never {
  const program = executablePath();
  // Unlike `Deno.args`, /proc/self/cmdline includes Deno's own options.
  const words = Deno.readFileSync("/proc/self/cmdline");
  libc.execv(cString(program), argumentVector(words));
  throw new Error(`Cannot execute "${program}": the kernel refuses it`);
}

/** Returns a null-terminated array of pointers to the null-terminated strings in `words`. */
function argumentVector(words: Uint8Array<ArrayBuffer>): BigUint64Array<ArrayBuffer> {
  const address = Deno.UnsafePointer.value(Deno.UnsafePointer.of(words));
  const starts = [...words.keys()].filter((offset) => offset === 0 || words[offset - 1] === 0);
  return BigUint64Array.from([...starts.map((offset) => address + BigInt(offset)), 0n]);
}
