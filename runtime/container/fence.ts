import { spawn } from "node:child_process";
import { existsSync } from "node:fs";
import { moveToCgroup } from "../containerd/shim_cgroup.ts";
import { readIfThere } from "../kernel/kernel_files.ts";
import { signalProcess } from "../lib/command.ts";
import { cannot, isDiskFull, reasonOf } from "../lib/errors.ts";
import { overwriteFile, writeAtomically } from "../lib/files.ts";
import { DUE_RECORD, heartbeatRecord, heartbeatSentMs, uptimeMs } from "../mirror/heartbeat.ts";
import { MANAGED_DIRECTORY_PREFIX } from "../managed_directories/store.ts";
import { markOf, parentCgroup, VOLUME_WATCHDOG } from "./frozen.ts";
import watchdog from "./watchdog.sh" with { type: "text" };

/**
 * The watchdog's shell script. Its comments are stripped, because the script is passed on the command line
 * and so appears in the output of `ps`.
 */
const WATCHDOG = watchdog.replace(/^ *#.*\n/gm, "");
/**
 * Time without I/O progress after which the fencing watchdog considers a mirrored volume stalled, in seconds.
 * If a failed mirror is the cause and the agent is running, the agent drops that mirror before this time has
 * passed.
 */
export const WAIT_SECONDS = 10;
/**
 * How long a volume's heartbeat may wait for the copies before the watchdog freezes the volume's containers, in
 * milliseconds. After a pause of two seconds in the network, TCP retransmits within about 3.3 seconds.
 */
export const FREEZE_MS = 3_500;

/** The time at which the lease on one of a container's volumes expires. */
export interface Deadline {
  /** When the volume's lease expires, in milliseconds on the clock of {@linkcode Fence.nowMs}. */
  atMs: number;
  /**
   * Set for a mirrored volume, whose lease is also renewed by periodic heartbeat writes to the local copy
   * `copyId`. When such a write is acknowledged, the deadline moves to `leaseMs` after the time at which it
   * was sent. The container is frozen while a heartbeat has waited for more than {@linkcode FREEZE_MS}.
   */
  heartbeat?: { copyId: string; leaseMs: number };
}

/**
 * The times at which volume leases expire, by the id of the container or managed directory that uses the
 * volumes. Each id has at least one deadline. At its earliest one, the watchdog ends its access to the
 * volumes.
 */
export type Deadlines = ReadonlyMap<string, readonly Deadline[]>;

/** Kills containers when the leases on their volumes expire, even if the agent is not running. */
export interface Fence {
  /** Returns the current time on the clock that deadlines refer to, in milliseconds. */
  nowMs(): number;
  /**
   * Returns when the latest answered heartbeat of a mounted volume copy was sent, on the clock of {@linkcode
   * nowMs}. Returns undefined if no heartbeat was answered.
   */
  heartbeatSentMs(copyId: string): Promise<number | undefined>;
  /**
   * Returns, by container id, the earliest time (`atMs`) at which the watchdog kills each container. These
   * are the deadlines that were set last, possibly by an earlier agent.
   */
  read(): Promise<Map<string, number>>;
  /**
   * Replaces all deadlines at which the watchdog kills containers. Calls must not overlap. Throws `failed`,
   * in which case the previous deadlines may remain in force.
   */
  set(deadlines: Deadlines): Promise<void>;
}

export interface WatchdogOptions {
  stateDir: string;
  containerdNamespace: string;
  /** Name of the deadline file, which tells a node's watchdogs apart. By default, that of the volumes' leases. */
  name?: string;
  /** Top-level cgroup for the watchdog process. By default, the watchdog stays in the agent's cgroup. */
  cgroup?: string;
}

/**
 * Kills containers whose volume leases expire, by means of a watchdog: a shell process that outlives the
 * agent, and runs only while there are lease deadlines. The watchdog kills a container's processes in the
 * last second before the deadline, unless the watchdog is starved of CPU. It also kills a VMM whose guest is
 * still flushing its caches.
 *
 * Until then, a program that does not sync would confirm writes that a failover discards. So the watchdog also
 * freezes a container while the mirrors do not answer; see `frozen.ts`.
 */
export class WatchdogFence implements Fence {
  readonly #options: WatchdogOptions;
  readonly #path: string;

  constructor(options: WatchdogOptions) {
    this.#options = options;
    this.#path = `${options.stateDir}/${options.name ?? VOLUME_WATCHDOG}`;
  }

  nowMs(): number {
    return uptimeMs();
  }

  heartbeatSentMs(copyId: string): Promise<number | undefined> {
    return heartbeatSentMs(`${this.#options.stateDir}/mirrors/${copyId}`);
  }

  async read(): Promise<Map<string, number>> {
    const earliest = new Map<string, number>();
    for (const [, seconds, id] of (await readIfThere(this.#path)).matchAll(/^(\d+) (\w+) /gm)) {
      earliest.set(id, Math.min(earliest.get(id) ?? Infinity, Number(seconds) * 1000));
    }
    return earliest;
  }

  async set(deadlines: Deadlines): Promise<void> {
    try {
      const running = await this.#watchdog();
      if (deadlines.size === 0) {
        // SIGTERM lets the watchdog thaw its containers.
        if (running !== undefined) signalProcess(running.pid, "SIGTERM");
        for (const path of [this.#path, `${this.#path}.pid`]) if (existsSync(path)) await Deno.remove(path);
        return;
      }
      await replace(this.#path, [...deadlines].flatMap(([id, each]) => linesOf(id, each)).join(""));
      if (!running?.isCurrent) await this.#start(running?.pid);
    } catch (cause) {
      throw cannot(
        "update the watchdog that stops workloads when their volume lease expires",
        "failed",
        reasonOf(cause),
        { cause },
      );
    }
  }

  /**
   * Returns the pid of the watchdog process, which kills workloads whose volume leases have expired, and
   * whether it runs the script of this build. Returns undefined if no watchdog is running.
   */
  async #watchdog(): Promise<{ pid: number; isCurrent: boolean } | undefined> {
    const pid = Number(await readIfThere(`${this.#path}.pid`));
    const args = pid > 0 ? (await readIfThere(`/proc/${pid}/cmdline`)).split("\0") : [];
    return args.includes(this.#path) ? { pid, isCurrent: args.includes(WATCHDOG) } : undefined;
  }

  /** Starts a new watchdog, and then kills the previous one. The new one adopts the frozen containers. */
  async #start(formerPid: number | undefined): Promise<void> {
    const { stateDir, containerdNamespace, cgroup, name = VOLUME_WATCHDOG } = this.#options;
    const args = [
      "-c",
      WATCHDOG,
      "hypercore-fence",
      this.#path,
      parentCgroup(containerdNamespace, "pids"),
      await Deno.realPath(stateDir),
      heartbeatRecord(),
      MANAGED_DIRECTORY_PREFIX,
      String(WAIT_SECONDS),
      parentCgroup(containerdNamespace, "freezer"),
      markOf(name),
      DUE_RECORD,
      String(FREEZE_MS / 10),
    ];
    const env = { PATH: "/usr/bin:/bin" };
    const child = spawn("/bin/sh", args, { detached: true, cwd: "/", env, stdio: "ignore" });
    await new Promise((resolve, reject) => child.once("spawn", resolve).once("error", reject));
    child.unref();
    if (formerPid !== undefined) signalProcess(formerPid, "SIGKILL");
    await replace(`${this.#path}.pid`, String(child.pid));
    if (cgroup !== undefined) await moveToCgroup(child.pid!, cgroup);
  }
}

/**
 * Reports whether the watchdog has killed a container's current task. The watchdog marks the task's cgroup
 * with a process limit of zero, which no workload can request. That mark needs no disk, outlasts the agent,
 * and is deleted with the task.
 */
export async function wasFenced(containerdNamespace: string, id: string): Promise<boolean> {
  return await readIfThere(`${parentCgroup(containerdNamespace, "pids")}/${id}/pids.max`) === "0\n";
}

/**
 * Returns a container's lines for the watchdog's deadline file: `DEADLINE ID COPY_ID LEASE_SECONDS` for each
 * volume.
 */
function linesOf(id: string, deadlines: readonly Deadline[]): string[] {
  const seconds = (ms: number) => Math.floor(ms / 1000);
  return deadlines.map(({ atMs, heartbeat = { copyId: "-", leaseMs: 0 } }) =>
    `${seconds(atMs)} ${id} ${heartbeat.copyId} ${seconds(heartbeat.leaseMs)}\n`
  );
}

/**
 * Replaces a file's content, even on a full disk. The file is not synced, because it describes running
 * containers and is useless after a power failure.
 */
async function replace(path: string, text: string): Promise<void> {
  try {
    await writeAtomically(path, text, { isVolatile: true });
  } catch (error) {
    if (!isDiskFull(error) || !existsSync(path)) throw error;
    // The disk is too full to write a new file. Overwrite the existing file in place with a single write,
    // padded so that none of the old text remains.
    await overwriteFile(path, text.padEnd((await Deno.stat(path)).size, "\n"));
  }
}
