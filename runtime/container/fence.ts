import { spawn } from "node:child_process";
import { existsSync } from "node:fs";
import { moveToCgroup } from "../containerd/shim_cgroup.ts";
import { signalProcess } from "../lib/command.ts";
import { isDiskFull, reasonOf, RuntimeError } from "../lib/errors.ts";
import { overwriteFile, writeAtomically } from "../lib/files.ts";
import { heartbeatRecord, heartbeatSentMs, uptimeMs } from "../mirror/heartbeat.ts";
import { COVER_PREFIX } from "../covers/cover_store.ts";
import { readIfThere } from "./lost_processes.ts";
import watchdog from "./watchdog.sh" with { type: "text" };

/** The watchdog's script without its comments, because it appears in the list of processes. */
const WATCHDOG = watchdog.replace(/^ *#.*\n/gm, "");
/** Time without progress after which a volume counts as stalled, seconds. A running agent drops a failed mirror sooner. */
export const WAIT_SECONDS = 10;

/** The end of the lease on one of a container's volumes. */
export interface Deadline {
  /** By {@linkcode Fence.nowMs}. */
  atMs: number;
  /** For a mirrored volume: each answered heartbeat of this copy postpones the deadline to `leaseMs` after its sending. */
  heartbeat?: { copyId: string; leaseMs: number };
}

/** Deadlines by the id of a container, or of a covered folder. Each has at least one, and ends at the first. */
export type Deadlines = ReadonlyMap<string, readonly Deadline[]>;

/** Ends containers at deadlines, whether or not the agent runs. */
export interface Fence {
  /** Returns the time of the clock to which deadlines refer, milliseconds. */
  nowMs(): number;
  /** Returns when the latest answered heartbeat of a mounted copy was sent, by that clock; undefined without one. */
  heartbeatSentMs(copyId: string): Promise<number | undefined>;
  /** Returns the earliest `atMs` of the deadlines that were set last, also by an earlier agent, by container id. */
  read(): Promise<Map<string, number>>;
  /** Replaces all deadlines. Calls must not overlap. Throws `failed`, and the former deadlines may then remain. */
  set(deadlines: Deadlines): Promise<void>;
}

export interface WatchdogOptions {
  stateDir: string;
  containerdNamespace: string;
  /** Top-level cgroup for the watchdog; by default it stays in the agent's. */
  cgroup?: string;
}

/**
 * A fence whose watchdog is a shell process that outlives the agent. It runs only while there are deadlines, and kills the processes
 * of a container in the last second before its deadline, unless it waits for a CPU. That includes a VMM whose guest is still writing its caches.
 */
export class WatchdogFence implements Fence {
  readonly #options: WatchdogOptions;
  readonly #path: string;

  constructor(options: WatchdogOptions) {
    this.#options = options;
    this.#path = `${options.stateDir}/fence`;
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
        if (running !== undefined) Deno.kill(running.pid, "SIGKILL");
        for (const path of [this.#path, `${this.#path}.pid`]) if (existsSync(path)) await Deno.remove(path);
        return;
      }
      await replace(this.#path, [...deadlines].flatMap(([id, each]) => linesOf(id, each)).join(""));
      if (!running?.isCurrent) await this.#start(running?.pid);
    } catch (cause) {
      throw new RuntimeError(
        "failed",
        `Cannot update the watchdog that stops workloads when their volume lease expires: ${reasonOf(cause)}`,
        { cause },
      );
    }
  }

  /** Returns the watchdog's process, and whether it runs the script of this build; undefined if it does not run. */
  async #watchdog(): Promise<{ pid: number; isCurrent: boolean } | undefined> {
    const pid = Number(await readIfThere(`${this.#path}.pid`));
    const args = pid > 0 ? (await readIfThere(`/proc/${pid}/cmdline`)).split("\0") : [];
    return args.includes(this.#path) ? { pid, isCurrent: args.includes(WATCHDOG) } : undefined;
  }

  /** Starts a watchdog, and then ends its predecessor. */
  async #start(formerPid: number | undefined): Promise<void> {
    const { stateDir, containerdNamespace, cgroup } = this.#options;
    const root = existsSync("/sys/fs/cgroup/cgroup.controllers") ? "/sys/fs/cgroup" : "/sys/fs/cgroup/pids";
    const args = [
      "-c",
      WATCHDOG,
      "hypercore-fence",
      this.#path,
      `${root}/${containerdNamespace}`,
      await Deno.realPath(stateDir),
      heartbeatRecord(),
      COVER_PREFIX,
      String(WAIT_SECONDS),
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

/** Returns a container's lines in the file of deadlines: `DEADLINE ID COPY_ID LEASE_SECONDS` for each volume. */
function linesOf(id: string, deadlines: readonly Deadline[]): string[] {
  const seconds = (ms: number) => Math.floor(ms / 1000);
  return deadlines.map(({ atMs, heartbeat = { copyId: "-", leaseMs: 0 } }) =>
    `${seconds(atMs)} ${id} ${heartbeat.copyId} ${seconds(heartbeat.leaseMs)}\n`
  );
}

/** Replaces a file, also on a full disk. Syncs nothing: no container survives the power failure that would lose it. */
async function replace(path: string, text: string): Promise<void> {
  try {
    await writeAtomically(path, text, { isVolatile: true });
  } catch (error) {
    if (!isDiskFull(error) || !existsSync(path)) throw error;
    // In one write, which leaves nothing of the former text.
    await overwriteFile(path, text.padEnd((await Deno.stat(path)).size, "\n"));
  }
}
