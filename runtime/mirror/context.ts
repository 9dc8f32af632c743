import { untilAborted } from "../lib/async.ts";
import { runCommand } from "../lib/command.ts";
import { cannot, isDiskFull } from "../lib/errors.ts";
import type { Semaphore } from "../lib/locks.ts";
import type { Log } from "../lib/log.ts";
import type { ExportSockets } from "./export_socket.ts";
import type { Blocker } from "./path/choice.ts";
import type { SystemCalls } from "./system_calls.ts";

/** Settings and services that are shared by all parts of one volume copy. */
export interface CopyContext {
  /**
   * Runtime directory for the QEMU daemons and mounts of this volume copy. The path has no symbolic links.
   * The contents need not survive a reboot.
   */
  dir: string;
  calls: SystemCalls;
  sockets: ExportSockets;
  log: Log;
  /**
   * Cached results of testing the installed qemu-storage-daemon (`checkDaemon`), by the inode and change time
   * of the program. The semaphore `turn` ensures that only one of several concurrent mounts runs the test.
   */
  checkedDaemons: { results: Map<string, Blocker | undefined>; turn: Semaphore };
  /** Path of qemu-storage-daemon; by default it is taken from the PATH. */
  daemonProgram?: string;
  /** Top-level cgroup for the QEMU storage daemons. By default they stay in the agent's cgroup. */
  cgroup?: string;
  /**
   * Fraction of the disk that the node keeps free. If absent, nothing is reserved. Mirrors may use part of
   * this reserve; see `MIRROR_FLOOR`.
   */
  diskReserve?: number;
  /**
   * Runs `create`, which starts a daemon or opens a socket, in the network namespace where the daemon or
   * socket belongs.
   */
  inNetwork<T>(create: () => T): T;
  /**
   * Interval between the checkpoints of a mounted volume, in milliseconds. A checkpoint writes a new version
   * stamp to all copies, and starts a new dirty bitmap of changed blocks. A mirror that comes back after an
   * outage is sent all blocks written since the last checkpoint that it received.
   */
  checkpointMs?: number;
  /** Interval between the heartbeats of a mounted volume, in milliseconds. */
  heartbeatMs?: number;
  /**
   * Interval between the background flushes of a mounted volume, which make files durable that were written
   * and closed without an fsync, in milliseconds.
   */
  flushMs?: number;
  /** Time without a completed write after which the primary's disk counts as hanging, in milliseconds. */
  hangMs?: number;
  /**
   * Time after which the QEMU daemon that provides a volume's block device (the front end) is killed if it
   * does not respond, in milliseconds.
   */
  frontHangMs?: number;
  /** Time without a completed request after which a flush fails, in milliseconds. */
  idleMs?: number;
  /**
   * Timeout in milliseconds for those calls to a mirror's node during which the workload's writes are
   * blocked.
   */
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
  throw cannot(`run "${program}"`, isDiskFull(reason) ? "exhausted" : "failed", reason);
}

/**
 * Throws `invalid` unless the id of a volume copy is safe to use in file paths and in the names of QEMU
 * objects.
 */
export function checkedId(id: string): string {
  if (/^[\w-]{1,64}$/.test(id)) return id;
  throw cannot(`use copy "${id.slice(0, 64)}"`, "invalid", "the id is malformed");
}
