import { untilAborted } from "../lib/async.ts";
import { runCommand } from "../lib/command.ts";
import { isDiskFull, RuntimeError } from "../lib/errors.ts";
import type { Semaphore } from "../lib/locks.ts";
import type { Log } from "../lib/log.ts";
import type { ExportSockets } from "./export_socket.ts";
import type { Blocker } from "./path/choice.ts";
import type { SystemCalls } from "./system_calls.ts";

/** Settings and services that are shared by all parts of one volume copy. */
export interface CopyContext {
  /** Directory of the copy's daemons and mounts, without symbolic links. Nothing in it matters after a restart of the machine. */
  dir: string;
  calls: SystemCalls;
  sockets: ExportSockets;
  log: Log;
  /**
   * Cached results of `checkDaemon`, by the inode and change time of the program. `turn` serializes
   * concurrent mounts, so that only one of them runs the test.
   */
  checkedDaemons: { results: Map<string, Blocker | undefined>; turn: Semaphore };
  /** Path of qemu-storage-daemon; by default it is taken from the PATH. */
  daemonProgram?: string;
  /** Top-level cgroup for the daemons. By default they stay in the agent's cgroup. */
  cgroup?: string;
  /** Fraction of the disk that the node keeps free; by default none. See `MIRROR_FLOOR`. */
  diskReserve?: number;
  /**
   * Runs `create`, which starts a daemon or opens a socket, in the network namespace where the daemon or
   * socket belongs.
   */
  inNetwork<T>(create: () => T): T;
  /**
   * Interval between checkpoints, in milliseconds. Each checkpoint writes a new stamp and starts a new dirty
   * bitmap. A mirror that comes back is sent all blocks written since its last checkpoint.
   */
  checkpointMs?: number;
  /** Interval between the heartbeats of a mounted volume, in milliseconds. */
  heartbeatMs?: number;
  /** Interval between the flushes that make closed files durable, in milliseconds. */
  flushMs?: number;
  /** Time without a completed write after which the primary's disk counts as hanging, in milliseconds. */
  hangMs?: number;
  /** Time after which an unresponsive front end is killed, in milliseconds. */
  frontHangMs?: number;
  /** Time without a completed request after which a flush fails, in milliseconds. */
  idleMs?: number;
  /** Timeout of a call to a peer during which the workload's writes are blocked, in milliseconds. */
  stepMs: number;
}

/**
 * Runs a program. Throws `exhausted` or `failed` if the exit code is above `maxCode`. Rejects as soon as
 * `signal` aborts, without waiting for the program, because a program that is blocked on a stalled volume
 * cannot be killed. There is no timeout, because some programs visit the whole file system.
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
