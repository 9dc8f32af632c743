import { untilAborted } from "../lib/async.ts";
import { runCommand } from "../lib/command.ts";
import { isDiskFull, RuntimeError } from "../lib/errors.ts";
import type { Semaphore } from "../lib/locks.ts";
import type { Log } from "../lib/log.ts";
import type { ExportSockets } from "./export_socket.ts";
import type { Obstacle } from "./path/choice.ts";
import type { SystemCalls } from "./system_calls.ts";

/** What the parts of one copy share. */
export interface CopyContext {
  /** Directory of the copy's daemons and mounts, without symbolic links. Nothing in it matters after a restart of the machine. */
  dir: string;
  calls: SystemCalls;
  sockets: ExportSockets;
  log: Log;
  /** Results of `checkDaemon`, by the inode and change time of the program. Concurrent mounts take turns, so that only one tests it. */
  checkedDaemons: { results: Map<string, Obstacle | undefined>; turn: Semaphore };
  /** Path of qemu-storage-daemon; by default it is taken from the PATH. */
  daemonProgram?: string;
  /** Top-level cgroup for the daemons; by default they stay in the agent's. */
  cgroup?: string;
  /** Fraction of the disk that the node keeps free; by default none. See `MIRROR_FLOOR`. */
  diskReserve?: number;
  /** Calls a function that creates a daemon or a socket, in the network namespace that it is for. */
  inNetwork<T>(create: () => T): T;
  /** Interval of checkpoints (a new stamp and dirty bitmap), milliseconds. A returning peer is sent all blocks written since its last one. */
  checkpointMs?: number;
  /** Pause between heartbeats, milliseconds. */
  heartbeatMs?: number;
  /** Pause between the flushes of closed files, milliseconds. */
  flushMs?: number;
  /** Time after which the disk of a holder counts as hanging if it has not completed a write, milliseconds. */
  hangMs?: number;
  /** Time after which a front end that does not answer is killed, milliseconds. */
  frontHangMs?: number;
  /** Time without a completed request after which a flush fails, milliseconds. */
  idleMs?: number;
  /** Timeout of a call to a peer during which the workload's writes are blocked, milliseconds. */
  stepMs: number;
}

/**
 * Runs a program; throws `exhausted` or `failed` unless it exits with at most `maxCode`. Rejects as soon as `signal` aborts, because a
 * program that waits for a stalled volume cannot be killed. There is no timeout, because some programs visit the whole file system.
 */
export async function run(
  [program, ...args]: readonly string[],
  { signal, stdin, maxCode = 0 }: { signal?: AbortSignal; stdin?: string; maxCode?: number } = {},
): Promise<void> {
  const { code, stderr } = await untilAborted(
    runCommand({ program, args, stdin, timeoutMs: Infinity, signal }),
    signal,
  );
  if (code <= maxCode) return;
  const reason = stderr.trim().replace(/\s+/g, " ") || `it exited with code ${code}`;
  throw new RuntimeError(isDiskFull(reason) ? "exhausted" : "failed", `Cannot run "${program}": ${reason}`);
}

/** Throws `invalid` unless the id of a copy can be part of a path and of QEMU's names. */
export function checkedId(id: string): string {
  if (/^[\w-]{1,64}$/.test(id)) return id;
  throw new RuntimeError("invalid", `Cannot use copy "${id.slice(0, 64)}": the id is malformed`);
}
